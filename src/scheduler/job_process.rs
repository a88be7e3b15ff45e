//! The process that the loop starts for a job: a `dlock run` that tells the loop what it finds, and logs its start and its end.
//!
//! Its stdin is a channel to the loop. Once the command runs, the process no longer depends on that.

use std::env;
use std::ffi::{CStr, OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::rc::Rc;

use log::LevelFilter;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, dup2_stdin, setsid};
use serde::{Deserialize, Serialize};

use super::alarm_text;
use super::fault::Fault;
use super::fork::{self, check_store, set_variables};
use super::job_output::{JobOutput, Tail};
use super::jobs::{Job, Jobs, OF_JOB, Purpose};
use super::moment::Moment;
use crate::cli::args;
use crate::codes::{MessageCode, log_error};
use crate::config;
use crate::config::settings::Settings;
use crate::exit::{ExitError, ExitStatus};
use crate::holder::host_time;
use crate::job::{Finding, Source};
use crate::model::Fence;
use crate::os::clock::BootInstant;
use crate::os::mutex::lock;
use crate::os::{channel, forced_exit};
use crate::output::{self, Level, tell};
use crate::run::lease::stop::Stop;
use crate::run::{self, Plan, Run, RunReport, Supervision};
use crate::view::messages;

/// The signal by which the loop stops a command. The process forwards all others, as each run does.
pub(super) const STOP_SIGNAL: Signal = Signal::SIGQUIT;

/// The name of the process. `pkill dlock` thus reaches only the loop, which lets its jobs finish.
const NAME: &CStr = c"lock-job";

/// The message of the loop that follows the arguments. It has what no option can say.
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(super) struct Order {
    /// The identity of the loop's store.
    pub(super) store: String,
    pub(super) zone: Option<String>,
    /// The variables of the crontab. They must not change what dlock itself does.
    pub(super) variables: Vec<(String, OsString)>,
    pub(super) source: Source,
    /// The finding for which the loop has started the run.
    pub(super) look: Option<Finding>,
    /// From this moment on, the process starts no command. The loop no longer waits for it then.
    pub(super) start_by: Option<Moment>,
    pub(super) overlaps: bool,
    pub(super) has_prefix: bool,
    pub(super) has_alarm: bool,
    pub(super) is_quiet: bool,
}

/// The only other message of the loop: the process must not start its command any more.
#[derive(Serialize, Deserialize)]
pub(super) struct Halt;

/// A message to the loop.
#[derive(Serialize, Deserialize)]
pub(super) enum News {
    /// The command starts, unless the loop has sent [`Halt`] already.
    Starting,
    /// The command runs, as the attempt with this fence.
    Started(Finding, Fence),
    /// The attempt has ended, and the command goes on without its key. After a failure, only its background work does.
    RanOn(AttemptResult),
    /// The keys are released and the output is passed on. The process only lives on for a daemon that the command has left.
    Ended {
        finding: Option<Finding>,
        /// This is `None` if the command has not started.
        attempt: Option<AttemptResult>,
        fault: Option<Fault>,
    },
}

/// How the command has ended.
#[derive(Serialize, Deserialize)]
pub(super) enum AttemptResult {
    Succeeded,
    /// It has this end of its output, as an alarm shows it.
    Failed(String),
}

struct JobProcess {
    channel: Rc<OwnedFd>,
    output: Option<JobOutput>,
    /// When the command has started.
    started: Option<BootInstant>,
    /// The words about its scheduled time, such as ` for 2027-01-04T03:00:00Z`.
    attempt: String,
}

impl Order {
    pub(super) fn new(jobs: &Jobs, job: &Job) -> Self {
        let variables = jobs.variables_of(job).into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let store = jobs.settings.store.value.identity();
        Self {
            store,
            zone: job.followed_zone().map(String::from).or_else(|| job.zone.clone()),
            variables,
            source: job.line.source.clone(),
            look: None,
            start_by: None,
            overlaps: job.overlaps(),
            has_prefix: false,
            has_alarm: job.alarm.is_some(),
            is_quiet: false,
        }
    }

    /// Returns the plan of the run with these arguments.
    pub(super) fn plan(
        self,
        args: args::Run,
        mut settings: Settings,
        report: &mut RunReport,
    ) -> Result<Plan, ExitError> {
        check_store(&self.store, &settings.store.value.identity())?;
        settings.time_zone = self.zone.as_deref().and_then(config::zone_of_crontab);
        let variables = self.variables.into_iter().map(|(name, value)| (name, Some(value)));
        let variables = variables.chain([(MARKER.into(), None)]).collect();
        Plan::of_crontab(args, settings, variables, self.source, self.look, report)
    }
}

/// Starts the process for a `job`, and sends it the `order`.
pub(super) fn start(jobs: &Jobs, job: &Job, order: &Order, global: &args::Global) -> io::Result<fork::Child> {
    let (channel, other_end) = channel::pair()?;
    let mut command = send(&channel, job, global)?;
    channel::send(&channel, order, &[])?;
    set_variables(&mut command, jobs.settings.for_dlock());
    command.envs(jobs.variables_of(job).into_iter().filter(|(name, _)| OF_JOB.contains(name)));
    // The loop waits for all its children in one place, because it may be process 1.
    let pid = Pid::from_raw(command.stdin(other_end).spawn()?.id().cast_signed());
    Ok(fork::Child { pid, channel: Some(channel) })
}

/// Logs that a job has released its key under `--overlap`. `failure` is the exit code of a command that has failed before.
pub(super) fn tell_of_release(name: &str, failure: Option<i32>) {
    match failure {
        Some(code) => {
            log_error!(JobFailed, "'{name}' has failed: exit {code}; its background work runs on without its key");
        }
        None => tell(MessageCode::JobRunsOn, &format!("'{name}' runs on without its key")),
    }
}

/// Performs a run for the loop.
pub(crate) fn run_job(args: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let (mut process, order) = JobProcess::accept().map_err(|error| ExitError::os("cannot hear the loop", &error))?;
    let key = args.key.to_string_lossy().into_owned();
    output::set_job(&key);
    let report_file = args.report.clone();
    let mut fault = None;
    let mut failure = None;
    let mut finding = None;
    let mut has_run_on = false;
    let result = run::with_report(report_file.as_deref(), key.as_ref(), |report| {
        let result = process.perform(args, global, order, report);
        let result = report.conclude(result);
        fault = result.as_ref().err().map(Fault::of);
        failure = result.as_ref().ok().and_then(|status| report.failure(*status));
        has_run_on = report.has_run_on();
        let has_failed = process.started.is_some() && failure.is_some();
        finding = report.finding.map(|finding| if has_failed { finding.failed(host_time()) } else { finding });
        result
    });
    // The loop reports an error of the store once for all jobs.
    if let (Err(error), None) = (&result, &fault) {
        log::error!(code = MessageCode::from(error.code); "'{key}' has not started: {:#}", error.error);
    }
    let attempt = process.started.map(|started| {
        let took = messages::span(BootInstant::now().since(started));
        process.output.iter_mut().for_each(JobOutput::flush);
        // Several commands of the job may run at once.
        let which =
            if has_run_on { format!("; it had started{}, and has run on", process.attempt) } else { String::new() };
        let Some(how) = failure else {
            tell(MessageCode::JobSucceeded, &format!("'{key}' has succeeded after {took}{which}"));
            return AttemptResult::Succeeded;
        };
        log_error!(JobFailed, "'{key}' has failed after {took}: {how}{which}");
        failed(process.output.as_ref().map(JobOutput::tail).as_ref())
    });
    process.end(finding, attempt, fault);
    Ok(ExitStatus::OK)
}

/// Returns the result of a command that has failed with this end of its output.
fn failed(tail: Option<&Tail>) -> AttemptResult {
    AttemptResult::Failed(tail.map_or_default(|tail| alarm_text::of_output(&lock(tail))))
}

impl JobProcess {
    /// Leaves the session of the loop, and reads its order.
    fn accept() -> io::Result<(Self, Order)> {
        // Ctrl-C at a terminal must reach only the loop.
        setsid()?;
        prctl::set_name(NAME)?;
        let channel = io::stdin().as_fd().try_clone_to_owned()?;
        dup2_stdin(File::open("/dev/null")?)?;
        let (order, _) = channel::receive(&channel)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((Self { channel: Rc::new(channel), output: None, started: None, attempt: String::new() }, order))
    }

    /// Takes the steps of a run.
    fn perform(
        &mut self,
        args: args::Run,
        global: &args::Global,
        order: Order,
        report: &mut RunReport,
    ) -> Result<ExitStatus, Stop> {
        let Order { start_by, overlaps, has_prefix, has_alarm, is_quiet, .. } = order;
        let name = args.key.to_string_lossy().into_owned();
        let mut plan = order.plan(args, Settings::from_args(global)?, report)?;
        let mut supervision = if has_prefix || has_alarm {
            let (output, supervision) =
                JobOutput::capture(has_prefix.then(|| name.clone()), || Supervision::start(&plan))?;
            self.output = Some(output);
            supervision
        } else {
            Supervision::start(&plan)?
        };
        supervision.stop_on(STOP_SIGNAL);
        supervision.may_start = Box::new(move || start_by.is_none_or(|deadline| !Moment::now().has_reached(deadline)));
        if overlaps {
            let channel = Rc::clone(&self.channel);
            let (name, tail) = (name.clone(), self.output.as_ref().map(JobOutput::tail));
            plan.overlap = Some(Box::new(move |failure| {
                let result = failure.map_or(AttemptResult::Succeeded, |_| failed(tail.as_ref()));
                // A loop that has died needs no news.
                let _ = channel::send(&channel, &News::RanOn(result), &[]);
                tell_of_release(&name, failure);
            }));
        }
        let mut run = Run::open_with(plan, supervision, report)?;
        run.step(Run::acquire)?;
        run.step(Run::admit)?;
        run.step(|_| self.prepare_start())?;
        // So far the run was quiet, because the loop has printed the warnings about its line.
        if !is_quiet {
            log::set_max_level(log::max_level().max(LevelFilter::Warn));
        }
        run.step(Run::start)?;
        self.started = Some(BootInstant::now());
        if let Some(finding) = run.finding() {
            let _ = self.send(&News::Started(finding, run.fence()));
        }
        self.attempt = run.describe_attempt();
        tell(MessageCode::JobStarted, &format!("'{name}' has started{}", self.attempt));
        self.output.iter_mut().for_each(JobOutput::begin);
        run.make_way();
        Ok(run.finish())
    }

    /// Ends the run if the loop has been asked to end. A loop that has died asks for nothing.
    ///
    /// The loop sends [`Halt`] before it looks for [`News::Starting`]. So it never takes a command that starts for one that does not.
    fn prepare_start(&mut self) -> Result<(), Stop> {
        let _ = self.send(&News::Starting);
        if channel::is_ready(&self.channel) && matches!(channel::receive(&self.channel), Ok(Some((Halt, _)))) {
            return Err(Stop::Status(ExitStatus::OK));
        }
        Ok(self.output.as_mut().map_or(Ok(()), JobOutput::prepare)?)
    }

    /// Sends a message. That fails if the loop has died, which does no harm to a running job.
    fn send(&self, news: &News) -> io::Result<()> {
        channel::send(&self.channel, news, &[])
    }

    /// Tells the loop of the end, and passes on the output of the processes that the command has left behind.
    fn end(self, finding: Option<Finding>, attempt: Option<AttemptResult>, fault: Option<Fault>) {
        if self.send(&News::Ended { finding, attempt, fault: fault.clone() }).is_err() {
            fault.inspect(|fault| output::print_always(Level::Error, fault.code(), &fault.message));
        }
        drop(self.channel);
        if let Some(output) = self.output {
            // This process would never wait for the orphans of a daemon.
            let _ = prctl::set_child_subreaper(false);
            forced_exit::arm();
            output.drain();
        }
    }
}

// Passes the arguments of a job's `dlock run` to its process. A list of processes shows only a label in their place.
//
// A script may count its own copies with `pgrep -f`, so the label has no word of the command.

/// The variable that tells a run that a loop has started it.
const MARKER: &str = "DLOCK_CRON_CHANNEL";

/// The fewest bytes that a script would search for.
const SHORTEST_WORD: usize = 3;

/// Sends the arguments as the first message of a `channel`. Returns the command of the process that reads them from its stdin.
fn send(channel: &OwnedFd, job: &Job, global: &args::Global) -> io::Result<Command> {
    let arguments = job.arguments(Purpose::Loop(global));
    // A command may be too long for a message.
    let mut file = File::from(memfd_create(c"arguments", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(arguments.join(OsStr::new("\0")).as_bytes())?;
    file.rewind()?;
    channel::send(channel, &(), &[file.into()])?;
    // An upgrade may have replaced the file of the program. This path still has the version that knows the messages.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("dlock").args(["run", shown_name(job)]).env(MARKER, "0");
    let is_shown = |word: &&OsString| word.as_bytes().starts_with(b"--schedule=");
    command.args(arguments.iter().take_while(|word| *word != "--").filter(is_shown));
    Ok(command)
}

/// Returns the name of a job, or a dash if a search for a word of its command could find that name.
fn shown_name(job: &Job) -> &str {
    let [name, script] = [job.key.as_str().into(), job.script()].map(|text| text.to_lowercase());
    let has_word_of = |text: &str, other: &str| {
        other.split(|c: char| !c.is_alphanumeric()).any(|word| word.len() >= SHORTEST_WORD && text.contains(word))
    };
    if has_word_of(&name, &script) || has_word_of(&script, &name) { "-" } else { job.key.as_str() }
}

/// Returns whether a loop has started this process for a job.
pub(crate) fn is_job_of_loop() -> bool {
    env::var_os(MARKER).is_some()
}

/// Returns the command line that the loop has sent.
pub(crate) fn receive_arguments() -> io::Result<Vec<OsString>> {
    let ((), mut files) = channel::receive(&io::stdin().as_fd().try_clone_to_owned()?)?.unwrap_or_default();
    let mut text = b"dlock\0".to_vec();
    File::from(files.pop().ok_or(io::ErrorKind::UnexpectedEof)?).read_to_end(&mut text)?;
    Ok(text.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).into()).collect())
}
