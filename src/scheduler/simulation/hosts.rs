//! Plays the hosts of a scenario: gives each loop its events, carries out its actions, and lets its children take their turns.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::scenario::{Incident, LENGTH, SECOND, START, Scenario};
use super::world::{Channel, Child, Life, Log, World};
use crate::cli::args;
use crate::codes::MessageCode;
use crate::crontab::Crontab;
use crate::job::simulation::dice::Dice;
use crate::model::{Key, Timestamp};
use crate::scheduler::alarm_text::Sender;
use crate::scheduler::file::CrontabFile;
use crate::scheduler::jobs::Jobs;
use crate::scheduler::machine::{Action, ChildId, End, Event, Machine, Task};
use crate::scheduler::reader;
use crate::scheduler::reload::Reloaded;

struct Host<'a> {
    world: &'a World<'a>,
    number: usize,
    jobs: Jobs,
    running: Option<Running>,
    /// When the next tick is due, or the start of the next loop.
    wake_at: Timestamp,
    threads: Vec<Thread<'a>>,
}

/// A loop, with the children that it has not waited for.
struct Running {
    machine: Machine,
    channels: BTreeMap<ChildId, Rc<Channel>>,
    /// Its place in the log.
    life: usize,
}

struct Thread<'a> {
    child: Child<'a>,
    work: Pin<Box<dyn Future<Output = ()> + 'a>>,
    /// Whether the process dies with its loop.
    shares_fate: bool,
}

pub(super) fn play(scenario: &Scenario, dice: Dice) -> Log {
    let world = World::new(scenario, dice);
    let mut hosts: Vec<Host> = (0..scenario.hosts).map(|number| Host::new(&world, number)).collect();
    let mut incidents = scenario.incidents.iter().peekable();
    while world.now.get() < START.after(LENGTH) {
        while let Some((_, host, incident)) = incidents.next_if(|(at, ..)| *at <= world.now.get()) {
            hosts[*host].suffer(*incident);
        }
        hosts.iter_mut().for_each(Host::take_turn);
        world.now.set(hosts.iter().map(Host::next_turn).min().expect("there is a host").max(world.now.get()));
    }
    world.log.take()
}

impl<'a> Host<'a> {
    fn new(world: &'a World<'a>, number: usize) -> Self {
        let reading =
            reader::read_without_store(&Crontab::parse(world.scenario.crontab.as_bytes()), &args::Global::default());
        assert_eq!(reading.errors, []);
        let mut jobs = reading.jobs;
        for job in &mut jobs.all {
            job.line.info.host = format!("host{number}");
            if let Some(name) = &job.per_host {
                job.key = Key::parse(&name.replace("%H", &job.line.info.host)).expect("it is a key");
            }
        }
        Self {
            world,
            number,
            jobs,
            running: None,
            wake_at: START.after(SECOND + world.up_to(SECOND * 90)),
            threads: Vec::new(),
        }
    }

    fn next_turn(&self) -> Timestamp {
        let channels = self.running.iter().flat_map(|running| running.channels.values());
        let arrivals = channels.filter_map(|channel| Some(channel.events.borrow().front()?.0));
        arrivals.chain(self.threads.iter().map(|thread| thread.child.next_turn())).fold(self.wake_at, Timestamp::min)
    }

    fn take_turn(&mut self) {
        let now = self.world.now.get();
        let mut has_ended = |thread: &mut Thread| {
            thread.child.channel.is_killed.get()
                || thread.child.next_turn() <= now
                    && thread.work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let mut ended: Vec<Child> = self.threads.extract_if(.., &mut has_ended).map(|thread| thread.child).collect();
        ended.extend(self.threads.extract_if(.., |it| it.child.channel.is_killed.get()).map(|thread| thread.child));
        for child in ended {
            if self.threads.iter().all(|other| !Rc::ptr_eq(&other.child.channel, &child.channel)) {
                child.send(Event::Gone(child.id, End::Exited("its end".into())));
            }
        }
        if self.running.is_none() && self.wake_at <= now {
            self.start_loop();
        }
        if self.deliver(now) || self.wake_at <= now {
            self.step(Event::Tick);
        }
    }

    /// Gives the loop the messages that have arrived by `now`. Returns whether there was any.
    fn deliver(&mut self, now: Timestamp) -> bool {
        let mut events = Vec::new();
        for channel in self.running.iter().flat_map(|running| running.channels.values()) {
            while let Some((_, event)) = channel.events.borrow_mut().pop_front_if(|(at, _)| *at <= now) {
                events.push(event);
            }
        }
        let has_any = !events.is_empty();
        for event in events {
            self.step(event);
        }
        has_any
    }

    fn start_loop(&mut self) {
        let world = self.world;
        let file = CrontabFile::new("crontab".as_ref()).expect("it is a name");
        let sender = Sender::new(&file, &args::Global::default());
        let seed = world.dice.borrow_mut().below(u32::MAX).into();
        let machine = Machine::new(self.jobs.clone(), sender, None, seed, world.moment(self.number));
        let lives = &mut world.log.borrow_mut().lives;
        self.running = Some(Running { machine, channels: BTreeMap::new(), life: lives.len() });
        lives.push(Life {
            host: format!("host{}", self.number),
            span: world.now.get()..START.after(LENGTH),
            is_killed: false,
        });
    }

    /// Ends the loop. The next one starts after this time.
    fn end_loop(&mut self, is_killed: bool, down: Duration) {
        let Some(running) = self.running.take() else { return };
        let life = &mut self.world.log.borrow_mut().lives[running.life];
        (life.span.end, life.is_killed) = (self.world.now.get(), is_killed);
        self.threads.retain(|thread| !thread.shares_fate);
        self.wake_at = self.world.now.get().after(down);
    }

    fn suffer(&mut self, incident: Incident) {
        self.world.print(self.number, &format!("{incident:?}"));
        match incident {
            Incident::Restart => self.step(Event::EndRequest(Signal::SIGTERM)),
            Incident::Reload => {
                self.step(Event::Reload(Box::new(Ok(Reloaded { jobs: self.jobs.clone(), is_expected: true }))));
            }
            Incident::Kill(down) => self.end_loop(true, down),
            Incident::Crash(down) => {
                self.end_loop(true, down);
                self.threads.clear();
            }
        }
    }

    fn step(&mut self, event: Event) {
        let world = self.world;
        let Some(running) = &mut self.running else { return };
        match event {
            Event::Gone(child, _) => drop(running.channels.remove(&child)),
            // A second signal would stop the commands.
            Event::EndRequest(_) if running.machine.is_ending() => return,
            _ => {}
        }
        for action in running.machine.step(event, world.moment(self.number)) {
            let Some(running) = &self.running else { return };
            let channel = |child| running.channels.get(&child).cloned().unwrap_or_default();
            match action {
                Action::Start(child, task) => self.start_child(child, *task),
                Action::Ask(child, request) => channel(child).requests.borrow_mut().push_back(request),
                Action::Kill(child) => channel(child).is_killed.set(true),
                Action::Halt(child) => {
                    // SIGCONT does not help against each cause of a freeze.
                    let channel = channel(child);
                    channel.is_halted.set(!channel.is_starting.get());
                }
                Action::Stop(_) => unreachable!("no loop gets a second signal"),
                Action::Log(_, code, text) | Action::Tell(_, code, text) => {
                    if code == MessageCode::StartGivenUp {
                        world.note("run that was given up");
                    }
                    world.print(self.number, &text);
                }
                Action::Sleep(until) => self.wake_at = START.after(until.as_duration()).just_after(),
                Action::Exit => self.end_loop(false, SECOND),
            }
        }
    }

    fn start_child(&mut self, id: ChildId, task: Task) {
        let running = self.running.as_mut().expect("a loop starts its children");
        let channel = Rc::clone(running.channels.entry(id).or_default());
        let jobs = Rc::clone(running.machine.jobs());
        let new = || {
            let wake_at = Rc::new(Cell::new(self.world.now.get()));
            Child {
                world: self.world,
                id,
                host: self.number,
                jobs: Rc::clone(&jobs),
                channel: Rc::clone(&channel),
                wake_at,
            }
        };
        let child = new();
        let own = child.clone();
        let shares_fate = matches!(task, Task::Probe(..) | Task::Report(_));
        let work: Pin<Box<dyn Future<Output = ()>>> = match task {
            Task::Probe(questions, health) => {
                let (second, asked) = (new(), questions.clone());
                let child = second.clone();
                self.threads.push(Thread {
                    child,
                    work: Box::pin(async move { second.read_again(&asked).await }),
                    shares_fate,
                });
                Box::pin(async move { own.look(&questions, health).await })
            }
            Task::Run { index, look, start_by } => Box::pin(async move { own.run(index, look, start_by).await }),
            Task::Alarm { notification, may_log_in, .. } => {
                if running.machine.is_ending() {
                    self.world.note("alarm of an ending loop");
                }
                Box::pin(async move { own.notify(&notification, may_log_in).await })
            }
            Task::Report(task) => Box::pin(async move { own.report(&task).await }),
        };
        self.threads.push(Thread { child, work, shares_fate });
    }
}
