//! Runs the loop of `dlock cron`: gives its [`Machine`] the signals, the changes of the file and the messages of the children, and
//! carries out its actions.

use std::os::fd::AsFd as _;
use std::time::Duration;
use std::{fs, io};

use nix::poll::PollFlags;
use nix::sys::signal::Signal::{SIGCHLD, SIGHUP, SIGUSR1, SIGUSR2};

use super::alarm_text::Sender;
use super::children::Children;
use super::file::CrontabFile;
use super::fork::SIGNALS;
use super::jobs::Jobs;
use super::machine::{Action, Event, Machine};
use super::moment::Moment;
use super::reader;
use super::reload::Watch;
use crate::cli::args;
use crate::codes::MessageCode;
use crate::config;
use crate::config::settings::Settings;
use crate::events::event_loop::EventLoop;
use crate::exit::{ExitError, ExitStatus};
use crate::os::clock::{self, BootInstant};
use crate::os::handlers::{self, SignalReader};
use crate::os::user_file;
use crate::output::{self, Level, tell};
use crate::view::messages;

/// The options of the loop.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    has_prefix: bool,
    stop_after: Option<Duration>,
}

struct Driver<'a> {
    machine: Machine,
    children: Children<'a>,
    global: &'a args::Global,
    file: CrontabFile,
    watch: Watch,
    /// The text of `DLOCK_STORE_FILE` when the store has first refused the login.
    refused_text: Option<Vec<u8>>,
    /// When the next tick is due. This is `None` once the loop has ended.
    wake_at: Option<BootInstant>,
}

impl Options {
    pub(crate) fn read(args: &args::Cron) -> Result<Self, ExitError> {
        let stop_after = args.stop_after.as_deref().map(|text| config::parse_duration("--stop-after", text));
        Ok(Self { has_prefix: !args.no_prefix, stop_after: stop_after.transpose()? })
    }
}

/// Runs the jobs of a file until a signal asks for the end.
pub(crate) fn run(file: CrontabFile, options: Options, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let began = Moment::now();
    let failure = |error: io::Error| ExitError::os("cannot listen to signals", &error);
    // A pipe may never end, and a signal has to end that read.
    let early_text = file.is_stream().then(|| file.read()).transpose()?;
    let mut signals = handlers::receive(&SIGNALS).map_err(failure)?;
    let mut events = EventLoop::new().map_err(failure)?;
    let text = early_text.map_or_else(|| file.read_settled(), Ok)?;
    let (jobs, warnings) = match reader::load(&file, &text, global) {
        Ok(loaded) => loaded,
        Err(status) => return Ok(status),
    };
    let mut seed = [0; 8];
    clock::fill_random(&mut seed).map_err(|error| ExitError::os("cannot get random bytes", &error))?;
    tell_loaded(&jobs, &file);
    let sender = Sender::new(&file, global);
    let mut driver = Driver {
        machine: Machine::new(jobs, sender.clone(), options.stop_after, u64::from_le_bytes(seed), began),
        children: Children::new(global, sender, options.has_prefix),
        global,
        watch: Watch::new(&file, text, warnings),
        file,
        refused_text: None,
        wake_at: None,
    };
    while let Some(until) = driver.turn(&mut signals) {
        let channels = driver.children.channels().chain([signals.as_fd()]);
        events.wait(&channels.map(|channel| (channel, PollFlags::POLLIN)).collect::<Vec<_>>(), Some(until));
    }
    Ok(ExitStatus::OK)
}

impl Driver<'_> {
    /// Passes on all that has happened. Returns when the next turn is due, or `None` if the loop has ended.
    fn turn(&mut self, signals: &mut SignalReader) -> Option<BootInstant> {
        for signal in signals.take() {
            match signal {
                SIGCHLD | SIGUSR1 => {}
                SIGHUP | SIGUSR2 => self.watch.request(),
                _ => self.step(Event::EndRequest(signal)),
            }
        }
        self.children.listen();
        while let Some(event) = self.children.events.pop_front() {
            self.step(event);
        }
        self.notice_new_login();
        let next_read = self.reload();
        self.step(Event::Tick);
        let wake_at = self.wake_at?;
        if !self.children.events.is_empty() {
            return Some(BootInstant::now());
        }
        Some(next_read.min(wake_at))
    }

    fn step(&mut self, event: Event) {
        for action in self.machine.step(event, Moment::now()) {
            match action {
                Action::Start(child, task) => self.children.start(child, &task, self.machine.jobs()),
                Action::Ask(child, request) => self.children.ask(child, &request),
                Action::Kill(child) => self.children.kill(child),
                Action::Halt(child) => self.children.halt(child),
                Action::Stop(child) => self.children.stop(child),
                Action::Tell(..) if !log::log_enabled!(Level::Warn) => {}
                Action::Log(level, code, text) | Action::Tell(level, code, text) => {
                    output::print_always(level, code, &text);
                }
                Action::Sleep(until) => self.wake_at = Some(until),
                Action::Exit => self.wake_at = None,
            }
        }
    }

    /// Loads the file if it has changed. Returns when to read it next.
    fn reload(&mut self) -> BootInstant {
        if let Some(result) = self.watch.poll(&self.file, self.global, self.machine.jobs()) {
            let is_expected = result.as_ref().is_ok_and(|reloaded| reloaded.is_expected);
            self.step(Event::Reload(Box::new(result)));
            if is_expected {
                tell_loaded(self.machine.jobs(), &self.file);
            }
        }
        self.watch.next_read()
    }

    /// Tells the loop if `DLOCK_STORE_FILE` has got a new text since the store has first refused the login.
    fn notice_new_login(&mut self) {
        if !self.machine.was_refused() {
            return self.refused_text = None;
        }
        let Some(text) = text_of_url_file(&self.machine.jobs().settings) else { return };
        if *self.refused_text.get_or_insert_with(|| text.clone()) != text {
            self.refused_text = None;
            self.step(Event::NewLogin);
        }
    }
}

fn tell_loaded(jobs: &Jobs, file: &CrontabFile) {
    let count = messages::count(jobs.all.len() as u64, "job");
    let store = jobs.settings.store.value.identity();
    tell(MessageCode::Loaded, &format!("loaded {count} from '{}', with the store {store}", file.path().display()));
}

/// Returns `None` if there is no such file, or if it cannot be read now. The next probe reports that.
fn text_of_url_file(settings: &Settings) -> Option<Vec<u8>> {
    // A pipe would block the loop.
    let path = settings.url_file().filter(|path| fs::metadata(path).is_ok_and(|metadata| metadata.is_file()))?;
    Some(user_file::read(path, 1).ok()?.bytes().to_vec())
}
