//! Places besides a shell in which jobs run: under sudo, ssh and cron, and in daemons that outlive their run.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::stores::file::users::{ALICE, is_root, may_unshare};
use crate::support::address::{PORT, new_host};
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, command, finish, has, wait_for};

#[test(quick(file, redis), ci(file, redis), all(each_kind))]
fn a_daemon_gets_the_key_once_the_run_that_started_it_is_over(store: &Store) {
    let daemon =
        format!("until [ -e go ]; do sleep 0.02; done; exec '{DLOCK}' run -w 20 k -- sh -c 'echo $DLOCK_HELD >got'");
    let script = format!("({daemon}) >/dev/null 2>&1 & echo $DLOCK_HELD");
    let run = finish(store.dlock(&["run", "k", "--", "sh", "-c", &script]).current_dir(store.dir.path()));
    assert!(run.status.success(), "{run:#?}");
    fs::write(store.path("go"), "").expect("a file");
    let got = || fs::read_to_string(store.path("got")).unwrap_or_default();
    wait_for("the daemon to get the key", || got().ends_with('\n'));
    let (before, now) = (run.stdout, got());
    assert!(before != now && now.matches(",k,").count() == 1, "{before:?} is over, so only one is in {now:?}");
}

#[test(quick, ci)]
fn the_run_around_is_recognised_without_a_boot_id_and_with_a_shifted_clock() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    let hidden = r#"unshare -m sh -c 'mount -t proc -o subset=pid proc /proc && exec "$@"' -"#;
    for (outer, inner) in [(hidden, ""), ("", hidden), ("", "unshare --time --boottime 3600 --fork")] {
        let script = format!("{outer} '{DLOCK}' run k -- {inner} env -u DLOCK_HELD '{DLOCK}' run k -w 20 -- true");
        let done = finish(command("sh").args(["-c", &script]).env("DLOCK_STORE", store.url()));
        done.says(75, &["that run waits for this command"]);
    }
}

#[test(quick(file, redis), ci(file, redis), all(each_kind))]
fn a_run_that_waits_for_its_own_command_is_recognised_without_variables(store: &Store) {
    let nested = ["-S", store.url(), "run", "k", "--", "echo", "in"];
    let run = |options: &[&str]| {
        let args = [&["run", "k", "--", "env", "-i", DLOCK.path()][..], options, &nested].concat();
        finish(&mut store.dlock(&args))
    };
    run(&[]).says(75, &["'k' is held by", "that run waits for this command", "DLOCK_HELD"]);
    // A daemon can outlive the run.
    let job = format!("env -i '{DLOCK}' -S '{}' run k -- sh -c 'echo in >got' >said 2>&1", store.url());
    let script = format!("{job} & until [ -s said ]; do sleep 0.02; done");
    finish(store.dlock(&["run", "k", "--", "sh", "-c", &script]).current_dir(store.dir.path())).is(0, "", "");
    wait_for("the job to get the key", || fs::read_to_string(store.path("got")).is_ok_and(|got| got == "in\n"));
    let said = fs::read_to_string(store.path("said")).expect("it said something");
    assert!(said.starts_with("dlock: 'k' is held by the dlock run that started this job"), "{said}");
}

#[test(quick, ci)]
fn dlock_works_where_proc_shows_only_processes() {
    if !may_unshare() {
        return;
    }
    let store = Store::new();
    // As in a unit of systemd with `ProcSubset=pid`.
    let script =
        "mount --make-rprivate / && mount -t proc -o subset=pid proc /proc && [ ! -e /proc/sys ] && exec \"$@\"";
    let run = |args: &[&str]| {
        let mut unshared = command("unshare");
        unshared.args(["-m", "sh", "-c", script, "sh", DLOCK.path()]).args(args).env("DLOCK_STORE", store.url());
        finish(&mut unshared)
    };
    run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    run(&["run", "k", "--", DLOCK.path(), "run", "k", "--", "echo", "twice"]).is(0, "twice\n", "");
    let holder = store.hold("k");
    run(&["run", "-n", "k", "--", "true"]).says(75, &["is held by"]);
    holder.finish().is(0, "", "");
    let lease = run(&["acquire", "k", "--ttl", "1m"]).stdout;
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["is held by"]);
    assert!(run(&["check", "k", lease.trim()]).status.success());
    store.run(&["release", "k", lease.trim()]).is(0, "", "");
}

/// Returns a dlock command of a user who may use sudo without a password. Other processes do not see this user.
///
/// It has process ids of its own, which begin at 5000.
fn sudoer(store: &Store, args: &[&str]) -> Command {
    let accounts = fs::read_to_string("/etc/passwd").expect("there are accounts");
    fs::write(store.path("passwd"), format!("{accounts}sudoer:*:{ALICE}:{ALICE}::/:/bin/sh\n")).expect("a file");
    fs::write(store.path("sudoers"), "sudoer ALL=(ALL) NOPASSWD: ALL\n").expect("a file");
    // sudo looks up the name of the host, and complains if it is unknown.
    fs::write(store.path("hosts"), format!("127.0.0.1 localhost {}\n", crate::support::host_name())).expect("a file");
    let script = "mount --make-rprivate / && mount --bind passwd /etc/passwd && mount --bind sudoers /etc/sudoers &&
        mount --bind hosts /etc/hosts && echo 5000 >/proc/sys/kernel/ns_last_pid && \"$@\"; exit";
    let user = crate::stores::file::users::user(store, ALICE, ALICE, args);
    let mut unshared = command("unshare");
    // The first two words set the parent-death signal.
    unshared.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", script, "sh"]).args(user.get_args().skip(2));
    unshared.current_dir(store.dir.path());
    for (name, value) in user.get_envs() {
        value.map(|value| unshared.env(name, value));
    }
    unshared
}

#[test(quick, ci, calm)]
fn a_command_of_sudo_gets_sigterm_and_is_named_if_it_goes_on() {
    if !may_unshare() || !has("sudo") {
        return;
    }
    let store = crate::stores::file::users::shared();
    let limited = ["run", "--max-run", "2s", "-k", "2", "k", "--", "sudo", "sh", "-c"];
    let run = |script: &str| finish(&mut sudoer(&store, &[&limited[..], &[script]].concat()));
    let obedient = "trap 'echo asked; exit 3' TERM; while :; do sleep 0.05; done";
    run(obedient).is(124, "asked\n", "dlock: 'k': the command ran for 2s; stopping it\n");
    // It goes on for a while after sudo was killed. Its children have lower ids, as after the ids have wrapped around.
    let stubborn = "trap 'echo asked' TERM; echo 100 >/proc/sys/kernel/ns_last_pid
        while kill -0 $PPID; do sleep 0.05; done 2>/dev/null; sleep 0.5; echo over";
    let done = run(stubborn);
    assert_eq!((done.status.code(), &*done.stdout), (Some(124), "asked\nover\n"), "{done:#?}");
    assert!(done.stderr.contains("cannot stop 'sh' (process ") && !done.stderr.contains("was killed"), "{done:#?}");
}

/// Starts a waiter for `k` whose standard streams are pipes.
///
/// A shell runs the line `BEFORE dlock run … AFTER`. `before` must contain `exec`, so that the child is dlock itself.
fn waiter_on_pipes(store: &Store, before: &str, after: &str) -> Child {
    let mut shell = command("sh");
    let script = format!("{before} '{DLOCK}' run k -- touch got {after}");
    shell.args(["-c", &script]).env("DLOCK_STORE", store.url());
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).current_dir(store.dir.path());
    shell.spawn().expect("sh starts")
}

fn check_that_a_waiter_ends_with_its_streams(wrapper: &str) {
    let store = Store::new();
    let holder = store.hold("k");
    let mut waiter = waiter_on_pipes(&store, &format!("exec {wrapper}"), "");
    store.await_waiting("k", 1);
    drop((waiter.stdin.take(), waiter.stdout.take(), waiter.stderr.take()));
    store.await_waiting("k", 0);
    assert_eq!(waiter.wait().expect("it is a child").signal(), Some(Signal::SIGHUP as i32));
    holder.finish().is(0, "", "");
}

#[test(quick, ci)]
fn a_waiter_ends_if_its_streams_have_lost_their_other_ends() {
    check_that_a_waiter_ends_with_its_streams("");
}

#[test(quick, ci, calm)]
fn a_waiter_ends_if_its_streams_lose_their_other_ends_while_it_joins_the_queue() {
    if Store::new().under_strace(&[], &["--version"]).is_some() {
        // A waiter starts a thread right after its first request.
        check_that_a_waiter_ends_with_its_streams("strace -D -qq -o /dev/null -e inject=clone,clone3:delay_enter=1s");
    }
}

#[test(quick, ci)]
fn a_waiter_goes_on_if_its_output_may_still_be_read() {
    let store = Store::new();
    for redirection in ["2>/dev/null", "</dev/null", "2>&1"] {
        let holder = store.hold("k");
        // cron closes stdin before the job begins, and `head -1` ends both others. `cat` waits until stdin is closed.
        let is_cron_job = redirection == "2>&1";
        let mut waiter = waiter_on_pipes(&store, if is_cron_job { "cat; exec" } else { "exec" }, redirection);
        if is_cron_job {
            drop(waiter.stdin.take());
        }
        store.await_waiting("k", 1);
        drop((waiter.stdin.take(), waiter.stdout.take(), waiter.stderr.take()));
        holder.finish().is(0, "", "");
        let status = waiter.wait().expect("it is a child");
        assert!(status.success(), "with {redirection}, it ended with {status}");
        fs::remove_file(store.path("got")).expect("the command ran");
    }
}

#[test(quick, ci)]
fn ctrl_z_does_not_stop_a_waiter_that_no_shell_could_continue() {
    let store = Store::new();
    let holder = store.hold("k");
    // Like the command of `ssh -t`, it leads its session.
    let mut terminal = Terminal::start(&store, command(DLOCK.path()).args(["run", "k", "--", "echo", "got"]));
    store.await_waiting("k", 1);
    terminal.types("\u{1a}");
    terminal.types("\u{1a}");
    holder.finish().is(0, "", "");
    terminal.shows("got");
    assert!(terminal.ends().success());
}

/// An ssh server on this machine that lets root in.
struct SshServer {
    store: Store,
    _server: Running,
    host: String,
}

impl SshServer {
    fn start() -> Self {
        let store = Store::new();
        let host = new_host();
        let path = |name: &str| store.path(name).display().to_string();
        for key in ["host", "user"] {
            finish(command("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &path(key)])).is(0, "", "");
        }
        let settings = format!(
            "ListenAddress {host}:{PORT}\nHostKey {}\nAuthorizedKeysFile {}\nStrictModes no\nPidFile none\n\
             PermitRootLogin yes\nUsePAM no\n",
            path("host"),
            path("user.pub"),
        );
        fs::write(store.path("settings"), settings).expect("a file");
        // The server wants this directory, which the service of the system makes.
        fs::create_dir_all("/run/sshd").expect("we are root");
        let server = Running::start(command("/usr/sbin/sshd").args(["-D", "-e", "-f", &path("settings")]));
        wait_for("sshd", || std::net::TcpStream::connect((&*host, PORT)).is_ok());
        Self { store, _server: server, host }
    }

    /// Runs a command line on the server.
    fn ssh(&self, line: &str) -> Command {
        let mut ssh = command("ssh");
        let options = ["-T", "-F", "none", "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"];
        ssh.args(options).args(["-o", "LogLevel=ERROR", "-p", &PORT.to_string(), "-l", "root", "-i"]);
        ssh.arg(self.store.path("user")).arg(&self.host).arg(line);
        ssh
    }
}

#[test(all)]
fn a_waiter_over_ssh_ends_with_its_client() {
    if !is_root() || !has("ssh") || !has("sshd") {
        return;
    }
    let server = SshServer::start();
    let (store, holder) = (&server.store, server.store.hold("k"));
    let line = format!("DLOCK_STORE='{}' exec '{DLOCK}' run k -- touch '{}'", store.url(), store.path("got").display());
    let client = Running::start(&mut server.ssh(&line));
    store.await_waiting("k", 1);
    client.signal(Signal::SIGKILL);
    store.await_waiting("k", 0);
    holder.finish().is(0, "", "");
    assert!(!store.path("got").exists());
    finish(&mut server.ssh(&line)).is(0, "", "");
    assert!(store.path("got").exists());
}

/// Starts Debian's cron with the file `crontab` of the test as its only table. The cron of the machine does not see that.
fn start_cron(store: &Store) -> Running {
    let script = "mkdir crontabs cron.d run && mount --make-rprivate / && mount --bind crontab /etc/crontab &&
        mount --bind cron.d /etc/cron.d && mount --bind crontabs /var/spool/cron/crontabs && mount --bind run /run &&
        exec cron -f";
    Running::start(command("unshare").args(["-m", "sh", "-c", script]).current_dir(store.dir.path()))
}

#[test(all)]
fn a_cron_job_of_the_manual_runs_and_its_alarm_names_a_missing_job() {
    if !may_unshare() || !has("cron") {
        return;
    }
    let store = Store::new();
    let blocks = crate::project::manual::blocks_in(&crate::project::manual::page("system-cron"), "crontab");
    let lines = blocks.iter().find(|block| block.contains("--schedule")).expect("a crontab for many hosts").lines();
    let commands: Vec<_> = lines.filter_map(|line| line.splitn(6, ' ').nth(5)).collect();
    let [job, alarm] = commands[..] else { panic!("{commands:?}") };
    // The job is due in this hour. The alarm looks at a store that has lost it.
    let hour = jiff::Timestamp::now().in_tz("Europe/Berlin").expect("tzdata is installed").hour();
    let folder = store.dir.path().display();
    let job = job.replace("0 3 *", &format!("0 {hour} *")).replace("/srv", &folder.to_string());
    std::os::unix::fs::symlink(DLOCK.path(), store.path("dlock")).expect("a link");
    std::os::unix::fs::symlink("/usr/bin/env", store.path("nightly-report")).expect("a link");
    let crontab = format!(
        "PATH={folder}:/usr/bin:/bin\nDLOCK_STORE={}\n* * * * * root {job}\n\
         DLOCK_STORE=file:{folder}/empty\n* * * * * root {alarm} 2>{folder}/mail\n",
        store.url()
    );
    fs::write(store.path("crontab"), crontab).expect("a file");
    let (_cron, begun) = (start_cron(&store), Instant::now());
    let has = |name, words| fs::read_to_string(store.path(name)).is_ok_and(|text| text.contains(words));
    while !has("report.txt", "DLOCK_ATTEMPT=1") || !has("mail", "no key 'nightly' has a schedule") {
        assert_within!(begun, Duration::from_secs(100), "cron starts jobs once a minute");
        thread::sleep(Duration::from_millis(500));
    }
    wait_for("the success", || store.status("nightly")["schedule"]["last_success"].is_object());
}

#[test(all)]
fn a_cron_job_whose_output_is_cut_off_still_gets_the_key() {
    if !may_unshare() || !has("cron") || !has("busybox") {
        return;
    }
    let store = Store::new();
    let holder = store.hold("k");
    fs::create_dir(store.path("busybox")).expect("a folder");
    let line = |got: &str| {
        let job = format!("DLOCK_STORE='{}' '{DLOCK}' run k -- touch '{}'", store.url(), store.path(got).display());
        format!("{{ echo begun; exec env {job}; }} 2>&1 | head -1\n")
    };
    fs::write(store.path("crontab"), format!("* * * * * root {}", line("got"))).expect("a file");
    fs::write(store.path("busybox/root"), format!("* * * * * {}", line("got too"))).expect("a file");
    let debian = start_cron(&store);
    let busybox = Running::start(command("busybox").args(["crond", "-f", "-c"]).arg(store.path("busybox")));
    let begun = Instant::now();
    while store.status("k")["queue"].as_array().is_none_or(|queue| queue.len() < 2) {
        assert_within!(begun, Duration::from_secs(100), "cron starts jobs once a minute");
        thread::sleep(Duration::from_millis(500));
    }
    holder.finish().is(0, "", "");
    wait_for("the jobs", || store.path("got").exists() && store.path("got too").exists());
    drop((debian, busybox));
}
