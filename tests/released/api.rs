//! The public Rust items of version 0.6.0, as a program can use them. `tests/released/write-api` has generated this file.
//!
//! If it no longer compiles, then neither does the program of a user. Do not edit it: undo the change of the item.

#![expect(dead_code, path_statements, unused_parens, reason = "the compiler checks this code, and nothing runs it")]
#![expect(clippy::all, clippy::pedantic, reason = "this code has the names and signatures of a release")]

use dlock::{
    child, cli, clock, command, config, event, event_loop, exit, holder, joint_deadline, message_code, model, output,
    process, secret, signal, stdio, store, sys, user_file,
};

/// Stands for any value of a type.
fn any<T>() -> T {
    unreachable!()
}

/// Checks the order of the variants of an enum.
const fn assert_ascending(numbers: &[isize]) {
    let mut at = 1;
    while at < numbers.len() {
        assert!(numbers[at - 1] < numbers[at]);
        at += 1;
    }
}

/// Checks that a type implements traits.
macro_rules! implements {
    ($type:ty: $($bounds:tt)+) => {{
        fn check<'de, T: $($bounds)+>() {}
        check::<$type>;
    }};
}

fn type_alias_child_environment() {
    let _: *const child::Environment = any::<*const (Vec<(String, Option<std::ffi::OsString>)>)>();
}

fn struct_child_guardian() {
    let _: fn(
        &child::Program,
        child::Policy,
        sys::SignalState,
        &dyn Fn(bool),
    ) -> std::io::Result<Option<child::Guardian>> = <child::Guardian>::fork;
    let _: fn(
        &child::Guardian,
        child::Environment,
        &[std::os::fd::OwnedFd],
        &joint_deadline::JointDeadline,
    ) -> std::io::Result<()> = <child::Guardian>::start;
    fn supervise(
        this: &child::Guardian,
        deadlines: joint_deadline::JointDeadline,
        events: &mut event_loop::EventLoop,
        announce: impl FnMut(&child::StopReason),
    ) -> child::Outcome {
        <child::Guardian>::supervise(this, deadlines, events, announce)
    }
    implements!(child::Guardian: Send + Sync + std::fmt::Debug);
}

fn constant_child_max_signs_of_life() {
    const _: usize = child::MAX_SIGNS_OF_LIFE;
}

fn struct_child_outcome() {
    let _: child::Outcome = child::Outcome {
        status: any::<Option<event::Status>>(),
        verdict: any::<Option<child::StopReason>>(),
        failed: any::<Option<i32>>(),
        orphaned: any::<bool>(),
        started: any::<bool>(),
    };
    let _ = |it: child::Outcome| (it.status, it.verdict, it.failed, it.orphaned, it.started);
    implements!(child::Outcome: Send + Sync + std::fmt::Debug);
}

fn struct_child_policy() {
    let _: child::Policy = child::Policy {
        stop_when_lost: any::<bool>(),
        kill_after: any::<std::time::Duration>(),
        max_run: any::<Option<std::time::Duration>>(),
        wait_for_background: any::<bool>(),
    };
    let _ = |it: child::Policy| (it.stop_when_lost, it.kill_after, it.max_run, it.wait_for_background);
    implements!(child::Policy: Clone + Copy + Send + Sync + std::fmt::Debug);
}

fn struct_child_program() {
    let _: child::Program =
        child::Program { name: any::<std::ffi::OsString>(), args: any::<Vec<std::ffi::OsString>>() };
    let _ = |it: child::Program| (it.name, it.args);
    implements!(child::Program: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_child_stop_reason() {
    let _: child::StopReason = child::StopReason::Lost(any::<Option<joint_deadline::LeaseNumber>>(), any::<String>());
    let _: child::StopReason =
        child::StopReason::Revoked(any::<joint_deadline::LeaseNumber>(), any::<Option<String>>());
    match any::<child::StopReason>() {
        child::StopReason::Lost(..) | child::StopReason::Revoked(..) | child::StopReason::MaxRun => {}
    }
    implements!(child::StopReason: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_cli_acquire() {
    let _: cli::Acquire = cli::Acquire {
        key: any::<std::ffi::OsString>(),
        terms: any::<cli::AcquireArgs>(),
        while_pid: any::<Option<i32>>(),
        json: any::<bool>(),
    };
    let _ = |it: cli::Acquire| (it.key, it.terms, it.while_pid, it.json);
    implements!(cli::Acquire: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_acquire_args() {
    let _: cli::AcquireArgs = cli::AcquireArgs {
        nonblock: any::<bool>(),
        wait: any::<Option<String>>(),
        conflict_exit_code: any::<Option<u8>>(),
        if_fence: any::<Option<u64>>(),
        shared: any::<bool>(),
        slots: any::<Option<u32>>(),
        ttl: any::<Option<String>>(),
        min_hold: any::<Option<String>>(),
        note: any::<Option<String>>(),
        sequence: any::<Option<String>>(),
        owner: any::<Option<std::ffi::OsString>>(),
        first: any::<bool>(),
        ignore_pause: any::<bool>(),
    };
    let _ = |it: cli::AcquireArgs| {
        (
            it.nonblock,
            it.wait,
            it.conflict_exit_code,
            it.if_fence,
            it.shared,
            it.slots,
            it.ttl,
            it.min_hold,
            it.note,
            it.sequence,
            it.owner,
            it.first,
            it.ignore_pause,
        )
    };
    implements!(cli::AcquireArgs: Default + Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_cli() {
    let _: cli::Cli = cli::Cli { global: any::<cli::Global>(), verb: any::<cli::Subcommand>() };
    let _ = |it: cli::Cli| (it.global, it.verb);
    implements!(cli::Cli: Send + Sync + clap::Args + clap::CommandFactory + clap::FromArgMatches + clap::Parser + std::fmt::Debug);
}

fn struct_cli_completions() {
    let _: cli::Completions = cli::Completions { shell: any::<clap_complete::Shell>() };
    let _ = |it: cli::Completions| (it.shell,);
    implements!(cli::Completions: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_doctor() {
    let _: cli::Doctor = cli::Doctor { json: any::<bool>(), accept: any::<Vec<String>>() };
    let _ = |it: cli::Doctor| (it.json, it.accept);
    implements!(cli::Doctor: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_fence() {
    let _: cli::Fence = cli::Fence { key: any::<std::ffi::OsString>() };
    let _ = |it: cli::Fence| (it.key,);
    implements!(cli::Fence: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_forget() {
    let _: cli::Forget = cli::Forget { key: any::<std::ffi::OsString>(), yes: any::<bool>() };
    let _ = |it: cli::Forget| (it.key, it.yes);
    implements!(cli::Forget: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_global() {
    let _: cli::Global = cli::Global {
        store: any::<Option<std::ffi::OsString>>(),
        store_file: any::<Option<std::ffi::OsString>>(),
        config: any::<Option<std::ffi::OsString>>(),
        store_timeout: any::<Option<String>>(),
        quiet: any::<bool>(),
        verbose: any::<bool>(),
        log_format: any::<Option<cli::LogFormat>>(),
    };
    let _ =
        |it: cli::Global| (it.store, it.store_file, it.config, it.store_timeout, it.quiet, it.verbose, it.log_format);
    implements!(cli::Global: Default + Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_guard() {
    let _: cli::Guard = cli::Guard {
        resource: any::<std::ffi::OsString>(),
        command: any::<Vec<std::ffi::OsString>>(),
        fence: any::<Option<std::ffi::OsString>>(),
    };
    let _ = |it: cli::Guard| (it.resource, it.command, it.fence);
    implements!(cli::Guard: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_history() {
    let _: cli::History = cli::History { key: any::<std::ffi::OsString>(), json: any::<bool>() };
    let _ = |it: cli::History| (it.key, it.json);
    implements!(cli::History: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn constant_cli_keys() {
    const _: [&str; 3] = cli::KEYS;
}

fn struct_cli_key_place() {
    let _: cli::KeyPlace = cli::KeyPlace { verb: any::<String>(), global: any::<cli::Global>() };
    let _ = |it: cli::KeyPlace| (it.verb, it.global);
    implements!(cli::KeyPlace: Send + Sync);
}

fn struct_cli_keys() {
    let _: cli::Keys = cli::Keys { bash: any::<Option<String>>(), words: any::<Vec<std::ffi::OsString>>() };
    let _ = |it: cli::Keys| (it.bash, it.words);
    implements!(cli::Keys: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_lease_args() {
    let _: cli::LeaseArgs = cli::LeaseArgs {
        key: any::<Option<std::ffi::OsString>>(),
        lease: any::<Option<std::ffi::OsString>>(),
        owner: any::<Option<std::ffi::OsString>>(),
    };
    let _ = |it: cli::LeaseArgs| (it.key, it.lease, it.owner);
    implements!(cli::LeaseArgs: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn enum_cli_log_format() {
    const _: () = assert_ascending(&[cli::LogFormat::Text as isize, cli::LogFormat::Json as isize]);
    match any::<cli::LogFormat>() {
        cli::LogFormat::Text | cli::LogFormat::Json => {}
    }
    implements!(cli::LogFormat: Clone + Copy + Default + Eq + PartialEq + Send + Sync + clap::ValueEnum + std::fmt::Debug);
}

fn struct_cli_man() {
    let _: cli::Man = cli::Man { verb: any::<Option<String>>() };
    let _ = |it: cli::Man| (it.verb,);
    implements!(cli::Man: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_metrics() {
    let _: cli::Metrics = cli::Metrics { prefix: any::<Option<String>>() };
    let _ = |it: cli::Metrics| (it.prefix,);
    implements!(cli::Metrics: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn enum_cli_on_lost() {
    const _: () = assert_ascending(&[cli::OnLost::Stop as isize, cli::OnLost::Continue as isize]);
    match any::<cli::OnLost>() {
        cli::OnLost::Stop | cli::OnLost::Continue => {}
    }
    implements!(cli::OnLost: Clone + Copy + Default + Eq + PartialEq + Send + Sync + clap::ValueEnum + std::fmt::Debug);
}

fn struct_cli_overdue() {
    let _: cli::Overdue =
        cli::Overdue { keys: any::<Vec<std::ffi::OsString>>(), grace: any::<Option<String>>(), json: any::<bool>() };
    let _ = |it: cli::Overdue| (it.keys, it.grace, it.json);
    implements!(cli::Overdue: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn enum_cli_parsed() {
    let _: cli::Parsed = cli::Parsed::Verb(any::<Box<cli::Cli>>());
    let _: cli::Parsed = cli::Parsed::Text(any::<String>());
    match any::<cli::Parsed>() {
        cli::Parsed::Verb(..) | cli::Parsed::Text(..) => {}
    }
    implements!(cli::Parsed: Send + Sync + std::fmt::Debug);
}

fn struct_cli_pause() {
    let _: cli::Pause =
        cli::Pause { keys: any::<Vec<std::ffi::OsString>>(), duration: any::<String>(), note: any::<Option<String>>() };
    let _ = |it: cli::Pause| (it.keys, it.duration, it.note);
    implements!(cli::Pause: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_renew() {
    let _: cli::Renew = cli::Renew { mine: any::<cli::LeaseArgs>(), ttl: any::<Option<String>>() };
    let _ = |it: cli::Renew| (it.mine, it.ttl);
    implements!(cli::Renew: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_resume() {
    let _: cli::Resume = cli::Resume { keys: any::<Vec<std::ffi::OsString>>(), note: any::<Option<String>>() };
    let _ = |it: cli::Resume| (it.keys, it.note);
    implements!(cli::Resume: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_run() {
    let _: cli::Run = cli::Run {
        key: any::<std::ffi::OsString>(),
        command: any::<Vec<std::ffi::OsString>>(),
        terms: any::<cli::AcquireArgs>(),
        also: any::<Vec<std::ffi::OsString>>(),
        or: any::<Vec<std::ffi::OsString>>(),
        max_reentry: any::<Option<u32>>(),
        kill_after: any::<Option<String>>(),
        max_run: any::<Option<String>>(),
        on_lost: any::<Option<cli::OnLost>>(),
        wait_for_background: any::<bool>(),
        report: any::<Option<std::ffi::OsString>>(),
        schedule: any::<Option<String>>(),
        once_per: any::<Option<String>>(),
        time_zone: any::<Option<String>>(),
        done_exit_code: any::<Option<u8>>(),
    };
    let _ = |it: cli::Run| {
        (
            it.key,
            it.command,
            it.terms,
            it.also,
            it.or,
            it.max_reentry,
            it.kill_after,
            it.max_run,
            it.on_lost,
            it.wait_for_background,
            it.report,
            it.schedule,
            it.once_per,
            it.time_zone,
            it.done_exit_code,
        )
    };
    implements!(cli::Run: Default + Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_setup() {
    let _: cli::Setup = cli::Setup { wait: any::<Option<String>>(), print: any::<bool>() };
    let _ = |it: cli::Setup| (it.wait, it.print);
    implements!(cli::Setup: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_status() {
    let _: cli::Status = cli::Status {
        keys: any::<Vec<std::ffi::OsString>>(),
        prefix: any::<Option<String>>(),
        all: any::<bool>(),
        json: any::<bool>(),
        watch: any::<bool>(),
    };
    let _ = |it: cli::Status| (it.keys, it.prefix, it.all, it.json, it.watch);
    implements!(cli::Status: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn enum_cli_subcommand() {
    let _: cli::Subcommand = cli::Subcommand::Run(any::<cli::Run>());
    let _: cli::Subcommand = cli::Subcommand::Status(any::<cli::Status>());
    let _: cli::Subcommand = cli::Subcommand::Unlock(any::<cli::Unlock>());
    let _: cli::Subcommand = cli::Subcommand::Pause(any::<cli::Pause>());
    let _: cli::Subcommand = cli::Subcommand::Resume(any::<cli::Resume>());
    let _: cli::Subcommand = cli::Subcommand::Wait(any::<cli::Wait>());
    let _: cli::Subcommand = cli::Subcommand::Overdue(any::<cli::Overdue>());
    let _: cli::Subcommand = cli::Subcommand::Forget(any::<cli::Forget>());
    let _: cli::Subcommand = cli::Subcommand::Fence(any::<cli::Fence>());
    let _: cli::Subcommand = cli::Subcommand::Acquire(any::<cli::Acquire>());
    let _: cli::Subcommand = cli::Subcommand::Renew(any::<cli::Renew>());
    let _: cli::Subcommand = cli::Subcommand::Release(any::<cli::LeaseArgs>());
    let _: cli::Subcommand = cli::Subcommand::Check(any::<cli::LeaseArgs>());
    let _: cli::Subcommand = cli::Subcommand::Guard(any::<cli::Guard>());
    let _: cli::Subcommand = cli::Subcommand::History(any::<cli::History>());
    let _: cli::Subcommand = cli::Subcommand::Metrics(any::<cli::Metrics>());
    let _: cli::Subcommand = cli::Subcommand::Doctor(any::<cli::Doctor>());
    let _: cli::Subcommand = cli::Subcommand::Setup(any::<cli::Setup>());
    let _: cli::Subcommand = cli::Subcommand::Keys(any::<cli::Keys>());
    let _: cli::Subcommand = cli::Subcommand::Completions(any::<cli::Completions>());
    let _: cli::Subcommand = cli::Subcommand::Man(any::<cli::Man>());
    match any::<cli::Subcommand>() {
        cli::Subcommand::Run(..)
        | cli::Subcommand::Status(..)
        | cli::Subcommand::Unlock(..)
        | cli::Subcommand::Pause(..)
        | cli::Subcommand::Resume(..)
        | cli::Subcommand::Wait(..)
        | cli::Subcommand::Overdue(..)
        | cli::Subcommand::Forget(..)
        | cli::Subcommand::Fence(..)
        | cli::Subcommand::Acquire(..)
        | cli::Subcommand::Renew(..)
        | cli::Subcommand::Release(..)
        | cli::Subcommand::Check(..)
        | cli::Subcommand::Guard(..)
        | cli::Subcommand::History(..)
        | cli::Subcommand::Metrics(..)
        | cli::Subcommand::Doctor(..)
        | cli::Subcommand::Setup(..)
        | cli::Subcommand::Keys(..)
        | cli::Subcommand::Completions(..)
        | cli::Subcommand::Man(..) => {}
    }
    implements!(cli::Subcommand: Send + Sync + clap::FromArgMatches + clap::Subcommand + std::fmt::Debug);
}

fn struct_cli_unlock() {
    let _: cli::Unlock = cli::Unlock {
        key: any::<std::ffi::OsString>(),
        lease: any::<Option<String>>(),
        wait: any::<Option<String>>(),
        force: any::<bool>(),
        note: any::<Option<String>>(),
        yes: any::<bool>(),
    };
    let _ = |it: cli::Unlock| (it.key, it.lease, it.wait, it.force, it.note, it.yes);
    implements!(cli::Unlock: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn struct_cli_wait() {
    let _: cli::Wait = cli::Wait { key: any::<std::ffi::OsString>(), wait: any::<Option<String>>() };
    let _ = |it: cli::Wait| (it.key, it.wait);
    implements!(cli::Wait: Send + Sync + clap::Args + clap::FromArgMatches + std::fmt::Debug);
}

fn function_cli_definition() {
    let _: fn() -> clap::Command = cli::definition;
}

fn function_cli_is_option() {
    let _: fn(&str) -> bool = cli::is_option;
}

fn function_cli_key_place() {
    let _: fn(&[std::ffi::OsString], &str) -> Option<cli::KeyPlace> = cli::key_place;
}

fn function_cli_log_format() {
    let _: fn(&[std::ffi::OsString]) -> cli::LogFormat = cli::log_format;
}

fn function_cli_parse() {
    let _: fn(&[std::ffi::OsString]) -> Result<cli::Parsed, exit::ExitError> = cli::parse;
}

fn struct_clock_boot_instant() {
    let _: fn() -> clock::BootInstant = <clock::BootInstant>::now;
    const fn since_boot(span: std::time::Duration) -> clock::BootInstant {
        <clock::BootInstant>::since_boot(span)
    }
    const fn as_duration(this: clock::BootInstant) -> std::time::Duration {
        <clock::BootInstant>::as_duration(this)
    }
    const fn after(this: clock::BootInstant, span: std::time::Duration) -> clock::BootInstant {
        <clock::BootInstant>::after(this, span)
    }
    const fn before(this: clock::BootInstant, span: std::time::Duration) -> clock::BootInstant {
        <clock::BootInstant>::before(this, span)
    }
    const fn since(this: clock::BootInstant, earlier: clock::BootInstant) -> std::time::Duration {
        <clock::BootInstant>::since(this, earlier)
    }
    let _: fn(clock::BootInstant) -> std::time::Duration = <clock::BootInstant>::left;
    implements!(clock::BootInstant: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug);
}

fn struct_clock_deadline() {
    const _: std::time::Duration = <clock::Deadline>::GRAIN;
    let _: fn(clock::BootInstant, std::time::Duration) -> clock::Deadline = <clock::Deadline>::of_lease;
    const fn moment(this: clock::Deadline) -> clock::BootInstant {
        <clock::Deadline>::moment(this)
    }
    implements!(clock::Deadline: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug);
}

fn function_clock_jitter() {
    let _: fn(std::time::Duration) -> std::time::Duration = clock::jitter;
}

fn function_command_main() {
    let _: fn(&[std::ffi::OsString]) -> exit::ExitStatus = command::main;
}

fn struct_config_acquire_options() {
    let _: config::AcquireOptions = config::AcquireOptions {
        key: any::<model::Key>(),
        mode: any::<model::Mode>(),
        ttl: any::<std::time::Duration>(),
        limits: any::<holder::Timeouts>(),
        conflict: any::<u8>(),
        if_fence: any::<Option<model::Fence>>(),
        min_hold: any::<std::time::Duration>(),
        info: any::<model::OwnerInfo>(),
    };
    let _ = |it: config::AcquireOptions| {
        (it.key, it.mode, it.ttl, it.limits, it.conflict, it.if_fence, it.min_hold, it.info)
    };
    let _: fn(
        model::Key,
        cli::AcquireArgs,
        Option<String>,
        &config::Settings,
    ) -> Result<config::AcquireOptions, exit::ExitError> = <config::AcquireOptions>::read;
    implements!(config::AcquireOptions: Clone + Send + Sync + std::fmt::Debug);
}

fn struct_config_enclosing_leases() {
    const _: &'static str = <config::EnclosingLeases>::VARIABLE;
    const _: &'static str = <config::EnclosingLeases>::HOLDERS_VARIABLE;
    let _: fn() -> Result<config::EnclosingLeases, exit::ExitError> = <config::EnclosingLeases>::read;
    let _: fn(&config::EnclosingLeases, &str, &model::Key) -> Option<model::LeaseId> = <config::EnclosingLeases>::lease;
    let _: fn(
        config::EnclosingLeases,
        &str,
        &[(&model::Key, model::LeaseId)],
        Option<&str>,
    ) -> [(String, Option<std::ffi::OsString>); 2] = <config::EnclosingLeases>::with;
    implements!(config::EnclosingLeases: Default + Send + Sync + std::fmt::Debug);
}

fn struct_config_guard_plan() {
    let _: config::GuardPlan = config::GuardPlan {
        run: any::<config::RunPlan>(),
        fence: any::<model::Fence>(),
        directory: any::<std::path::PathBuf>(),
        settings: any::<config::Settings>(),
    };
    let _ = |it: config::GuardPlan| (it.run, it.fence, it.directory, it.settings);
    let _: fn(cli::Guard, &cli::Global) -> Result<config::GuardPlan, exit::ExitError> = <config::GuardPlan>::read;
    implements!(config::GuardPlan: Send + Sync + std::fmt::Debug);
}

fn enum_config_origin() {
    let _: config::Origin = config::Origin::Flag(any::<&'static str>());
    let _: config::Origin = config::Origin::Variable(any::<&'static str>());
    let _: config::Origin = config::Origin::File(any::<std::path::PathBuf>());
    match any::<config::Origin>() {
        config::Origin::Flag(..)
        | config::Origin::Variable(..)
        | config::Origin::File(..)
        | config::Origin::Default => {}
    }
    implements!(config::Origin: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_config_run_plan() {
    let _: config::RunPlan = config::RunPlan {
        terms: any::<config::AcquireOptions>(),
        also: any::<Vec<model::Key>>(),
        program: any::<child::Program>(),
        once_per: any::<Option<std::time::Duration>>(),
        max_reentry: any::<u32>(),
        policy: any::<child::Policy>(),
    };
    let _ = |it: config::RunPlan| (it.terms, it.also, it.program, it.once_per, it.max_reentry, it.policy);
    let _: for<'this> fn(&'this config::RunPlan) -> Vec<&'this model::Key> = <config::RunPlan>::keys;
    let _: fn(cli::Run, &config::Settings) -> Result<config::RunPlan, exit::ExitError> = <config::RunPlan>::read;
    implements!(config::RunPlan: Clone + Send + Sync + std::fmt::Debug);
}

fn constant_config_state_home() {
    const _: &str = config::STATE_HOME;
}

fn struct_config_setting<T>() {
    let _: config::Setting<T> = config::Setting { value: any::<T>(), from: any::<config::Origin>() };
    let _ = |it: config::Setting<T>| (it.value, it.from);
    {
        fn traits<T>()
        where
            T: Send,
        {
            fn check<'de, T, Type: Send>() {}
            check::<T, config::Setting<T>>;
        }
    }
    {
        fn traits<T>()
        where
            T: Sync,
        {
            fn check<'de, T, Type: Sync>() {}
            check::<T, config::Setting<T>>;
        }
    }
    {
        fn traits<T: Clone>() {
            fn check<'de, T: Clone, Type: Clone>() {}
            check::<T, config::Setting<T>>;
        }
    }
    {
        fn traits<T: std::fmt::Debug>() {
            fn check<'de, T: std::fmt::Debug, Type: std::fmt::Debug>() {}
            check::<T, config::Setting<T>>;
        }
    }
    {
        fn traits<T: PartialEq>() {
            fn check<'de, T: PartialEq, Type: PartialEq>() {}
            check::<T, config::Setting<T>>;
        }
    }
    {
        fn traits<T: Eq>() {
            fn check<'de, T: Eq, Type: Eq>() {}
            check::<T, config::Setting<T>>;
        }
    }
}

fn struct_config_settings() {
    any::<config::Settings>().store = any::<config::Setting<store::StoreUrl>>();
    any::<config::Settings>().handed_on = any::<[(&'static str, Option<std::ffi::OsString>); 4]>();
    any::<config::Settings>().store_timeout = any::<config::Setting<std::time::Duration>>();
    any::<config::Settings>().config = any::<Option<config::Setting<std::path::PathBuf>>>();
    any::<config::Settings>().default_by = any::<Option<&'static str>>();
    any::<config::Settings>().hidden = any::<Option<std::path::PathBuf>>();
    any::<config::Settings>().accept = any::<Vec<(String, String)>>();
    let _: fn(&cli::Global) -> Result<config::Settings, exit::ExitError> = <config::Settings>::read;
    let _: fn(&config::Settings) -> Result<store::StoreUrl, exit::ExitError> = <config::Settings>::read_store_again;
    let _: fn(&config::Settings, Option<&str>) -> Result<config::Setting<std::time::Duration>, exit::ExitError> =
        <config::Settings>::ttl;
    let _: fn(
        &config::Settings,
        Option<&str>,
        &config::Setting<std::time::Duration>,
    ) -> Result<config::Setting<std::time::Duration>, exit::ExitError> = <config::Settings>::kill_after;
    implements!(config::Settings: Clone + Send + Sync + std::fmt::Debug);
}

fn function_config_format() {
    let _: fn(cli::LogFormat) -> output::Format = config::format;
}

fn function_config_home_directory() {
    let _: fn() -> Option<std::path::PathBuf> = config::home_directory;
}

fn function_config_info() {
    let _: fn(Option<String>, Option<String>) -> model::OwnerInfo = config::info;
}

fn function_config_key() {
    let _: fn(&std::ffi::OsStr) -> Result<model::Key, exit::ExitError> = config::key;
}

fn function_config_nearest() {
    fn nearest<'a>(word: &str, known: impl std::iter::Iterator<Item = &'a str>) -> Option<&'a str> {
        config::nearest(word, known)
    }
}

fn function_config_operator() {
    let _: fn(Option<String>) -> model::OwnerInfo = config::operator;
}

fn function_config_overlooked() {
    let _: fn(&config::Settings) -> Vec<std::path::PathBuf> = config::overlooked;
}

fn function_config_parse_duration() {
    let _: fn(&str, &str) -> Result<std::time::Duration, exit::ExitError> = config::parse_duration;
}

fn function_config_pause_duration() {
    let _: fn(&str) -> Result<std::time::Duration, exit::ExitError> = config::pause_duration;
}

fn function_config_script_lease() {
    let _: fn(&cli::LeaseArgs) -> Result<(model::Key, model::LeaseId), exit::ExitError> = config::script_lease;
}

fn function_config_verbosity() {
    let _: fn(&cli::Global) -> output::Verbosity = config::verbosity;
}

fn enum_event_child_event() {
    let _: event::ChildEvent = event::ChildEvent::Started(any::<i32>());
    let _: event::ChildEvent = event::ChildEvent::Failed(any::<i32>());
    let _: event::ChildEvent = event::ChildEvent::Ended(any::<event::Status>());
    let _: event::ChildEvent = event::ChildEvent::Protected(any::<i32>());
    match any::<event::ChildEvent>() {
        event::ChildEvent::Started(..)
        | event::ChildEvent::Failed(..)
        | event::ChildEvent::Ended(..)
        | event::ChildEvent::Expired
        | event::ChildEvent::Protected(..)
        | event::ChildEvent::Gone
        | event::ChildEvent::Orphaned => {}
    }
    implements!(event::ChildEvent: Clone + Copy + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn enum_event_event() {
    let _: event::Event = event::Event::Signal(any::<nix::sys::signal::Signal>());
    let _: event::Event = event::Event::Renewed(any::<joint_deadline::LeaseNumber>(), any::<clock::Deadline>());
    let _: event::Event = event::Event::Lost(any::<joint_deadline::LeaseNumber>(), any::<String>());
    let _: event::Event = event::Event::Revoked(any::<joint_deadline::LeaseNumber>(), any::<Option<String>>());
    let _: event::Event = event::Event::Child(any::<event::ChildEvent>());
    match any::<event::Event>() {
        event::Event::Signal(..)
        | event::Event::Waited
        | event::Event::Renewed(..)
        | event::Event::Lost(..)
        | event::Event::Revoked(..)
        | event::Event::Child(..) => {}
    }
    implements!(event::Event: Clone + PartialEq + Send + Sync + std::fmt::Debug);
}

fn constant_event_not_in_time() {
    const _: &str = event::NOT_IN_TIME;
}

fn enum_event_status() {
    let _: event::Status = event::Status::Exited(any::<i32>());
    let _: event::Status = event::Status::Killed(any::<i32>());
    match any::<event::Status>() {
        event::Status::Exited(..) | event::Status::Killed(..) => {}
    }
    implements!(event::Status: Clone + Copy + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_event_loop_event_loop() {
    let _: fn() -> std::io::Result<event_loop::EventLoop> = <event_loop::EventLoop>::new;
    let _: fn(&mut event_loop::EventLoop) -> std::io::Result<signal::PendingSignal> =
        <event_loop::EventLoop>::listen_to_signals;
    let _: fn(&mut event_loop::EventLoop) -> std::io::Result<signal::PendingSignal> =
        <event_loop::EventLoop>::listen_to_signals_without_thread;
    let _: fn(&event_loop::EventLoop) -> event_loop::EventSender = <event_loop::EventLoop>::sender;
    fn postpone(
        this: &mut event_loop::EventLoop,
        at: clock::BootInstant,
        work: impl FnMut() -> Option<clock::BootInstant> + 'static,
    ) {
        <event_loop::EventLoop>::postpone(this, at, work)
    }
    fn extract(this: &mut event_loop::EventLoop, take: impl FnMut(&event::Event) -> bool) {
        <event_loop::EventLoop>::extract(this, take)
    }
    let _: fn(
        &mut event_loop::EventLoop,
        &[(std::os::fd::BorrowedFd<'_>, nix::poll::PollFlags)],
        Option<clock::BootInstant>,
    ) -> event_loop::Woken = <event_loop::EventLoop>::wait;
    implements!(event_loop::EventLoop: std::fmt::Debug);
}

fn struct_event_loop_event_sender() {
    let _: fn(&event_loop::EventSender, event::Event) = <event_loop::EventSender>::send;
    implements!(event_loop::EventSender: Clone + Send + Sync + std::fmt::Debug);
}

fn enum_event_loop_woken() {
    let _: event_loop::Woken = event_loop::Woken::Event(any::<event::Event>());
    let _: event_loop::Woken = event_loop::Woken::Ready(any::<usize>());
    match any::<event_loop::Woken>() {
        event_loop::Woken::Event(..) | event_loop::Woken::Ready(..) | event_loop::Woken::Due => {}
    }
    implements!(event_loop::Woken: Send + Sync + std::fmt::Debug);
}

fn enum_exit_code() {
    const _: () = assert_ascending(&[
        exit::Code::Usage as isize,
        exit::Code::Unreachable as isize,
        exit::Code::Bug as isize,
        exit::Code::Os as isize,
        exit::Code::CannotCreate as isize,
        exit::Code::Busy as isize,
        exit::Code::Lost as isize,
        exit::Code::Refused as isize,
        exit::Code::Config as isize,
        exit::Code::MaxRun as isize,
        exit::Code::CannotExecute as isize,
        exit::Code::NotFound as isize,
    ]);
    match any::<exit::Code>() {
        exit::Code::Usage
        | exit::Code::Unreachable
        | exit::Code::Bug
        | exit::Code::Os
        | exit::Code::CannotCreate
        | exit::Code::Busy
        | exit::Code::Lost
        | exit::Code::Refused
        | exit::Code::Config
        | exit::Code::MaxRun
        | exit::Code::CannotExecute
        | exit::Code::NotFound => {}
    }
    const _: [exit::Code; 12] = <exit::Code>::ALL;
    const fn number(this: exit::Code) -> u8 {
        <exit::Code>::number(this)
    }
    implements!(exit::Code: Clone + Copy + Eq + PartialEq + Send + Sync + std::convert::From<store::ErrorKind> + std::fmt::Debug);
    implements!(message_code::MessageCode: std::convert::From<exit::Code>);
    implements!(exit::ExitStatus: std::convert::From<exit::Code>);
}

fn struct_exit_exit_error() {
    let _: exit::ExitError = exit::ExitError { code: any::<exit::Code>(), error: any::<anyhow::Error>() };
    let _ = |it: exit::ExitError| (it.code, it.error);
    fn new(code: exit::Code, message: impl std::fmt::Display) -> exit::ExitError {
        <exit::ExitError>::new(code, message)
    }
    fn usage(message: impl std::fmt::Display) -> exit::ExitError {
        <exit::ExitError>::usage(message)
    }
    let _: fn(&str, &std::io::Error) -> exit::ExitError = <exit::ExitError>::os;
    implements!(exit::ExitError: Send + Sync + std::convert::From<store::StoreError> + std::fmt::Debug);
}

fn enum_exit_exit_status() {
    let _: exit::ExitStatus = exit::ExitStatus::Code(any::<u8>());
    let _: exit::ExitStatus = exit::ExitStatus::Signal(any::<i32>());
    match any::<exit::ExitStatus>() {
        exit::ExitStatus::Code(..) | exit::ExitStatus::Signal(..) => {}
    }
    const _: exit::ExitStatus = <exit::ExitStatus>::OK;
    implements!(exit::ExitStatus: Clone + Copy + Eq + PartialEq + Send + Sync + std::convert::From<exit::Code> + std::fmt::Debug);
}

fn constant_exit_table() {
    const _: [(&str, &str); 14] = exit::TABLE;
}

fn enum_holder_acquired() {
    let _: holder::Acquired = holder::Acquired::Lease(any::<holder::Lease>());
    let _: holder::Acquired = holder::Acquired::Busy(any::<Vec<model::Holder>>(), any::<usize>());
    let _: holder::Acquired = holder::Acquired::Refused(any::<model::Refusal>());
    let _: holder::Acquired = holder::Acquired::Signal(any::<nix::sys::signal::Signal>());
    match any::<holder::Acquired>() {
        holder::Acquired::Lease(..)
        | holder::Acquired::Busy(..)
        | holder::Acquired::Refused(..)
        | holder::Acquired::Signal(..) => {}
    }
    implements!(holder::Acquired: Send + Sync);
}

fn struct_holder_lease() {
    let _: fn(holder::Lease, Option<&model::CommandExit>) -> Result<model::Released, store::StoreError> =
        <holder::Lease>::release;
    const fn key<'this>(this: &'this holder::Lease) -> &'this model::Key {
        <holder::Lease>::key(this)
    }
    const fn id(this: &holder::Lease) -> model::LeaseId {
        <holder::Lease>::id(this)
    }
    const fn level(this: &holder::Lease) -> model::LevelId {
        <holder::Lease>::level(this)
    }
    const fn fence(this: &holder::Lease) -> model::Fence {
        <holder::Lease>::fence(this)
    }
    const fn ttl(this: &holder::Lease) -> std::time::Duration {
        <holder::Lease>::ttl(this)
    }
    const fn deadline(this: &holder::Lease) -> Option<clock::Deadline> {
        <holder::Lease>::deadline(this)
    }
    let _: fn(&holder::Lease) -> Result<Option<std::os::fd::OwnedFd>, store::StoreError> =
        <holder::Lease>::sign_of_life;
    let _: fn(
        &holder::Lease,
        std::time::Duration,
        std::time::Duration,
        event_loop::EventSender,
    ) -> std::io::Result<()> = <holder::Lease>::keep;
    implements!(holder::Lease: Send + Sync + std::fmt::Debug);
}

fn struct_holder_lease_set() {
    let _: fn(std::sync::Arc<dyn store::Store>) -> holder::LeaseSet = <holder::LeaseSet>::new;
    const fn store<'this>(this: &'this holder::LeaseSet) -> &'this std::sync::Arc<dyn store::Store> {
        <holder::LeaseSet>::store(this)
    }
    let _: fn(&mut holder::LeaseSet, holder::Lease) = <holder::LeaseSet>::add;
    const fn is_empty(this: &holder::LeaseSet) -> bool {
        <holder::LeaseSet>::is_empty(this)
    }
    fn iter<'this>(this: &'this holder::LeaseSet) -> impl std::iter::Iterator<Item = &'this holder::Lease> {
        <holder::LeaseSet>::iter(this)
    }
    const fn deadlines<'this>(this: &'this holder::LeaseSet) -> &'this joint_deadline::JointDeadline {
        <holder::LeaseSet>::deadlines(this)
    }
    let _: for<'this> fn(&'this holder::LeaseSet, joint_deadline::LeaseNumber) -> Option<&'this model::Key> =
        <holder::LeaseSet>::key_of;
    let _: fn(&mut holder::LeaseSet, std::time::Duration, &event_loop::EventLoop) -> std::io::Result<()> =
        <holder::LeaseSet>::keep;
    let _: fn(&mut holder::LeaseSet, std::time::Duration, &mut event_loop::EventLoop) = <holder::LeaseSet>::keep_later;
    let _: fn(&mut holder::LeaseSet, &event::Event) = <holder::LeaseSet>::apply;
    let _: for<'this> fn(&'this holder::LeaseSet) -> Option<&'this model::Key> = <holder::LeaseSet>::lost;
    let _: fn(&mut holder::LeaseSet) -> Result<(), store::StoreError> = <holder::LeaseSet>::check_earlier;
    let _: fn(&holder::LeaseSet) -> Result<Vec<std::os::fd::OwnedFd>, store::StoreError> =
        <holder::LeaseSet>::signs_of_life;
    fn release(
        this: &mut holder::LeaseSet,
        ending: &dyn Fn(&model::Key) -> Option<model::CommandExit>,
        report: impl FnMut(&holder::Lease, Option<&model::CommandExit>, Result<model::Released, store::StoreError>),
    ) {
        <holder::LeaseSet>::release(this, ending, report)
    }
    implements!(holder::LeaseSet: Send + Sync + std::ops::Index<&'static model::Key, Output = holder::Lease>);
}

fn constant_holder_max_backoff() {
    const _: std::time::Duration = holder::MAX_BACKOFF;
}

fn constant_holder_request_timeout() {
    const _: std::time::Duration = holder::REQUEST_TIMEOUT;
}

fn struct_holder_timeouts() {
    let _: holder::Timeouts =
        holder::Timeouts { wait: any::<Option<std::time::Duration>>(), store: any::<std::time::Duration>() };
    let _ = |it: holder::Timeouts| (it.wait, it.store);
    implements!(holder::Timeouts: Clone + Copy + Send + Sync + std::fmt::Debug);
}

fn trait_holder_wait_progress() {
    struct Own<P>(P);
    impl<P> holder::WaitProgress for Own<P> {
        fn hear(self: &mut Self, _: nix::sys::signal::Signal) {
            any()
        }
    }
    fn hear<Any: holder::WaitProgress>(this: &mut Any, signal: nix::sys::signal::Signal) {
        <Any as holder::WaitProgress>::hear(this, signal)
    }
    any::<&dyn holder::WaitProgress>();
}

fn function_holder_acquire() {
    let _: fn(
        &mut holder::LeaseSet,
        &model::Key,
        &model::AcquireRequest,
        holder::Timeouts,
        &mut event_loop::EventLoop,
        &dyn Fn() -> Option<Box<dyn holder::WaitProgress>>,
    ) -> Result<holder::Acquired, store::StoreError> = holder::acquire;
}

fn function_holder_backoff() {
    let _: fn(std::time::Duration) = holder::backoff;
}

fn function_holder_new_lease_id() {
    let _: fn() -> std::io::Result<model::LeaseId> = holder::new_lease_id;
}

fn function_holder_pauses_list() {
    let _: fn(&dyn store::Store) -> Result<Vec<model::Pause>, store::StoreError> = holder::pauses::list;
}

fn function_holder_release() {
    let _: fn(
        &dyn store::Store,
        &model::Key,
        model::LevelId,
        Option<&model::CommandExit>,
        std::time::Duration,
    ) -> Result<model::Released, store::StoreError> = holder::release;
}

fn function_holder_retry() {
    fn retry<T>(
        timeout: std::time::Duration,
        operation: impl FnMut() -> Result<T, store::StoreError>,
    ) -> Result<T, store::StoreError> {
        holder::retry::<T>(timeout, operation)
    }
}

fn function_holder_timed_out() {
    let _: fn(&store::StoreError, std::time::Duration) -> store::StoreError = holder::timed_out;
}

fn struct_joint_deadline_joint_deadline() {
    let _: fn(&mut joint_deadline::JointDeadline, joint_deadline::LeaseNumber, Option<clock::Deadline>) =
        <joint_deadline::JointDeadline>::add;
    let _: fn(&joint_deadline::JointDeadline, joint_deadline::LeaseNumber) -> bool =
        <joint_deadline::JointDeadline>::includes;
    let _: fn(&mut joint_deadline::JointDeadline, joint_deadline::LeaseNumber, clock::Deadline) =
        <joint_deadline::JointDeadline>::extend;
    let _: fn(&joint_deadline::JointDeadline) -> Option<(clock::Deadline, joint_deadline::LeaseNumber)> =
        <joint_deadline::JointDeadline>::earliest;
    implements!(joint_deadline::JointDeadline: Clone + Default + Send + Sync + std::fmt::Debug);
}

fn struct_joint_deadline_lease_number() {
    let _: fn() -> joint_deadline::LeaseNumber = <joint_deadline::LeaseNumber>::unique;
    implements!(joint_deadline::LeaseNumber: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug);
}

fn enum_message_code_message_code() {
    const _: () = assert_ascending(&[
        message_code::MessageCode::Usage as isize,
        message_code::MessageCode::Unreachable as isize,
        message_code::MessageCode::Bug as isize,
        message_code::MessageCode::SystemError as isize,
        message_code::MessageCode::CannotCreate as isize,
        message_code::MessageCode::Busy as isize,
        message_code::MessageCode::Lost as isize,
        message_code::MessageCode::Refused as isize,
        message_code::MessageCode::Config as isize,
        message_code::MessageCode::MaxRun as isize,
        message_code::MessageCode::CannotExecute as isize,
        message_code::MessageCode::NotFound as isize,
        message_code::MessageCode::Waiting as isize,
        message_code::MessageCode::Done as isize,
        message_code::MessageCode::Superseded as isize,
        message_code::MessageCode::Removed as isize,
        message_code::MessageCode::Acquired as isize,
        message_code::MessageCode::Released as isize,
        message_code::MessageCode::NotReleased as isize,
        message_code::MessageCode::Revoked as isize,
        message_code::MessageCode::Killed as isize,
        message_code::MessageCode::GuardianKilled as isize,
        message_code::MessageCode::NotStopped as isize,
        message_code::MessageCode::RenewalFailed as isize,
        message_code::MessageCode::Retry as isize,
        message_code::MessageCode::TtlRaised as isize,
        message_code::MessageCode::ReentryRefused as isize,
        message_code::MessageCode::FenceChanged as isize,
        message_code::MessageCode::StaleFence as isize,
        message_code::MessageCode::ClockOff as isize,
        message_code::MessageCode::ReportNotWritten as isize,
        message_code::MessageCode::NothingToShow as isize,
        message_code::MessageCode::Question as isize,
        message_code::MessageCode::Holder as isize,
        message_code::MessageCode::WasFree as isize,
        message_code::MessageCode::OtherLease as isize,
        message_code::MessageCode::Unlocked as isize,
        message_code::MessageCode::Paused as isize,
        message_code::MessageCode::Resumed as isize,
        message_code::MessageCode::NotPaused as isize,
        message_code::MessageCode::ScriptGoesOn as isize,
        message_code::MessageCode::StillHeld as isize,
        message_code::MessageCode::Ready as isize,
        message_code::MessageCode::KeysHeld as isize,
        message_code::MessageCode::UnknownFinding as isize,
        message_code::MessageCode::NotAcceptable as isize,
        message_code::MessageCode::UnknownVariable as isize,
        message_code::MessageCode::AmbiguousDuration as isize,
        message_code::MessageCode::NoteCut as isize,
        message_code::MessageCode::OddDirectory as isize,
        message_code::MessageCode::OddKey as isize,
        message_code::MessageCode::UnreadableConfig as isize,
        message_code::MessageCode::HiddenStore as isize,
        message_code::MessageCode::ReadableSecret as isize,
        message_code::MessageCode::UselessSetting as isize,
        message_code::MessageCode::PassfileIgnored as isize,
        message_code::MessageCode::NotEncrypted as isize,
        message_code::MessageCode::CertificateNotChecked as isize,
        message_code::MessageCode::DamagedRecord as isize,
        message_code::MessageCode::UnreadableRecord as isize,
        message_code::MessageCode::ForeignEntry as isize,
        message_code::MessageCode::NotNotified as isize,
        message_code::MessageCode::NodeClosed as isize,
        message_code::MessageCode::OtherSchedule as isize,
        message_code::MessageCode::Forgotten as isize,
    ]);
    match any::<message_code::MessageCode>() {
        message_code::MessageCode::Usage
        | message_code::MessageCode::Unreachable
        | message_code::MessageCode::Bug
        | message_code::MessageCode::SystemError
        | message_code::MessageCode::CannotCreate
        | message_code::MessageCode::Busy
        | message_code::MessageCode::Lost
        | message_code::MessageCode::Refused
        | message_code::MessageCode::Config
        | message_code::MessageCode::MaxRun
        | message_code::MessageCode::CannotExecute
        | message_code::MessageCode::NotFound
        | message_code::MessageCode::Waiting
        | message_code::MessageCode::Done
        | message_code::MessageCode::Superseded
        | message_code::MessageCode::Removed
        | message_code::MessageCode::Acquired
        | message_code::MessageCode::Released
        | message_code::MessageCode::NotReleased
        | message_code::MessageCode::Revoked
        | message_code::MessageCode::Killed
        | message_code::MessageCode::GuardianKilled
        | message_code::MessageCode::NotStopped
        | message_code::MessageCode::RenewalFailed
        | message_code::MessageCode::Retry
        | message_code::MessageCode::TtlRaised
        | message_code::MessageCode::ReentryRefused
        | message_code::MessageCode::FenceChanged
        | message_code::MessageCode::StaleFence
        | message_code::MessageCode::ClockOff
        | message_code::MessageCode::ReportNotWritten
        | message_code::MessageCode::NothingToShow
        | message_code::MessageCode::Question
        | message_code::MessageCode::Holder
        | message_code::MessageCode::WasFree
        | message_code::MessageCode::OtherLease
        | message_code::MessageCode::Unlocked
        | message_code::MessageCode::Paused
        | message_code::MessageCode::Resumed
        | message_code::MessageCode::NotPaused
        | message_code::MessageCode::ScriptGoesOn
        | message_code::MessageCode::StillHeld
        | message_code::MessageCode::Ready
        | message_code::MessageCode::KeysHeld
        | message_code::MessageCode::UnknownFinding
        | message_code::MessageCode::NotAcceptable
        | message_code::MessageCode::UnknownVariable
        | message_code::MessageCode::AmbiguousDuration
        | message_code::MessageCode::NoteCut
        | message_code::MessageCode::OddDirectory
        | message_code::MessageCode::OddKey
        | message_code::MessageCode::UnreadableConfig
        | message_code::MessageCode::HiddenStore
        | message_code::MessageCode::ReadableSecret
        | message_code::MessageCode::UselessSetting
        | message_code::MessageCode::PassfileIgnored
        | message_code::MessageCode::NotEncrypted
        | message_code::MessageCode::CertificateNotChecked
        | message_code::MessageCode::DamagedRecord
        | message_code::MessageCode::UnreadableRecord
        | message_code::MessageCode::ForeignEntry
        | message_code::MessageCode::NotNotified
        | message_code::MessageCode::NodeClosed
        | message_code::MessageCode::OtherSchedule
        | message_code::MessageCode::Forgotten => {}
    }
    const _: &[message_code::MessageCode] = <message_code::MessageCode>::ALL;
    const fn text(this: message_code::MessageCode) -> &'static str {
        <message_code::MessageCode>::text(this)
    }
    implements!(message_code::MessageCode: Clone + Copy + Eq + PartialEq + Send + Sync + log::kv::ToValue + std::convert::From<exit::Code> + std::fmt::Debug + std::fmt::Display);
}

fn struct_model_acquire_request() {
    let _: model::AcquireRequest = model::AcquireRequest {
        lease: any::<model::LeaseId>(),
        level: any::<model::LevelId>(),
        mode: any::<model::Mode>(),
        ttl: any::<Option<std::time::Duration>>(),
        patience: any::<model::WaitMode>(),
        if_fence: any::<Option<model::Fence>>(),
        proposal: any::<Option<model::Proposal>>(),
        min_hold: any::<std::time::Duration>(),
        max_reentry: any::<u32>(),
        attended: any::<bool>(),
        info: any::<model::OwnerInfo>(),
    };
    let _ = |it: model::AcquireRequest| {
        (
            it.lease,
            it.level,
            it.mode,
            it.ttl,
            it.patience,
            it.if_fence,
            it.proposal,
            it.min_hold,
            it.max_reentry,
            it.attended,
            it.info,
        )
    };
    implements!(model::AcquireRequest: Clone + Send + Sync + std::fmt::Debug);
}

fn enum_model_acquire_result() {
    let _: model::AcquireResult = model::AcquireResult::Granted(any::<model::Grant>());
    let _: model::AcquireResult = model::AcquireResult::Queued(any::<usize>());
    let _: model::AcquireResult = model::AcquireResult::Busy(any::<Vec<model::Holder>>(), any::<usize>());
    let _: model::AcquireResult = model::AcquireResult::Refused(any::<model::Refusal>());
    match any::<model::AcquireResult>() {
        model::AcquireResult::Granted(..)
        | model::AcquireResult::Queued(..)
        | model::AcquireResult::Busy(..)
        | model::AcquireResult::Refused(..) => {}
    }
    implements!(model::AcquireResult: Clone + PartialEq + Send + Sync + std::fmt::Debug);
}

fn trait_model_clock() {
    struct Own<P>(P);
    impl<P> model::Clock for Own<P> {
        fn now(self: &Self) -> model::Timestamp {
            any()
        }
        fn attends(self: &Self, _: model::Ticket, _: model::Role) -> bool {
            any()
        }
    }
    fn now<Any: model::Clock>(this: &Any) -> model::Timestamp {
        <Any as model::Clock>::now(this)
    }
    fn attends<Any: model::Clock>(this: &Any, ticket: model::Ticket, role: model::Role) -> bool {
        <Any as model::Clock>::attends(this, ticket, role)
    }
    any::<&dyn model::Clock>();
}

fn struct_model_command_exit() {
    let _: model::CommandExit = model::CommandExit {
        exit: any::<Option<i32>>(),
        signal: any::<Option<i32>>(),
        stopped: any::<bool>(),
        also: any::<bool>(),
        pauses_seen: any::<bool>(),
        once_per: any::<bool>(),
        unknown: any::<serde_json::map::Map<String, serde_json::value::Value>>(),
    };
    let _ = |it: model::CommandExit| (it.exit, it.signal, it.stopped, it.also, it.pauses_seen, it.once_per, it.unknown);
    let _: fn(&model::CommandExit) -> bool = <model::CommandExit>::is_success;
    implements!(model::CommandExit: Clone + Default + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_model_counters() {
    any::<model::Counters>().grants = any::<u64>();
    any::<model::Counters>().expiries = any::<u64>();
    any::<model::Counters>().evictions = any::<u64>();
    implements!(model::Counters: Clone + Default + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_model_event() {
    any::<model::Event>().at = any::<model::Timestamp>();
    any::<model::Event>().kind = any::<model::EventKind>();
    any::<model::Event>().lease = any::<String>();
    any::<model::Event>().fence = any::<model::Fence>();
    any::<model::Event>().info = any::<model::OwnerInfo>();
    any::<model::Event>().micros = any::<u64>();
    any::<model::Event>().ending = any::<Option<model::CommandExit>>();
    any::<model::Event>().by = any::<Option<model::OwnerInfo>>();
    any::<model::Event>().withdrawn = any::<bool>();
    let _: fn(&model::Event, &model::Event) -> bool = <model::Event>::tells_the_same_as;
    let _: fn(&model::Event) -> bool = <model::Event>::is_success;
    implements!(model::Event: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn enum_model_event_kind() {
    let _: model::EventKind = model::EventKind::Other(any::<String>());
    match any::<model::EventKind>() {
        model::EventKind::Granted
        | model::EventKind::Released
        | model::EventKind::Expired
        | model::EventKind::Revoked
        | model::EventKind::Evicted
        | model::EventKind::Cooled
        | model::EventKind::Paused
        | model::EventKind::Resumed
        | model::EventKind::Other(..) => {}
    }
    let _: for<'this> fn(&'this model::EventKind) -> &'this str = <model::EventKind>::name;
    implements!(model::EventKind: Clone + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_model_event_log() {
    implements!(model::EventLog: Clone + Default + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::convert::From<std::collections::VecDeque<model::Event>> + std::fmt::Debug + std::ops::Deref<Target = std::collections::VecDeque<model::Event>> + std::ops::DerefMut);
    implements!(&'static  model::EventLog: std::iter::IntoIterator<Item = &'static  model::Event, IntoIter = std::collections::vec_deque::Iter<'static , model::Event>>);
}

fn struct_model_fence() {
    let _: model::Fence = model::Fence(any::<u64>());
    let _ = |it: model::Fence| (it.0,);
    let _: fn(&model::Fence) -> bool = <model::Fence>::is_none;
    implements!(model::Fence: Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug + std::fmt::Display + std::hash::Hash);
}

fn enum_model_fence_check() {
    let _: model::FenceCheck = model::FenceCheck::Stale(any::<model::Fence>());
    match any::<model::FenceCheck>() {
        model::FenceCheck::Open | model::FenceCheck::Stale(..) | model::FenceCheck::NotYours => {}
    }
    implements!(model::FenceCheck: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_forgotten() {
    let _: model::Forgotten = model::Forgotten { fence: any::<model::Fence>(), at: any::<model::Timestamp>() };
    let _ = |it: model::Forgotten| (it.fence, it.at);
    implements!(model::Forgotten: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_model_grant() {
    let _: model::Grant = model::Grant {
        fence: any::<model::Fence>(),
        depth: any::<usize>(),
        waited: any::<std::time::Duration>(),
        may_be_paused: any::<bool>(),
    };
    let _ = |it: model::Grant| (it.fence, it.depth, it.waited, it.may_be_paused);
    implements!(model::Grant: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_holder() {
    any::<model::Holder>().lease = any::<model::LeaseId>();
    any::<model::Holder>().mode = any::<model::Mode>();
    any::<model::Holder>().levels = any::<Vec<model::Level>>();
    any::<model::Holder>().fence = any::<model::Fence>();
    any::<model::Holder>().granted_at = any::<model::Timestamp>();
    any::<model::Holder>().asked_at = any::<model::Timestamp>();
    any::<model::Holder>().hold_until = any::<Option<model::Timestamp>>();
    any::<model::Holder>().attended = any::<bool>();
    any::<model::Holder>().revoked = any::<bool>();
    any::<model::Holder>().info = any::<model::OwnerInfo>();
    any::<model::Holder>().pause = any::<Option<String>>();
    let _: fn(&model::Holder) -> bool = <model::Holder>::is_cooling;
    let _: fn(&model::Holder) -> Option<model::Timestamp> = <model::Holder>::ends_at;
    let _: fn(&model::Holder, model::Timestamp) -> Option<model::Pause> = <model::Holder>::as_pause;
    implements!(model::Holder: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn struct_model_invalid_lease_id() {
    let _: model::InvalidLeaseId = model::InvalidLeaseId;
    implements!(model::InvalidLeaseId: Clone + Copy + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display);
}

fn struct_model_key() {
    const _: usize = <model::Key>::MAX_BYTES;
    let _: fn(&str) -> Result<model::Key, model::KeyError> = <model::Key>::parse;
    let _: fn() -> model::Key = <model::Key>::pauses;
    let _: for<'this> fn(&'this model::Key) -> &'this str = <model::Key>::as_str;
    implements!(model::Key: Clone + Eq + Ord + PartialEq + PartialOrd + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::convert::TryFrom<String, Error = model::KeyError> + std::fmt::Debug + std::fmt::Display + std::hash::Hash);
    implements!(holder::LeaseSet: std::ops::Index<&'static model::Key, Output = holder::Lease>);
    implements!(String: std::convert::From<model::Key>);
}

fn enum_model_key_error() {
    let _: model::KeyError = model::KeyError::TooLong(any::<usize>());
    match any::<model::KeyError>() {
        model::KeyError::Empty | model::KeyError::TooLong(..) | model::KeyError::Control | model::KeyError::Blank => {}
    }
    implements!(model::KeyError: Clone + Copy + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display);
}

fn constant_model_layout() {
    const _: u32 = model::LAYOUT;
}

fn struct_model_lazy<T>() {
    {
        fn traits<T>()
        where
            T: Send,
        {
            fn check<'de, T, Type: Send>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T>()
        where
            T: Sync + Send,
        {
            fn check<'de, T, Type: Sync>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Clone>() {
            fn check<'de, T: Clone, Type: Clone>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Default>() {
            fn check<'de, T: Default, Type: Default>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Default + serde::de::DeserializeOwned>() {
            fn check<'de, T: Default + serde::de::DeserializeOwned, Type: std::ops::Deref<Target = T>>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T>() {
            fn check<'de, T, Type: serde::de::Deserialize<'de> + std::convert::From<T>>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Default + serde::de::DeserializeOwned + PartialEq>() {
            fn check<'de, T: Default + serde::de::DeserializeOwned + PartialEq, Type: PartialEq>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Default + serde::de::DeserializeOwned + std::fmt::Debug>() {
            fn check<'de, T: Default + serde::de::DeserializeOwned + std::fmt::Debug, Type: std::fmt::Debug>() {}
            check::<T, model::Lazy<T>>;
        }
    }
    {
        fn traits<T: Default + serde::de::DeserializeOwned + serde::ser::Serialize>() {
            fn check<
                'de,
                T: Default + serde::de::DeserializeOwned + serde::ser::Serialize,
                Type: serde::ser::Serialize,
            >() {
            }
            check::<T, model::Lazy<T>>;
        }
    }
}

fn struct_model_lease_id() {
    const _: usize = <model::LeaseId>::SHORT;
    const fn new(bytes: [u8; 16]) -> model::LeaseId {
        <model::LeaseId>::new(bytes)
    }
    let _: fn(&str) -> Result<model::LeaseId, model::InvalidLeaseId> = <model::LeaseId>::parse;
    let _: fn(model::LeaseId) -> String = <model::LeaseId>::secret;
    let _: fn(model::LeaseId) -> String = <model::LeaseId>::short;
    implements!(model::LeaseId: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::convert::TryFrom<String, Error = model::InvalidLeaseId> + std::fmt::Debug + std::hash::Hash);
    implements!(String: std::convert::From<model::LeaseId>);
}

fn struct_model_level() {
    any::<model::Level>().id = any::<model::LevelId>();
    any::<model::Level>().ticket = any::<model::Ticket>();
    any::<model::Level>().until = any::<Option<model::Timestamp>>();
    implements!(model::Level: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn type_alias_model_level_id() {
    let _: *const model::LevelId = any::<*const (model::LeaseId)>();
}

fn enum_model_level_state() {
    let _: model::LevelState = model::LevelState::Holding { revoked: any::<bool>() };
    let _: model::LevelState = model::LevelState::Waiting(any::<usize>());
    match any::<model::LevelState>() {
        model::LevelState::Holding { .. } | model::LevelState::Waiting(..) | model::LevelState::Gone => {}
    }
    implements!(model::LevelState: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn constant_model_max_clock_skew() {
    const _: std::time::Duration = model::MAX_CLOCK_SKEW;
}

fn constant_model_max_events() {
    const _: usize = model::MAX_EVENTS;
}

fn constant_model_max_interventions() {
    const _: usize = model::MAX_INTERVENTIONS;
}

fn enum_model_mode() {
    let _: model::Mode = model::Mode::Slots(any::<std::num::NonZeroU32>());
    match any::<model::Mode>() {
        model::Mode::Exclusive | model::Mode::Shared | model::Mode::Slots(..) => {}
    }
    fn fits(this: model::Mode, others: impl std::iter::Iterator<Item = model::Mode>) -> bool {
        <model::Mode>::fits(this, others)
    }
    let _: fn(model::Mode, model::Mode) -> bool = <model::Mode>::contains;
    implements!(model::Mode: Clone + Copy + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug + std::fmt::Display);
}

fn constant_model_offer() {
    const _: std::time::Duration = model::OFFER;
}

fn constant_model_offers() {
    const _: usize = model::OFFERS;
}

fn struct_model_owner_info() {
    let _: model::OwnerInfo = model::OwnerInfo {
        host: any::<String>(),
        pid: any::<u32>(),
        user: any::<String>(),
        sudo_user: any::<Option<String>>(),
        program: any::<Option<String>>(),
        note: any::<Option<String>>(),
        process: any::<Option<String>>(),
        unknown: any::<serde_json::map::Map<String, serde_json::value::Value>>(),
    };
    let _ =
        |it: model::OwnerInfo| (it.host, it.pid, it.user, it.sudo_user, it.program, it.note, it.process, it.unknown);
    let _: fn(&model::OwnerInfo) -> String = <model::OwnerInfo>::with_note;
    implements!(model::OwnerInfo: Clone + Default + Eq + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug + std::fmt::Display);
}

fn struct_model_pause() {
    let _: model::Pause = model::Pause {
        lease: any::<model::LeaseId>(),
        since: any::<model::Timestamp>(),
        pattern: any::<String>(),
        left: any::<std::time::Duration>(),
        info: any::<model::OwnerInfo>(),
    };
    let _ = |it: model::Pause| (it.lease, it.since, it.pattern, it.left, it.info);
    implements!(model::Pause: Clone + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_proposal() {
    let _: model::Proposal = model::Proposal { fence: any::<model::Fence>(), again: any::<bool>() };
    let _ = |it: model::Proposal| (it.fence, it.again);
    implements!(model::Proposal: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_record() {
    any::<model::Record>().layout = any::<u32>();
    any::<model::Record>().key = any::<model::Key>();
    any::<model::Record>().fence = any::<model::Fence>();
    any::<model::Record>().last_ticket = any::<model::Ticket>();
    any::<model::Record>().holders = any::<Vec<model::Holder>>();
    any::<model::Record>().events = any::<model::EventLog>();
    any::<model::Record>().counters = any::<model::Counters>();
    any::<model::Record>().interventions = any::<Vec<model::Event>>();
    any::<model::Record>().passed = any::<model::Fence>();
    any::<model::Record>().queue = any::<Vec<model::Waiter>>();
    let _: fn(&mut model::Record, &dyn model::Clock, model::Forgotten) -> bool = <model::Record>::forget;
    let _: fn(&mut model::Record, &dyn model::Clock, &model::AcquireRequest) -> model::AcquireResult =
        <model::Record>::acquire;
    let _: fn(&mut model::Record, &dyn model::Clock, model::LevelId, std::time::Duration) -> model::Renewed =
        <model::Record>::renew;
    let _: fn(&mut model::Record, &dyn model::Clock, model::LevelId, Option<model::CommandExit>) -> model::Released =
        <model::Record>::release;
    let _: fn(&mut model::Record, &dyn model::Clock, model::LeaseId) -> model::Released = <model::Record>::withdraw;
    let _: fn(&mut model::Record, model::LevelId, model::Fence) -> model::FenceCheck = <model::Record>::pass;
    let _: fn(model::Record, &dyn model::Clock) -> model::Record = <model::Record>::seen;
    let _: fn(&model::Record, model::LevelId) -> Option<(model::Ticket, model::Role, model::Mode)> =
        <model::Record>::sign_of_life;
    let _: fn(&model::Key, &[u8], model::LevelId, usize) -> Result<(model::Record, model::Rest), model::RecordError> =
        <model::Record>::decode_for;
    let _: fn(&model::Record, &model::Rest) -> Vec<u8> = <model::Record>::encode_with;
    let _: fn(&mut model::Record, &dyn model::Clock, model::LeaseId, &model::OwnerInfo) -> bool =
        <model::Record>::remove_waiter;
    let _: fn(&mut model::Record, &dyn model::Clock, &model::Pause, Option<model::LevelId>) = <model::Record>::pause;
    let _: fn(&model::Record) -> bool = <model::Record>::may_miss_pauses;
    fn pauses<'this>(this: &'this model::Record) -> impl std::iter::Iterator<Item = &'this model::Holder> {
        <model::Record>::pauses(this)
    }
    let _: fn(model::Key) -> model::Record = <model::Record>::new;
    let _: fn(&model::Key, &[u8]) -> Result<model::Record, model::RecordError> = <model::Record>::decode;
    let _: fn(&model::Record) -> Vec<u8> = <model::Record>::encode;
    let _: for<'this> fn(&'this model::Record, model::LeaseId) -> Option<&'this model::Holder> = <model::Record>::hold;
    let _: fn(&model::Record, model::LevelId) -> model::LevelState = <model::Record>::standing;
    let _: fn(&model::Record) -> bool = <model::Record>::is_free;
    let _: fn(&model::Record) -> model::Timestamp = <model::Record>::last_change;
    let _: fn(&model::Record) -> bool = <model::Record>::is_timed;
    fn events_after<'a>(
        this: &'a model::Record,
        before: Option<&model::Record>,
        since: model::Timestamp,
    ) -> impl std::iter::Iterator<Item = &'a model::Event> {
        <model::Record>::events_after(this, before, since)
    }
    let _: for<'this> fn(&'this model::Record, model::LeaseId) -> Option<&'this model::OwnerInfo> =
        <model::Record>::unlocked_by;
    let _: fn(&model::Record) -> Option<model::Timestamp> = <model::Record>::next_end;
    let _: fn(&model::Record, &model::Record) -> bool = <model::Record>::differs_from;
    let _: fn(model::Record, i64) -> model::Record = <model::Record>::moved;
    let _: fn(&model::Record) -> bool = <model::Record>::must_last;
    let _: for<'this> fn(&'this model::Record) -> Vec<&'this model::Event> = <model::Record>::known_events;
    let _: fn(&mut model::Record, &dyn model::Clock, &model::RefusedRun) = <model::Record>::note_refusal;
    let _: for<'this> fn(&'this model::Record) -> &'this [model::RefusedRun] = <model::Record>::refused_runs;
    let _: fn(&model::Record) -> u64 = <model::Record>::refusals;
    let _: fn(&mut model::Record, &model::Schedule) = <model::Record>::set_schedule;
    let _: for<'this> fn(&'this model::Record) -> Option<&'this model::Event> = <model::Record>::last_success;
    let _: fn(&mut model::Record, &dyn model::Clock, &[model::LeaseId], bool, &model::OwnerInfo) -> model::Unlocked =
        <model::Record>::unlock;
    implements!(model::Record: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn enum_model_record_error() {
    let _: model::RecordError = model::RecordError::Newer(any::<u32>());
    let _: model::RecordError = model::RecordError::Corrupt(any::<String>());
    match any::<model::RecordError>() {
        model::RecordError::Newer(..) | model::RecordError::Corrupt(..) => {}
    }
    implements!(model::RecordError: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_model_refusal() {
    let _: model::Refusal = model::Refusal::Fence(any::<model::Fence>());
    let _: model::Refusal = model::Refusal::Ahead(any::<std::time::Duration>());
    let _: model::Refusal = model::Refusal::TooDeep(any::<u32>());
    let _: model::Refusal = model::Refusal::Narrower(any::<model::Mode>());
    match any::<model::Refusal>() {
        model::Refusal::Fence(..)
        | model::Refusal::Ahead(..)
        | model::Refusal::TooDeep(..)
        | model::Refusal::Narrower(..)
        | model::Refusal::Lost => {}
    }
    implements!(model::Refusal: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_refused_run() {
    any::<model::RefusedRun>().at = any::<model::Timestamp>();
    any::<model::RefusedRun>().reason = any::<String>();
    any::<model::RefusedRun>().info = any::<model::OwnerInfo>();
    any::<model::RefusedRun>().by = any::<Option<model::OwnerInfo>>();
    let _: fn(&str, &model::OwnerInfo, Option<&model::OwnerInfo>) -> model::RefusedRun = <model::RefusedRun>::new;
    implements!(model::RefusedRun: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn enum_model_released() {
    const _: () = assert_ascending(&[
        model::Released::Freed as isize,
        model::Released::Cooling as isize,
        model::Released::Left as isize,
        model::Released::Unqueued as isize,
        model::Released::NotYours as isize,
    ]);
    match any::<model::Released>() {
        model::Released::Freed
        | model::Released::Cooling
        | model::Released::Left
        | model::Released::Unqueued
        | model::Released::NotYours => {}
    }
    implements!(model::Released: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_model_renewed() {
    let _: model::Renewed = model::Renewed::Until(any::<Option<model::Timestamp>>());
    match any::<model::Renewed>() {
        model::Renewed::Until(..) | model::Renewed::Revoked | model::Renewed::NotYours => {}
    }
    implements!(model::Renewed: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_rest() {
    let _: fn(&model::Rest, &model::Record) -> bool = <model::Rest>::is_needed_by;
    implements!(model::Rest: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_model_role() {
    const _: () = assert_ascending(&[model::Role::Waiting as isize, model::Role::Holding as isize]);
    match any::<model::Role>() {
        model::Role::Waiting | model::Role::Holding => {}
    }
    implements!(model::Role: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug + std::hash::Hash);
}

fn struct_model_schedule() {
    implements!(model::Schedule: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn type_alias_model_ticket() {
    let _: *const model::Ticket = any::<*const (u64)>();
}

fn struct_model_timestamp() {
    const fn from_micros(micros: u64) -> model::Timestamp {
        <model::Timestamp>::from_micros(micros)
    }
    const fn micros(this: model::Timestamp) -> u64 {
        <model::Timestamp>::micros(this)
    }
    let _: fn(model::Timestamp, std::time::Duration) -> model::Timestamp = <model::Timestamp>::after;
    const fn moved(this: model::Timestamp, ahead: i64) -> model::Timestamp {
        <model::Timestamp>::moved(this, ahead)
    }
    let _: fn(model::Timestamp, model::Timestamp) -> std::time::Duration = <model::Timestamp>::since;
    implements!(model::Timestamp: Clone + Copy + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync + model::Clock + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug + std::hash::Hash);
}

fn struct_model_unlocked() {
    let _: model::Unlocked = model::Unlocked { ended: any::<usize>(), told: any::<usize>() };
    let _ = |it: model::Unlocked| (it.ended, it.told);
    implements!(model::Unlocked: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn constant_model_waiter_ttl() {
    const _: std::time::Duration = model::WAITER_TTL;
}

fn enum_model_wait_mode() {
    let _: model::WaitMode = model::WaitMode::SignOfLife(any::<std::time::Duration>());
    match any::<model::WaitMode>() {
        model::WaitMode::None | model::WaitMode::Attended | model::WaitMode::SignOfLife(..) => {}
    }
    implements!(model::WaitMode: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_model_waiter() {
    any::<model::Waiter>().lease = any::<model::LeaseId>();
    any::<model::Waiter>().mode = any::<model::Mode>();
    any::<model::Waiter>().ticket = any::<model::Ticket>();
    any::<model::Waiter>().asked_at = any::<model::Timestamp>();
    any::<model::Waiter>().until = any::<Option<model::Timestamp>>();
    any::<model::Waiter>().offered_at = any::<Option<model::Timestamp>>();
    any::<model::Waiter>().info = any::<model::Lazy<model::OwnerInfo>>();
    any::<model::Waiter>().reads_offer = any::<bool>();
    implements!(model::Waiter: Clone + PartialEq + Send + Sync + serde::de::Deserialize<'de> + serde::ser::Serialize + std::fmt::Debug);
}

fn function_model_matches() {
    let _: fn(&str, &model::Key) -> bool = model::matches;
}

fn struct_output_column() {
    let _: output::Column = output::Column { title: any::<&'static str>(), fit: any::<output::Fit>() };
    let _ = |it: output::Column| (it.title, it.fit);
    const fn fixed(title: &'static str) -> output::Column {
        <output::Column>::fixed(title)
    }
    const fn elastic(title: &'static str) -> output::Column {
        <output::Column>::elastic(title)
    }
    implements!(output::Column: Clone + Copy + Send + Sync + std::fmt::Debug);
}

fn enum_output_fit() {
    const _: () = assert_ascending(&[output::Fit::Fixed as isize, output::Fit::Elastic as isize]);
    match any::<output::Fit>() {
        output::Fit::Fixed | output::Fit::Elastic => {}
    }
    implements!(output::Fit: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_output_format() {
    const _: () = assert_ascending(&[output::Format::Text as isize, output::Format::Json as isize]);
    match any::<output::Format>() {
        output::Format::Text | output::Format::Json => {}
    }
    implements!(output::Format: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn of_another_crate_output_level() {
    let _: output::Level = any::<log::Level>();
}

fn struct_output_line() {
    let _: output::Line = output::Line { text: any::<String>(), bold: any::<bool>() };
    let _ = |it: output::Line| (it.text, it.bold);
    implements!(output::Line: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
    {
        fn traits<T: std::convert::Into<String>>() {
            fn check<'de, T: std::convert::Into<String>, Type: std::convert::From<T>>() {}
            check::<T, output::Line>;
        }
    }
}

fn enum_output_stream() {
    const _: () = assert_ascending(&[output::Stream::Stdout as isize, output::Stream::Stderr as isize]);
    match any::<output::Stream>() {
        output::Stream::Stdout | output::Stream::Stderr => {}
    }
    implements!(output::Stream: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_output_table() {
    let _: fn(&'static [output::Column]) -> output::Table = <output::Table>::new;
    fn push(this: &mut output::Table, cells: impl std::iter::IntoIterator<Item = String>) {
        <output::Table>::push(this, cells)
    }
    let _: fn(&output::Table, Option<output::Terminal>) -> String = <output::Table>::render;
    let _: fn(&output::Table, Option<output::Terminal>) -> Vec<output::Line> = <output::Table>::lines;
    implements!(output::Table: Clone + Send + Sync + std::fmt::Debug);
}

fn struct_output_terminal() {
    let _: output::Terminal =
        output::Terminal { columns: any::<usize>(), rows: any::<usize>(), colours: any::<bool>() };
    let _ = |it: output::Terminal| (it.columns, it.rows, it.colours);
    let _: fn(output::Stream) -> Option<output::Terminal> = <output::Terminal>::of;
    let _: fn(&output::Terminal) -> usize = <output::Terminal>::room;
    implements!(output::Terminal: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_output_verbosity() {
    const _: () = assert_ascending(&[
        output::Verbosity::Quiet as isize,
        output::Verbosity::Normal as isize,
        output::Verbosity::Verbose as isize,
    ]);
    match any::<output::Verbosity>() {
        output::Verbosity::Quiet | output::Verbosity::Normal | output::Verbosity::Verbose => {}
    }
    implements!(output::Verbosity: Clone + Copy + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn function_output_confirm() {
    let _: fn(&str) -> std::io::Result<bool> = output::confirm;
}

fn function_output_escape() {
    let _: fn(&str) -> String = output::escape;
}

fn function_output_escape_json() {
    let _: fn(&str) -> String = output::escape_json;
}

fn function_output_hide_arguments() {
    let _: fn(&[std::ffi::OsString]) = output::hide_arguments;
}

fn function_output_live_draw() {
    let _: fn(output::Stream, &[output::Line]) = output::live::draw;
}

fn function_output_live_forget() {
    let _: fn() = output::live::forget;
}

fn function_output_live_resized() {
    let _: fn() = output::live::resized;
}

fn function_output_live_wipe() {
    let _: fn() = output::live::wipe;
}

fn function_output_mute() {
    let _: fn() = output::mute;
}

fn function_output_open() {
    let _: fn(output::Verbosity, output::Format) = output::open;
}

fn function_output_print() {
    let _: fn(&str) -> std::io::Result<()> = output::print;
}

fn function_output_print_message() {
    let _: fn(output::Level, message_code::MessageCode, &str) = output::print_message;
}

fn function_output_redact() {
    let _: fn(&str) -> String = output::redact;
}

fn function_output_secrets() {
    let _: fn(&str) -> Vec<String> = output::secrets;
}

fn function_output_truncate() {
    let _: fn(&str, usize) -> String = output::truncate;
}

fn function_output_width() {
    let _: fn(&str) -> usize = output::width;
}

fn function_output_wrap() {
    let _: fn(&str, usize) -> Vec<String> = output::wrap;
}

fn function_output_write() {
    let _: fn(&str) -> std::io::Result<()> = output::write;
}

fn struct_process_enclosing_run() {
    any::<process::EnclosingRun>().dlock = any::<process::ProcessIdentity>();
    let _: fn(&process::EnclosingRun) -> bool = <process::EnclosingRun>::may_end_first;
    implements!(process::EnclosingRun: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn constant_process_guardian_name() {
    const _: &std::ffi::CStr = process::GUARDIAN_NAME;
}

fn struct_process_process_identity() {
    let _: fn() -> Option<process::ProcessIdentity> = <process::ProcessIdentity>::own;
    const fn pid(this: &process::ProcessIdentity) -> i32 {
        <process::ProcessIdentity>::pid(this)
    }
    let _: fn(&process::ProcessIdentity) -> Option<bool> = <process::ProcessIdentity>::has_ended;
    implements!(process::ProcessIdentity: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display + std::str::FromStr<Err = ()>);
}

fn struct_process_stat() {
    any::<process::Stat>().parent = any::<i32>();
    let _: fn(i32) -> Option<process::Stat> = <process::Stat>::read;
    implements!(process::Stat: Send + Sync + std::fmt::Debug);
}

fn function_process_boot_id() {
    let _: fn() -> Option<[u8; 16]> = process::boot_id;
}

fn function_process_enclosing_runs() {
    let _: fn() -> Vec<process::EnclosingRun> = process::enclosing_runs;
}

fn function_process_program() {
    let _: fn(i32) -> Option<String> = process::program;
}

fn struct_secret_secret<T>() {
    const fn new<T>(text: T) -> secret::Secret<T> {
        <secret::Secret<T>>::new(text)
    }
    const fn expose<'this, T>(this: &'this secret::Secret<T>) -> &'this T {
        <secret::Secret<T>>::expose(this)
    }
    {
        fn traits<T>()
        where
            T: Send,
        {
            fn check<'de, T, Type: Send>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T>()
        where
            T: Sync,
        {
            fn check<'de, T, Type: Sync>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T: Clone>() {
            fn check<'de, T: Clone, Type: Clone>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T: Default>() {
            fn check<'de, T: Default, Type: Default>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T: PartialEq>() {
            fn check<'de, T: PartialEq, Type: PartialEq>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T: Eq>() {
            fn check<'de, T: Eq, Type: Eq>() {}
            check::<T, secret::Secret<T>>;
        }
    }
    {
        fn traits<T>() {
            fn check<'de, T, Type: std::fmt::Debug>() {}
            check::<T, secret::Secret<T>>;
        }
    }
}

fn struct_signal_pending_signal() {
    let _: fn(&signal::PendingSignal) -> Option<nix::sys::signal::Signal> = <signal::PendingSignal>::signal;
    implements!(signal::PendingSignal: Clone + Default + Send + Sync + std::fmt::Debug);
}

fn struct_signal_signal_reader() {
    fn take(this: &mut signal::SignalReader) -> impl std::iter::Iterator<Item = nix::sys::signal::Signal> + use<> {
        <signal::SignalReader>::take(this)
    }
    implements!(signal::SignalReader: Send + Sync + std::fmt::Debug + std::os::fd::AsFd);
}

fn function_signal_listen() {
    let _: fn(Option<&event_loop::EventSender>) -> std::io::Result<(signal::PendingSignal, signal::SignalReader)> =
        signal::listen;
}

fn function_signal_with_signals_blocked() {
    fn with_signals_blocked<T>(operation: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
        signal::with_signals_blocked::<T>(operation)
    }
}

fn struct_stdio_stdio_watch() {
    let _: fn() -> stdio::StdioWatch = <stdio::StdioWatch>::new;
    let _: for<'this> fn(&'this stdio::StdioWatch) -> Vec<(std::os::fd::BorrowedFd<'this>, nix::poll::PollFlags)> =
        <stdio::StdioWatch>::connected;
    let _: fn(&mut stdio::StdioWatch, usize) = <stdio::StdioWatch>::lose;
    let _: fn(&stdio::StdioWatch) -> bool = <stdio::StdioWatch>::is_abandoned;
    implements!(stdio::StdioWatch: Default + Send + Sync + std::fmt::Debug);
}

fn struct_store_address() {
    let _: for<'this> fn(&'this store::Address) -> &'this str = <store::Address>::text;
    let _: fn(&store::Address) -> String = <store::Address>::name;
    let _: fn(&str, &std::path::Path) -> Result<store::Address, String> = <store::Address>::parse;
    implements!(store::Address: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_capabilities() {
    let _: store::Capabilities = store::Capabilities {
        shared: any::<bool>(),
        slots: any::<bool>(),
        fifo: any::<bool>(),
        beats: any::<bool>(),
        least_ttl: any::<std::time::Duration>(),
    };
    let _ = |it: store::Capabilities| (it.shared, it.slots, it.fifo, it.beats, it.least_ttl);
    let _: fn(store::Capabilities, model::Mode) -> bool = <store::Capabilities>::allow;
    implements!(store::Capabilities: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_store_changed() {
    let _: store::Changed = store::Changed::Keys(any::<std::collections::BTreeSet<model::Key>>());
    match any::<store::Changed>() {
        store::Changed::Keys(..) | store::Changed::Any => {}
    }
    implements!(store::Changed: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn type_alias_store_connect() {
    let _: *const store::Connect = any::<
        *const (
            dyn Fn(&str, std::time::Duration) -> Result<std::sync::Arc<dyn store::Node>, store::StoreError>
                + Send
                + Sync
        ),
    >();
}

fn struct_store_diagnosis() {
    let _: store::Diagnosis = store::Diagnosis {
        facts: any::<Vec<(&'static str, String)>>(),
        findings: any::<Vec<store::Finding>>(),
        run: any::<Option<String>>(),
    };
    let _ = |it: store::Diagnosis| (it.facts, it.findings, it.run);
    fn know(this: &mut store::Diagnosis, name: &'static str, value: impl std::convert::Into<String>) {
        <store::Diagnosis>::know(this, name, value)
    }
    implements!(store::Diagnosis: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_store_error_kind() {
    const _: () = assert_ascending(&[
        store::ErrorKind::Unreachable as isize,
        store::ErrorKind::Contended as isize,
        store::ErrorKind::Crowded as isize,
        store::ErrorKind::Stuck as isize,
        store::ErrorKind::Refused as isize,
        store::ErrorKind::Unprepared as isize,
        store::ErrorKind::Unfit as isize,
        store::ErrorKind::Untrusted as isize,
        store::ErrorKind::Os as isize,
    ]);
    match any::<store::ErrorKind>() {
        store::ErrorKind::Unreachable
        | store::ErrorKind::Contended
        | store::ErrorKind::Crowded
        | store::ErrorKind::Stuck
        | store::ErrorKind::Refused
        | store::ErrorKind::Unprepared
        | store::ErrorKind::Unfit
        | store::ErrorKind::Untrusted
        | store::ErrorKind::Os => {}
    }
    implements!(store::ErrorKind: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
    implements!(exit::Code: std::convert::From<store::ErrorKind>);
}

fn struct_store_etcd_address() {
    let _: for<'this> fn(&'this store::EtcdAddress) -> &'this str = <store::EtcdAddress>::text;
    let _: fn(&str, &std::path::Path) -> Result<store::EtcdAddress, String> = <store::EtcdAddress>::parse;
    implements!(store::EtcdAddress: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_etcd_backend() {
    let _: fn(&store::EtcdAddress, std::time::Duration) -> store::EtcdBackend = <store::EtcdBackend>::new;
    let _: fn(&store::EtcdBackend, Option<model::Timestamp>) = <store::EtcdBackend>::set_clock;
    implements!(store::EtcdBackend: Send + Sync + std::fmt::Debug);
}

fn struct_store_file_backend() {
    let _: fn(&store::FileBackend, std::time::Duration, std::time::Duration) = <store::FileBackend>::clean_up;
    let _: fn(&std::path::Path, bool) -> Result<store::FileBackend, store::StoreError> = <store::FileBackend>::open;
    let _: fn(&std::path::Path) -> Result<store::FileBackend, store::StoreError> = <store::FileBackend>::guards;
    implements!(store::FileBackend: Send + Sync + std::fmt::Debug + store::RecordBackend);
}

fn struct_store_finding() {
    let _: store::Finding = store::Finding {
        id: any::<store::FindingId>(),
        severity: any::<store::Severity>(),
        what: any::<String>(),
        why: any::<String>(),
        remedy: any::<String>(),
    };
    let _ = |it: store::Finding| (it.id, it.severity, it.what, it.why, it.remedy);
    fn warning(
        id: store::FindingId,
        what: impl std::convert::Into<String>,
        why: impl std::convert::Into<String>,
        remedy: impl std::convert::Into<String>,
    ) -> store::Finding {
        <store::Finding>::warning(id, what, why, remedy)
    }
    fn note(
        id: store::FindingId,
        what: impl std::convert::Into<String>,
        why: impl std::convert::Into<String>,
        remedy: impl std::convert::Into<String>,
    ) -> store::Finding {
        <store::Finding>::note(id, what, why, remedy)
    }
    implements!(store::Finding: Clone + Eq + PartialEq + Send + Sync + std::convert::From<&'static store::StoreError> + std::fmt::Debug);
}

fn enum_store_finding_id() {
    const _: () = assert_ascending(&[
        store::FindingId::Unreachable as isize,
        store::FindingId::HeldUp as isize,
        store::FindingId::Refused as isize,
        store::FindingId::NotSetUp as isize,
        store::FindingId::Unfit as isize,
        store::FindingId::Untrusted as isize,
        store::FindingId::SystemError as isize,
        store::FindingId::UnreadConfig as isize,
        store::FindingId::HiddenStore as isize,
        store::FindingId::StateHome as isize,
        store::FindingId::ClockOff as isize,
        store::FindingId::ClockDiffers as isize,
        store::FindingId::SlowAnswers as isize,
        store::FindingId::UnreadableRecords as isize,
        store::FindingId::OldVersion as isize,
        store::FindingId::UntestedVersion as isize,
        store::FindingId::NotEncrypted as isize,
        store::FindingId::AlmostFull as isize,
        store::FindingId::InMemory as isize,
        store::FindingId::SilentNode as isize,
        store::FindingId::Replica as isize,
        store::FindingId::NoReplica as isize,
        store::FindingId::UnconfirmedReplicas as isize,
        store::FindingId::ReadOnly as isize,
        store::FindingId::NoDirectory as isize,
        store::FindingId::CannotMakeDirectory as isize,
        store::FindingId::CannotWriteDirectory as isize,
        store::FindingId::PrivateDirectory as isize,
        store::FindingId::SharedByGroup as isize,
        store::FindingId::ForeignOwner as isize,
        store::FindingId::UnusableKeyFiles as isize,
        store::FindingId::NoPassword as isize,
        store::FindingId::NotTold as isize,
        store::FindingId::Loading as isize,
        store::FindingId::ClusterNode as isize,
        store::FindingId::EvictsKeys as isize,
        store::FindingId::EvictsFreeKeys as isize,
        store::FindingId::UnboundScripts as isize,
        store::FindingId::NotPersistent as isize,
        store::FindingId::NoSync as isize,
        store::FindingId::SyncEverySecond as isize,
        store::FindingId::CannotWriteDisk as isize,
        store::FindingId::LateFailover as isize,
        store::FindingId::UnseenReplica as isize,
        store::FindingId::ReplicaClock as isize,
        store::FindingId::ReplicaRefuses as isize,
        store::FindingId::SilentSentinel as isize,
        store::FindingId::UnknownMaster as isize,
        store::FindingId::SentinelNotTold as isize,
        store::FindingId::SentinelsDisagree as isize,
        store::FindingId::OneSentinelInUrl as isize,
        store::FindingId::FewSentinels as isize,
        store::FindingId::QuorumOfOne as isize,
        store::FindingId::QuorumTooLarge as isize,
        store::FindingId::FewMasters as isize,
        store::FindingId::UnservedSlots as isize,
        store::FindingId::ClusterDown as isize,
        store::FindingId::FullCoverage as isize,
        store::FindingId::ClocksApart as isize,
        store::FindingId::SameServer as isize,
        store::FindingId::NotInRing as isize,
        store::FindingId::OtherRing as isize,
        store::FindingId::LateCommit as isize,
        store::FindingId::UnsafeWrites as isize,
        store::FindingId::FewConnections as isize,
        store::FindingId::NoTable as isize,
        store::FindingId::NoSchema as isize,
        store::FindingId::TableRights as isize,
        store::FindingId::CannotMakeTable as isize,
        store::FindingId::Pooler as isize,
        store::FindingId::SeveralPrimaries as isize,
        store::FindingId::StatementLog as isize,
        store::FindingId::TableEngine as isize,
        store::FindingId::SlowCompare as isize,
        store::FindingId::OneCopy as isize,
        store::FindingId::LostCopies as isize,
        store::FindingId::LateSync as isize,
        store::FindingId::UnknownSync as isize,
        store::FindingId::NoBucket as isize,
        store::FindingId::NoUsers as isize,
        store::FindingId::SeveralClusters as isize,
        store::FindingId::DatabaseFull as isize,
        store::FindingId::Alarm as isize,
        store::FindingId::FaultyVersion as isize,
        store::FindingId::FewMembers as isize,
        store::FindingId::OneHostInUrl as isize,
        store::FindingId::NeverCompacted as isize,
    ]);
    match any::<store::FindingId>() {
        store::FindingId::Unreachable
        | store::FindingId::HeldUp
        | store::FindingId::Refused
        | store::FindingId::NotSetUp
        | store::FindingId::Unfit
        | store::FindingId::Untrusted
        | store::FindingId::SystemError
        | store::FindingId::UnreadConfig
        | store::FindingId::HiddenStore
        | store::FindingId::StateHome
        | store::FindingId::ClockOff
        | store::FindingId::ClockDiffers
        | store::FindingId::SlowAnswers
        | store::FindingId::UnreadableRecords
        | store::FindingId::OldVersion
        | store::FindingId::UntestedVersion
        | store::FindingId::NotEncrypted
        | store::FindingId::AlmostFull
        | store::FindingId::InMemory
        | store::FindingId::SilentNode
        | store::FindingId::Replica
        | store::FindingId::NoReplica
        | store::FindingId::UnconfirmedReplicas
        | store::FindingId::ReadOnly
        | store::FindingId::NoDirectory
        | store::FindingId::CannotMakeDirectory
        | store::FindingId::CannotWriteDirectory
        | store::FindingId::PrivateDirectory
        | store::FindingId::SharedByGroup
        | store::FindingId::ForeignOwner
        | store::FindingId::UnusableKeyFiles
        | store::FindingId::NoPassword
        | store::FindingId::NotTold
        | store::FindingId::Loading
        | store::FindingId::ClusterNode
        | store::FindingId::EvictsKeys
        | store::FindingId::EvictsFreeKeys
        | store::FindingId::UnboundScripts
        | store::FindingId::NotPersistent
        | store::FindingId::NoSync
        | store::FindingId::SyncEverySecond
        | store::FindingId::CannotWriteDisk
        | store::FindingId::LateFailover
        | store::FindingId::UnseenReplica
        | store::FindingId::ReplicaClock
        | store::FindingId::ReplicaRefuses
        | store::FindingId::SilentSentinel
        | store::FindingId::UnknownMaster
        | store::FindingId::SentinelNotTold
        | store::FindingId::SentinelsDisagree
        | store::FindingId::OneSentinelInUrl
        | store::FindingId::FewSentinels
        | store::FindingId::QuorumOfOne
        | store::FindingId::QuorumTooLarge
        | store::FindingId::FewMasters
        | store::FindingId::UnservedSlots
        | store::FindingId::ClusterDown
        | store::FindingId::FullCoverage
        | store::FindingId::ClocksApart
        | store::FindingId::SameServer
        | store::FindingId::NotInRing
        | store::FindingId::OtherRing
        | store::FindingId::LateCommit
        | store::FindingId::UnsafeWrites
        | store::FindingId::FewConnections
        | store::FindingId::NoTable
        | store::FindingId::NoSchema
        | store::FindingId::TableRights
        | store::FindingId::CannotMakeTable
        | store::FindingId::Pooler
        | store::FindingId::SeveralPrimaries
        | store::FindingId::StatementLog
        | store::FindingId::TableEngine
        | store::FindingId::SlowCompare
        | store::FindingId::OneCopy
        | store::FindingId::LostCopies
        | store::FindingId::LateSync
        | store::FindingId::UnknownSync
        | store::FindingId::NoBucket
        | store::FindingId::NoUsers
        | store::FindingId::SeveralClusters
        | store::FindingId::DatabaseFull
        | store::FindingId::Alarm
        | store::FindingId::FaultyVersion
        | store::FindingId::FewMembers
        | store::FindingId::OneHostInUrl
        | store::FindingId::NeverCompacted => {}
    }
    const _: &[store::FindingId] = <store::FindingId>::ALL;
    const fn text(this: store::FindingId) -> &'static str {
        <store::FindingId>::text(this)
    }
    implements!(store::FindingId: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn type_alias_store_inspected() {
    let _: *const store::Inspected = any::<*const (Result<Option<model::Record>, store::StoreError>)>();
}

fn struct_store_invalid_url() {
    implements!(store::InvalidUrl: Clone + Eq + PartialEq + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_key_history() {
    let _: store::KeyHistory = store::KeyHistory {
        key: any::<model::Key>(),
        fence: any::<model::Fence>(),
        fields: any::<Vec<String>>(),
        events: any::<Vec<String>>(),
    };
    let _ = |it: store::KeyHistory| (it.key, it.fence, it.fields, it.events);
    implements!(store::KeyHistory: Clone + Send + Sync + std::fmt::Debug);
}

fn struct_store_kubernetes_address() {
    let _: fn(&str, &std::path::Path) -> Result<store::KubernetesAddress, String> = <store::KubernetesAddress>::parse;
    let _: for<'this> fn(&'this store::KubernetesAddress) -> &'this str = <store::KubernetesAddress>::text;
    let _: fn(&store::KubernetesAddress) -> String = <store::KubernetesAddress>::identity;
    implements!(store::KubernetesAddress: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_kubernetes_backend() {
    let _: fn(&store::KubernetesAddress, std::time::Duration) -> store::KubernetesBackend =
        <store::KubernetesBackend>::new;
    implements!(store::KubernetesBackend: Send + Sync + std::fmt::Debug);
}

fn struct_store_listing() {
    let _: store::Listing = store::Listing { keys: any::<Vec<model::Key>>(), unseen: any::<Vec<store::StoreError>>() };
    let _ = |it: store::Listing| (it.keys, it.unseen);
    let _: fn(&mut store::Listing, store::StoreError) = <store::Listing>::miss;
    implements!(store::Listing: Clone + Default + Send + Sync + std::fmt::Debug);
}

fn struct_store_membership() {
    let _: store::Membership = store::Membership(any::<std::collections::BTreeMap<String, String>>());
    let _ = |it: store::Membership| (it.0,);
    let _: fn(&store::Membership) -> bool = <store::Membership>::is_blank;
    let _: for<'this> fn(&'this store::Membership) -> Option<&'this str> = <store::Membership>::open;
    let _: for<'this> fn(&'this store::Membership) -> Option<&'this str> = <store::Membership>::by;
    let _: fn(&store::Membership) -> bool = <store::Membership>::is_closed;
    let _: fn(&store::Membership) -> Option<store::NodeList> = <store::Membership>::left_for;
    let _: fn(&store::Membership) -> Option<store::NodeList> = <store::Membership>::list;
    let _: fn(&store::Membership) -> Vec<store::NodeList> = <store::Membership>::lists;
    let _: fn(&store::Membership, &str) -> bool = <store::Membership>::remembers;
    let _: fn(&store::Membership, model::Timestamp) -> Option<std::time::Duration> = <store::Membership>::silence;
    implements!(store::Membership: Clone + Default + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_store_mysql_address() {
    let _: for<'this> fn(&'this store::MysqlAddress) -> &'this str = <store::MysqlAddress>::text;
    let _: fn(&str, &std::path::Path) -> Result<store::MysqlAddress, String> = <store::MysqlAddress>::parse;
    implements!(store::MysqlAddress: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_mysql_backend() {
    let _: fn(&store::MysqlAddress, bool, std::time::Duration) -> store::MysqlBackend = <store::MysqlBackend>::new;
    let _: fn(&store::MysqlBackend, Option<model::Timestamp>) = <store::MysqlBackend>::set_clock;
    implements!(store::MysqlBackend: Send + Sync + std::fmt::Debug);
}

fn struct_store_nats_address() {
    let _: for<'this> fn(&'this store::NatsAddress) -> &'this str = <store::NatsAddress>::text;
    let _: fn(&str, &std::path::Path) -> Result<store::NatsAddress, String> = <store::NatsAddress>::parse;
    implements!(store::NatsAddress: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_nats_backend() {
    let _: fn(&store::NatsAddress, bool, std::time::Duration) -> store::NatsBackend = <store::NatsBackend>::new;
    let _: fn(&store::NatsBackend, Option<model::Timestamp>) = <store::NatsBackend>::set_clock;
    implements!(store::NatsBackend: Send + Sync + std::fmt::Debug);
}

fn trait_store_node() {
    struct Own<P>(P);
    impl<P> store::Node for Own<P>
    where
        Self: store::Store,
    {
        fn name(self: &Self) -> &str {
            any()
        }
        fn step(self: &Self, _: store::Step<'_>) -> Result<store::StepReply, store::StoreError> {
            any()
        }
        fn past(self: &Self, _: &[model::Key]) -> Result<Vec<store::KeyHistory>, store::StoreError> {
            any()
        }
        fn adopt(self: &Self, _: &str, _: &[store::KeyHistory]) -> Result<store::Outcome, store::StoreError> {
            any()
        }
    }
    fn name<'this, Any: store::Node>(this: &'this Any) -> &'this str {
        <Any as store::Node>::name(this)
    }
    fn step<Any: store::Node>(this: &Any, step: store::Step<'_>) -> Result<store::StepReply, store::StoreError> {
        <Any as store::Node>::step(this, step)
    }
    fn past<Any: store::Node>(this: &Any, keys: &[model::Key]) -> Result<Vec<store::KeyHistory>, store::StoreError> {
        <Any as store::Node>::past(this, keys)
    }
    fn adopt<Any: store::Node>(
        this: &Any,
        by: &str,
        past: &[store::KeyHistory],
    ) -> Result<store::Outcome, store::StoreError> {
        <Any as store::Node>::adopt(this, by, past)
    }
    fn retire<Any: store::Node>(this: &Any, keys: &[model::Key]) -> Result<(), store::StoreError> {
        <Any as store::Node>::retire(this, keys)
    }
    any::<&dyn store::Node>();
}

fn struct_store_node_list() {
    fn new<'a>(names: impl std::iter::IntoIterator<Item = &'a str>) -> store::NodeList {
        <store::NodeList>::new(names)
    }
    fn names<'this>(this: &'this store::NodeList) -> impl std::iter::Iterator<Item = &'this str> {
        <store::NodeList>::names(this)
    }
    let _: fn(&store::NodeList, &str) -> bool = <store::NodeList>::has;
    let _: fn(&store::NodeList) -> String = <store::NodeList>::stamp;
    implements!(store::NodeList: Clone + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_node_uptime() {
    let _: store::NodeUptime = store::NodeUptime {
        life: any::<String>(),
        origin: any::<store::Origin>(),
        age: any::<std::time::Duration>(),
        longest: any::<std::time::Duration>(),
    };
    let _ = |it: store::NodeUptime| (it.life, it.origin, it.age, it.longest);
    let _: fn(&store::NodeUptime) -> bool = <store::NodeUptime>::is_beyond_doubt;
    let _: fn(&store::NodeUptime, std::time::Duration) -> bool = <store::NodeUptime>::is_trusted;
    implements!(store::NodeUptime: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn trait_store_observer() {
    struct Own<P>(P);
    impl<P> store::Observer for Own<P>
    where
        Self: Send,
    {
        fn next(
            self: &mut Self,
            _: &[model::Record],
            _: Option<std::time::Duration>,
        ) -> Result<store::Changed, store::StoreError> {
            any()
        }
    }
    fn next<Any: store::Observer>(
        this: &mut Any,
        shown: &[model::Record],
        timeout: Option<std::time::Duration>,
    ) -> Result<store::Changed, store::StoreError> {
        <Any as store::Observer>::next(this, shown, timeout)
    }
    any::<&dyn store::Observer>();
}

fn enum_store_open_mode() {
    const _: () = assert_ascending(&[store::OpenMode::Lock as isize, store::OpenMode::Look as isize]);
    match any::<store::OpenMode>() {
        store::OpenMode::Lock | store::OpenMode::Look => {}
    }
    implements!(store::OpenMode: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_store_origin() {
    const _: () = assert_ascending(&[
        store::Origin::New as isize,
        store::Origin::Restarted as isize,
        store::Origin::Founder as isize,
    ]);
    match any::<store::Origin>() {
        store::Origin::New | store::Origin::Restarted | store::Origin::Founder => {}
    }
    implements!(store::Origin: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_store_outcome() {
    const _: () = assert_ascending(&[
        store::Outcome::Done as isize,
        store::Outcome::Busy as isize,
        store::Outcome::Taken as isize,
    ]);
    match any::<store::Outcome>() {
        store::Outcome::Done | store::Outcome::Busy | store::Outcome::Taken => {}
    }
    implements!(store::Outcome: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_store_postgres_address() {
    let _: for<'this> fn(&'this store::PostgresAddress) -> &'this str = <store::PostgresAddress>::text;
    let _: fn(&str, &std::path::Path) -> Result<store::PostgresAddress, String> = <store::PostgresAddress>::parse;
    implements!(store::PostgresAddress: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_postgres_backend() {
    let _: fn(&store::PostgresAddress, bool, std::time::Duration) -> store::PostgresBackend =
        <store::PostgresBackend>::new;
    let _: fn(&store::PostgresBackend, Option<model::Timestamp>) = <store::PostgresBackend>::set_clock;
    implements!(store::PostgresBackend: Send + Sync + std::fmt::Debug);
}

fn struct_store_quorum() {
    fn new(
        nodes: impl std::iter::IntoIterator<Item = std::sync::Arc<dyn store::Voter>>,
        identity: String,
        name: String,
        timeout: std::time::Duration,
    ) -> store::Quorum {
        <store::Quorum>::new(nodes, identity, name, timeout)
    }
    implements!(store::Quorum: Send + Sync + std::fmt::Debug + store::Store);
}

fn type_alias_store_read_url() {
    let _: *const store::ReadUrl = any::<*const (Box<dyn Fn() -> Option<store::StoreUrl> + Send + Sync>)>();
}

fn trait_store_record_backend() {
    struct Own<P>(P);
    impl<P> store::RecordBackend for Own<P>
    where
        Self: Send + Sync,
    {
        fn identity(self: &Self) -> &str {
            any()
        }
        fn describe(self: &Self) -> String {
            any()
        }
        fn capabilities(self: &Self) -> store::Capabilities {
            any()
        }
        fn transact<T>(
            self: &Self,
            _: &model::Key,
            _: Option<model::LevelId>,
            _: Option<std::time::Duration>,
            _: impl FnMut(&mut model::Record, &dyn model::Clock) -> T,
        ) -> Result<T, store::StoreError> {
            any()
        }
        fn read(self: &Self, _: &model::Key) -> Result<Option<model::Record>, store::StoreError> {
            any()
        }
        fn ask_clock(self: &Self) -> Result<model::Timestamp, store::StoreError> {
            any()
        }
        fn examine(self: &Self, _: std::time::Duration) -> Result<store::Diagnosis, store::StoreError> {
            any()
        }
        fn keys(self: &Self, _: store::Scope) -> Result<Vec<model::Key>, store::StoreError> {
            any()
        }
        fn observe(self: &Self, _: Option<&model::Key>) -> Result<Box<dyn store::Observer>, store::StoreError> {
            any()
        }
        fn await_change(
            self: &Self,
            _: &model::Key,
            _: &store::WaitFor,
            _: Option<std::time::Duration>,
        ) -> Result<(), store::StoreError> {
            any()
        }
    }
    fn identity<'this, Any: store::RecordBackend>(this: &'this Any) -> &'this str {
        <Any as store::RecordBackend>::identity(this)
    }
    fn describe<Any: store::RecordBackend>(this: &Any) -> String {
        <Any as store::RecordBackend>::describe(this)
    }
    fn use_credentials<Any: store::RecordBackend>(this: &Any, url: &store::StoreUrl) {
        <Any as store::RecordBackend>::use_credentials(this, url)
    }
    fn capabilities<Any: store::RecordBackend>(this: &Any) -> store::Capabilities {
        <Any as store::RecordBackend>::capabilities(this)
    }
    fn transact<Any: store::RecordBackend, T>(
        this: &Any,
        key: &model::Key,
        me: Option<model::LevelId>,
        within: Option<std::time::Duration>,
        change: impl FnMut(&mut model::Record, &dyn model::Clock) -> T,
    ) -> Result<T, store::StoreError> {
        <Any as store::RecordBackend>::transact::<T>(this, key, me, within, change)
    }
    fn transact_for_new_lease<Any: store::RecordBackend, T>(
        this: &Any,
        key: &model::Key,
        me: model::LevelId,
        within: std::time::Duration,
        change: impl FnMut(&mut model::Record, &dyn model::Clock) -> T,
    ) -> Result<T, store::StoreError> {
        <Any as store::RecordBackend>::transact_for_new_lease::<T>(this, key, me, within, change)
    }
    fn read<Any: store::RecordBackend>(
        this: &Any,
        key: &model::Key,
    ) -> Result<Option<model::Record>, store::StoreError> {
        <Any as store::RecordBackend>::read(this, key)
    }
    fn read_head<Any: store::RecordBackend>(
        this: &Any,
        key: &model::Key,
    ) -> Result<Option<model::Record>, store::StoreError> {
        <Any as store::RecordBackend>::read_head(this, key)
    }
    fn read_all<Any: store::RecordBackend>(
        this: &Any,
        keys: &[model::Key],
    ) -> Result<Vec<store::Inspected>, store::StoreError> {
        <Any as store::RecordBackend>::read_all(this, keys)
    }
    fn now<Any: store::RecordBackend>(this: &Any) -> model::Timestamp {
        <Any as store::RecordBackend>::now(this)
    }
    fn refusal_interval<Any: store::RecordBackend>(this: &Any) -> std::time::Duration {
        <Any as store::RecordBackend>::refusal_interval(this)
    }
    fn ask_clock<Any: store::RecordBackend>(this: &Any) -> Result<model::Timestamp, store::StoreError> {
        <Any as store::RecordBackend>::ask_clock(this)
    }
    fn clock_grain<Any: store::RecordBackend>(this: &Any) -> std::time::Duration {
        <Any as store::RecordBackend>::clock_grain(this)
    }
    fn examine<Any: store::RecordBackend>(
        this: &Any,
        silence: std::time::Duration,
    ) -> Result<store::Diagnosis, store::StoreError> {
        <Any as store::RecordBackend>::examine(this, silence)
    }
    fn set_up<Any: store::RecordBackend>(this: &Any) -> Result<store::SetupOutcome, store::StoreError> {
        <Any as store::RecordBackend>::set_up(this)
    }
    fn set_up_script<Any: store::RecordBackend>(this: &Any) -> Option<String> {
        <Any as store::RecordBackend>::set_up_script(this)
    }
    fn keys<Any: store::RecordBackend>(this: &Any, scope: store::Scope) -> Result<Vec<model::Key>, store::StoreError> {
        <Any as store::RecordBackend>::keys(this, scope)
    }
    fn observe<Any: store::RecordBackend>(
        this: &Any,
        key: Option<&model::Key>,
    ) -> Result<Box<dyn store::Observer>, store::StoreError> {
        <Any as store::RecordBackend>::observe(this, key)
    }
    fn await_change<Any: store::RecordBackend>(
        this: &Any,
        key: &model::Key,
        watch: &store::WaitFor,
        timeout: Option<std::time::Duration>,
    ) -> Result<(), store::StoreError> {
        <Any as store::RecordBackend>::await_change(this, key, watch, timeout)
    }
    fn close<Any: store::RecordBackend>(this: &Any) {
        <Any as store::RecordBackend>::close(this)
    }
    fn sign_of_life<Any: store::RecordBackend>(
        this: &Any,
        level: model::LevelId,
    ) -> Result<Option<std::os::fd::OwnedFd>, store::StoreError> {
        <Any as store::RecordBackend>::sign_of_life(this, level)
    }
    fn prepare_release<Any: store::RecordBackend>(this: &Any, level: model::LevelId) {
        <Any as store::RecordBackend>::prepare_release(this, level)
    }
}

fn struct_store_record_store<R>() {
    const fn new<R: store::RecordBackend>(backend: R) -> store::RecordStore<R> {
        <store::RecordStore<R>>::new(backend)
    }
    fn pass<R: store::RecordBackend>(
        this: &store::RecordStore<R>,
        key: &model::Key,
        level: model::LevelId,
        fence: model::Fence,
    ) -> Result<model::FenceCheck, store::StoreError> {
        <store::RecordStore<R>>::pass(this, key, level, fence)
    }
    const fn backend<'this, R: store::RecordBackend>(this: &'this store::RecordStore<R>) -> &'this R {
        <store::RecordStore<R>>::backend(this)
    }
    const fn register<'this, R: store::RecordBackend>(this: &'this store::RecordStore<R>) -> &'this R {
        <store::RecordStore<R>>::register(this)
    }
    {
        fn traits<R>()
        where
            R: Send,
        {
            fn check<'de, R, Type: Send>() {}
            check::<R, store::RecordStore<R>>;
        }
    }
    {
        fn traits<R>()
        where
            R: Sync,
        {
            fn check<'de, R, Type: Sync>() {}
            check::<R, store::RecordStore<R>>;
        }
    }
    {
        fn traits<R: std::fmt::Debug>() {
            fn check<'de, R: std::fmt::Debug, Type: std::fmt::Debug>() {}
            check::<R, store::RecordStore<R>>;
        }
    }
    {
        fn traits<R: store::RecordBackend>() {
            fn check<'de, R: store::RecordBackend, Type: store::Store>() {}
            check::<R, store::RecordStore<R>>;
        }
    }
}

fn struct_store_redis_store() {
    let _: fn(&store::Address, Option<&store::NodeList>, std::time::Duration) -> store::RedisStore =
        <store::RedisStore>::node;
    let _: fn(&store::Address, std::time::Duration) -> store::RedisStore = <store::RedisStore>::new;
    let _: fn(&store::Address, &str, std::time::Duration) -> store::RedisStore = <store::RedisStore>::voter;
    let _: fn(&store::RedisStore, Option<model::Timestamp>) = <store::RedisStore>::set_clock;
    implements!(store::RedisStore: Send + Sync + std::fmt::Debug + store::Node + store::Store + store::Voter);
}

fn struct_store_refreshing_store() {
    let _: fn(std::sync::Arc<dyn store::Store>, store::ReadUrl) -> store::RefreshingStore =
        <store::RefreshingStore>::new;
    implements!(store::RefreshingStore: Send + Sync + store::Store);
}

fn struct_store_ring() {
    let _: fn(
        String,
        String,
        Vec<std::sync::Arc<dyn store::Node>>,
        Box<store::Connect>,
        std::time::Duration,
    ) -> store::Ring = <store::Ring>::new;
    implements!(store::Ring: Send + Sync + std::fmt::Debug + store::Store);
}

fn struct_store_s3_address() {
    let _: fn(&str, &std::path::Path) -> Result<store::S3Address, String> = <store::S3Address>::parse;
    let _: fn(&store::S3Address) -> String = <store::S3Address>::identity;
    let _: for<'this> fn(&'this store::S3Address) -> &'this str = <store::S3Address>::text;
    implements!(store::S3Address: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_s3_backend() {
    let _: fn(&store::S3Address, std::time::Duration) -> store::S3Backend = <store::S3Backend>::new;
    implements!(store::S3Backend: Send + Sync);
}

fn enum_store_scope() {
    const _: () = assert_ascending(&[store::Scope::All as isize, store::Scope::Live as isize]);
    match any::<store::Scope>() {
        store::Scope::All | store::Scope::Live => {}
    }
    implements!(store::Scope: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn struct_store_server_list() {
    let _: fn(&str, &std::path::Path) -> Result<store::ServerList, String> = <store::ServerList>::parse;
    let _: for<'this> fn(&'this store::ServerList) -> &'this str = <store::ServerList>::text;
    let _: for<'this> fn(&'this store::ServerList) -> &'this [store::Address] = <store::ServerList>::addresses;
    let _: fn(&store::ServerList, &str) -> Option<store::Address> = <store::ServerList>::other;
    let _: fn(&store::ServerList) -> bool = <store::ServerList>::waits_for_replicas;
    let _: fn(&store::ServerList) -> String = <store::ServerList>::identity;
    implements!(store::ServerList: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn enum_store_setup_outcome() {
    let _: store::SetupOutcome = store::SetupOutcome::Held(any::<Vec<model::Key>>());
    match any::<store::SetupOutcome>() {
        store::SetupOutcome::NotNeeded | store::SetupOutcome::Ready | store::SetupOutcome::Held(..) => {}
    }
    implements!(store::SetupOutcome: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn enum_store_severity() {
    const _: () = assert_ascending(&[
        store::Severity::Error as isize,
        store::Severity::Warning as isize,
        store::Severity::Note as isize,
    ]);
    match any::<store::Severity>() {
        store::Severity::Error | store::Severity::Warning | store::Severity::Note => {}
    }
    implements!(store::Severity: Clone + Copy + Eq + Ord + PartialEq + PartialOrd + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn enum_store_step<'a>() {
    let _: store::Step<'a> =
        store::Step::Close(any::<&'a str>(), any::<&'a store::NodeList>(), any::<std::time::Duration>());
    let _: store::Step<'a> = store::Step::Keep(any::<&'a str>());
    let _: store::Step<'a> = store::Step::Open(any::<&'a str>());
    let _: store::Step<'a> = store::Step::Leave(any::<&'a str>());
    let _: store::Step<'a> = store::Step::Undo(any::<&'a str>());
    match any::<store::Step<'a>>() {
        store::Step::Look
        | store::Step::Close(..)
        | store::Step::Keep(..)
        | store::Step::Open(..)
        | store::Step::Leave(..)
        | store::Step::Undo(..) => {}
    }
    implements!(store::Step<'static >: Clone + Copy + Send + Sync + std::fmt::Debug);
}

fn struct_store_step_reply() {
    let _: store::StepReply = store::StepReply {
        outcome: any::<store::Outcome>(),
        now: any::<model::Timestamp>(),
        roll: any::<store::Membership>(),
    };
    let _ = |it: store::StepReply| (it.outcome, it.now, it.roll);
    implements!(store::StepReply: Clone + Send + Sync + std::fmt::Debug);
}

fn trait_store_store() {
    struct Own<P>(P);
    impl<P> store::Store for Own<P>
    where
        Self: Send + Sync,
    {
        fn identity(self: &Self) -> &str {
            any()
        }
        fn describe(self: &Self) -> String {
            any()
        }
        fn capabilities(self: &Self) -> store::Capabilities {
            any()
        }
        fn acquire(
            self: &Self,
            _: &model::Key,
            _: &model::AcquireRequest,
            _: std::time::Duration,
        ) -> Result<model::AcquireResult, store::StoreError> {
            any()
        }
        fn renew(
            self: &Self,
            _: &model::Key,
            _: model::LevelId,
            _: std::time::Duration,
            _: std::time::Duration,
        ) -> Result<model::Renewed, store::StoreError> {
            any()
        }
        fn release(
            self: &Self,
            _: &model::Key,
            _: model::LevelId,
            _: Option<model::CommandExit>,
            _: std::time::Duration,
        ) -> Result<model::Released, store::StoreError> {
            any()
        }
        fn revoke(
            self: &Self,
            _: &model::Key,
            _: &[model::LeaseId],
            _: bool,
            _: &model::OwnerInfo,
        ) -> Result<model::Unlocked, store::StoreError> {
            any()
        }
        fn pause(
            self: &Self,
            _: &model::Key,
            _: &model::Pause,
            _: Option<model::LevelId>,
        ) -> Result<(), store::StoreError> {
            any()
        }
        fn note_refusal(
            self: &Self,
            _: &model::Key,
            _: &model::RefusedRun,
            _: std::time::Duration,
        ) -> Result<(), store::StoreError> {
            any()
        }
        fn inspect(self: &Self, _: &model::Key) -> Result<Option<model::Record>, store::StoreError> {
            any()
        }
        fn now(self: &Self) -> model::Timestamp {
            any()
        }
        fn ask_clock(self: &Self) -> Result<model::Timestamp, store::StoreError> {
            any()
        }
        fn examine(self: &Self, _: std::time::Duration) -> Result<store::Diagnosis, store::StoreError> {
            any()
        }
        fn list(self: &Self, _: store::Scope) -> Result<store::Listing, store::StoreError> {
            any()
        }
        fn observe(self: &Self, _: Option<&model::Key>) -> Result<Box<dyn store::Observer>, store::StoreError> {
            any()
        }
        fn await_change(
            self: &Self,
            _: &model::Key,
            _: &store::WaitFor,
            _: Option<std::time::Duration>,
        ) -> Result<(), store::StoreError> {
            any()
        }
    }
    fn identity<'this, Any: store::Store>(this: &'this Any) -> &'this str {
        <Any as store::Store>::identity(this)
    }
    fn describe<Any: store::Store>(this: &Any) -> String {
        <Any as store::Store>::describe(this)
    }
    fn use_credentials<Any: store::Store>(this: &Any, url: &store::StoreUrl) {
        <Any as store::Store>::use_credentials(this, url)
    }
    fn capabilities<Any: store::Store>(this: &Any) -> store::Capabilities {
        <Any as store::Store>::capabilities(this)
    }
    fn acquire<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        request: &model::AcquireRequest,
        within: std::time::Duration,
    ) -> Result<model::AcquireResult, store::StoreError> {
        <Any as store::Store>::acquire(this, key, request, within)
    }
    fn renew<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        level: model::LevelId,
        ttl: std::time::Duration,
        within: std::time::Duration,
    ) -> Result<model::Renewed, store::StoreError> {
        <Any as store::Store>::renew(this, key, level, ttl, within)
    }
    fn release<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        level: model::LevelId,
        ending: Option<model::CommandExit>,
        within: std::time::Duration,
    ) -> Result<model::Released, store::StoreError> {
        <Any as store::Store>::release(this, key, level, ending, within)
    }
    fn revoke<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        leases: &[model::LeaseId],
        force: bool,
        by: &model::OwnerInfo,
    ) -> Result<model::Unlocked, store::StoreError> {
        <Any as store::Store>::revoke(this, key, leases, force, by)
    }
    fn remove_waiter<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        waiter: model::LeaseId,
        by: &model::OwnerInfo,
    ) -> Result<bool, store::StoreError> {
        <Any as store::Store>::remove_waiter(this, key, waiter, by)
    }
    fn pause<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        pause: &model::Pause,
        instead_of: Option<model::LevelId>,
    ) -> Result<(), store::StoreError> {
        <Any as store::Store>::pause(this, key, pause, instead_of)
    }
    fn note_refusal<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        run: &model::RefusedRun,
        within: std::time::Duration,
    ) -> Result<(), store::StoreError> {
        <Any as store::Store>::note_refusal(this, key, run, within)
    }
    fn set_schedule<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        schedule: &model::Schedule,
    ) -> Result<(), store::StoreError> {
        <Any as store::Store>::set_schedule(this, key, schedule)
    }
    fn forget<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        state: model::Forgotten,
    ) -> Result<bool, store::StoreError> {
        <Any as store::Store>::forget(this, key, state)
    }
    fn inspect<Any: store::Store>(this: &Any, key: &model::Key) -> Result<Option<model::Record>, store::StoreError> {
        <Any as store::Store>::inspect(this, key)
    }
    fn inspect_head<Any: store::Store>(
        this: &Any,
        key: &model::Key,
    ) -> Result<Option<model::Record>, store::StoreError> {
        <Any as store::Store>::inspect_head(this, key)
    }
    fn inspect_pauses<Any: store::Store>(
        this: &Any,
        key: &model::Key,
    ) -> Result<Option<model::Record>, store::StoreError> {
        <Any as store::Store>::inspect_pauses(this, key)
    }
    fn inspect_all_pauses<Any: store::Store>(this: &Any) -> Result<Vec<model::Record>, store::StoreError> {
        <Any as store::Store>::inspect_all_pauses(this)
    }
    fn now<Any: store::Store>(this: &Any) -> model::Timestamp {
        <Any as store::Store>::now(this)
    }
    fn inspect_all<Any: store::Store>(
        this: &Any,
        keys: &[model::Key],
    ) -> Result<Vec<store::Inspected>, store::StoreError> {
        <Any as store::Store>::inspect_all(this, keys)
    }
    fn ask_clock<Any: store::Store>(this: &Any) -> Result<model::Timestamp, store::StoreError> {
        <Any as store::Store>::ask_clock(this)
    }
    fn clock_grain<Any: store::Store>(this: &Any) -> std::time::Duration {
        <Any as store::Store>::clock_grain(this)
    }
    fn examine<Any: store::Store>(
        this: &Any,
        silence: std::time::Duration,
    ) -> Result<store::Diagnosis, store::StoreError> {
        <Any as store::Store>::examine(this, silence)
    }
    fn set_up<Any: store::Store>(
        this: &Any,
        keep_waiting: &dyn Fn() -> bool,
    ) -> Result<store::SetupOutcome, store::StoreError> {
        <Any as store::Store>::set_up(this, keep_waiting)
    }
    fn set_up_script<Any: store::Store>(this: &Any) -> Option<String> {
        <Any as store::Store>::set_up_script(this)
    }
    fn list<Any: store::Store>(this: &Any, scope: store::Scope) -> Result<store::Listing, store::StoreError> {
        <Any as store::Store>::list(this, scope)
    }
    fn observe<Any: store::Store>(
        this: &Any,
        key: Option<&model::Key>,
    ) -> Result<Box<dyn store::Observer>, store::StoreError> {
        <Any as store::Store>::observe(this, key)
    }
    fn await_change<Any: store::Store>(
        this: &Any,
        key: &model::Key,
        watch: &store::WaitFor,
        timeout: Option<std::time::Duration>,
    ) -> Result<(), store::StoreError> {
        <Any as store::Store>::await_change(this, key, watch, timeout)
    }
    fn close<Any: store::Store>(this: &Any) {
        <Any as store::Store>::close(this)
    }
    fn sign_of_life<Any: store::Store>(
        this: &Any,
        level: model::LevelId,
    ) -> Result<Option<std::os::fd::OwnedFd>, store::StoreError> {
        <Any as store::Store>::sign_of_life(this, level)
    }
    any::<&dyn store::Store>();
}

fn struct_store_store_error() {
    let _: store::StoreError = store::StoreError {
        trouble: any::<store::ErrorKind>(),
        maybe_done: any::<bool>(),
        refused: any::<bool>(),
        words: any::<String>(),
    };
    let _ = |it: store::StoreError| (it.trouble, it.maybe_done, it.refused, it.words);
    fn new(kind: store::ErrorKind, message: impl std::fmt::Display) -> store::StoreError {
        <store::StoreError>::new(kind, message)
    }
    const fn kind(this: &store::StoreError) -> store::ErrorKind {
        <store::StoreError>::kind(this)
    }
    let _: for<'this> fn(&'this store::StoreError) -> &'this str = <store::StoreError>::message;
    const fn is_temporary(this: &store::StoreError) -> bool {
        <store::StoreError>::is_temporary(this)
    }
    let _: fn(store::StoreError) -> store::StoreError = <store::StoreError>::before_anything;
    implements!(store::StoreError: Clone + Send + Sync + std::error::Error + std::fmt::Debug + std::fmt::Display);
    implements!(exit::ExitError: std::convert::From<store::StoreError>);
    implements!(store::Finding: std::convert::From<&'static store::StoreError>);
}

fn enum_store_store_url() {
    let _: store::StoreUrl = store::StoreUrl::File(any::<std::path::PathBuf>());
    let _: store::StoreUrl = store::StoreUrl::Redis(any::<Box<store::Address>>());
    let _: store::StoreUrl = store::StoreUrl::Ring(any::<Box<store::ServerList>>());
    let _: store::StoreUrl = store::StoreUrl::Quorum(any::<Box<store::ServerList>>());
    let _: store::StoreUrl = store::StoreUrl::Postgres(any::<Box<store::PostgresAddress>>());
    let _: store::StoreUrl = store::StoreUrl::Mysql(any::<Box<store::MysqlAddress>>());
    let _: store::StoreUrl = store::StoreUrl::Nats(any::<Box<store::NatsAddress>>());
    let _: store::StoreUrl = store::StoreUrl::S3(any::<Box<store::S3Address>>());
    let _: store::StoreUrl = store::StoreUrl::Etcd(any::<Box<store::EtcdAddress>>());
    let _: store::StoreUrl = store::StoreUrl::Kubernetes(any::<Box<store::KubernetesAddress>>());
    match any::<store::StoreUrl>() {
        store::StoreUrl::File(..)
        | store::StoreUrl::Redis(..)
        | store::StoreUrl::Ring(..)
        | store::StoreUrl::Quorum(..)
        | store::StoreUrl::Postgres(..)
        | store::StoreUrl::Mysql(..)
        | store::StoreUrl::Nats(..)
        | store::StoreUrl::S3(..)
        | store::StoreUrl::Etcd(..)
        | store::StoreUrl::Kubernetes(..) => {}
    }
    let _: fn(&str, &std::path::Path) -> Result<store::StoreUrl, store::InvalidUrl> = <store::StoreUrl>::parse;
    let _: for<'this> fn(&'this store::StoreUrl) -> Option<&'this std::path::Path> = <store::StoreUrl>::directory;
    let _: fn(&str) -> bool = <store::StoreUrl>::is_store;
    let _: fn(&str) -> bool = <store::StoreUrl>::holds_password;
    let _: fn(&store::StoreUrl) -> String = <store::StoreUrl>::identity;
    let _: fn(&store::StoreUrl) -> std::ffi::OsString = <store::StoreUrl>::text;
    implements!(store::StoreUrl: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug + std::fmt::Display);
}

fn struct_store_vote() {
    let _: store::Vote = store::Vote { answer: any::<model::AcquireResult>(), tenure: any::<store::NodeUptime>() };
    let _ = |it: store::Vote| (it.answer, it.tenure);
    implements!(store::Vote: Clone + Send + Sync + std::fmt::Debug);
}

fn trait_store_voter() {
    struct Own<P>(P);
    impl<P> store::Voter for Own<P>
    where
        Self: store::Store,
    {
        fn vote(
            self: &Self,
            _: &model::Key,
            _: &model::AcquireRequest,
            _: std::time::Duration,
        ) -> Result<Option<store::Vote>, store::StoreError> {
            any()
        }
        fn found(self: &Self, _: &str, _: std::time::Duration) -> Result<(), store::StoreError> {
            any()
        }
        fn withdraw(
            self: &Self,
            _: &model::Key,
            _: model::LevelId,
            _: std::time::Duration,
        ) -> Result<model::Released, store::StoreError> {
            any()
        }
        fn await_word(
            self: &Self,
            _: &model::Key,
            _: &store::WaitFor,
            _: Option<std::time::Duration>,
        ) -> Result<bool, store::StoreError> {
            any()
        }
        fn hurry(self: &Self, _: bool) {
            any()
        }
    }
    fn vote<Any: store::Voter>(
        this: &Any,
        key: &model::Key,
        ask: &model::AcquireRequest,
        within: std::time::Duration,
    ) -> Result<Option<store::Vote>, store::StoreError> {
        <Any as store::Voter>::vote(this, key, ask, within)
    }
    fn found<Any: store::Voter>(this: &Any, life: &str, within: std::time::Duration) -> Result<(), store::StoreError> {
        <Any as store::Voter>::found(this, life, within)
    }
    fn withdraw<Any: store::Voter>(
        this: &Any,
        key: &model::Key,
        level: model::LevelId,
        within: std::time::Duration,
    ) -> Result<model::Released, store::StoreError> {
        <Any as store::Voter>::withdraw(this, key, level, within)
    }
    fn await_word<Any: store::Voter>(
        this: &Any,
        key: &model::Key,
        watch: &store::WaitFor,
        timeout: Option<std::time::Duration>,
    ) -> Result<bool, store::StoreError> {
        <Any as store::Voter>::await_word(this, key, watch, timeout)
    }
    fn hurry<Any: store::Voter>(this: &Any, on: bool) {
        <Any as store::Voter>::hurry(this, on)
    }
    any::<&dyn store::Voter>();
}

fn enum_store_wait_for() {
    let _: store::WaitFor = store::WaitFor::Turn(any::<model::LevelId>());
    let _: store::WaitFor = store::WaitFor::Hold(any::<model::LevelId>());
    let _: store::WaitFor = store::WaitFor::Ends(any::<Vec<model::LeaseId>>());
    match any::<store::WaitFor>() {
        store::WaitFor::Turn(..) | store::WaitFor::Hold(..) | store::WaitFor::Ends(..) => {}
    }
    implements!(store::WaitFor: Clone + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn function_store_open() {
    let _: fn(
        &store::StoreUrl,
        store::OpenMode,
        std::time::Duration,
    ) -> Result<std::sync::Arc<dyn store::Store>, store::StoreError> = store::open;
}

fn function_store_open_guards() {
    let _: fn(&std::path::Path) -> Result<std::sync::Arc<store::RecordStore<store::FileBackend>>, store::StoreError> =
        store::open_guards;
}

fn struct_sys_signal_state() {
    let _: fn() -> Result<sys::SignalState, nix::errno::Errno> = <sys::SignalState>::note;
    let _: fn(sys::SignalState, &mut std::process::Command) = <sys::SignalState>::hand_to;
    implements!(sys::SignalState: Clone + Copy + Send + Sync + std::fmt::Debug);
}

fn enum_sys_wait_status() {
    let _: sys::WaitStatus = sys::WaitStatus::Ended(any::<event::Status>());
    let _: sys::WaitStatus = sys::WaitStatus::Stopped(any::<i32>());
    match any::<sys::WaitStatus>() {
        sys::WaitStatus::Ended(..) | sys::WaitStatus::Stopped(..) | sys::WaitStatus::Continued => {}
    }
    implements!(sys::WaitStatus: Clone + Copy + Eq + PartialEq + Send + Sync + std::fmt::Debug);
}

fn function_sys_adopt() {
    let _: fn(std::os::fd::RawFd) -> std::os::fd::OwnedFd = sys::adopt;
}

fn function_sys_die_of() {
    let _: fn(std::ffi::c_int) = sys::die_of;
}

fn function_sys_fork() {
    let _: fn() -> Result<nix::unistd::ForkResult, nix::errno::Errno> = sys::fork;
}

fn function_sys_from_other_group() {
    fn from_other_group(send: impl Fn()) {
        sys::from_other_group(send)
    }
}

fn function_sys_has_stdout() {
    let _: fn() -> bool = sys::has_stdout;
}

fn function_sys_hide_in_arguments() {
    let _: fn(&[u8]) = sys::hide_in_arguments;
}

fn function_sys_ignore() {
    let _: fn(std::ffi::c_int) = sys::ignore;
}

fn function_sys_is_ignored() {
    let _: fn(nix::sys::signal::Signal) -> bool = sys::is_ignored;
}

fn function_sys_kill() {
    let _: fn(nix::unistd::Pid, std::ffi::c_int) -> Result<(), nix::errno::Errno> = sys::kill;
}

fn function_sys_replace_arguments() {
    let _: fn(&[u8]) = sys::replace_arguments;
}

fn function_sys_restore_default() {
    let _: fn(std::ffi::c_int) = sys::restore_default;
}

fn function_sys_start() {
    let _: unsafe fn(std::ffi::c_int, *mut *mut std::ffi::c_char) -> Vec<std::ffi::OsString> = sys::start;
}

fn function_sys_stop() {
    let _: fn() = sys::stop;
}

fn function_sys_utc_offset() {
    let _: fn(i64) -> i64 = sys::utc_offset;
}

fn function_sys_wait() {
    let _: fn(
        Option<nix::unistd::Pid>,
        nix::sys::wait::WaitPidFlag,
    ) -> Result<Option<(nix::unistd::Pid, sys::WaitStatus)>, nix::errno::Errno> = sys::wait;
}

fn function_sys_words() {
    let _: fn(&std::io::Error) -> String = sys::words;
}

fn struct_user_file_contents() {
    let _: for<'this> fn(&'this user_file::Contents) -> &'this [u8] = <user_file::Contents>::bytes;
    let _: for<'this> fn(&'this user_file::Contents) -> &'this std::fs::Metadata = <user_file::Contents>::metadata;
    let _: fn(&user_file::Contents) -> Result<String, &'static str> = <user_file::Contents>::text;
    implements!(user_file::Contents: Send + Sync + std::fmt::Debug);
}

fn function_user_file_read() {
    let _: fn(&std::path::Path, usize) -> std::io::Result<user_file::Contents> = user_file::read;
}
