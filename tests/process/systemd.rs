//! Jobs of systemd. Each test starts one in namespaces of its own, beside the one that may run this machine.

use std::fs;
use std::path::PathBuf;
use std::thread;

use nix::sys::signal::Signal;

use crate::jobs::crontab::{self, HOLD, due_job};
use crate::project::manual::{blocks_in, page};
use crate::stores::file::users::may_unshare;
use crate::support::{DLOCK, Done, Running, Store, child_of, command, finish, has, skipped, wait_for};

/// The path of a test's directory, and the dlock to run, for all services.
const PLACE: &str = "/run/test";
const RUN: &str = "/run/dlock run";

/// Starts systemd as the first process of its namespaces. It finds only the services of the test and of its packages,
/// and starts none by itself. `$1` is the test's directory, and `$2` the path of dlock.
const START: &str = "
    mount --make-rprivate /
    mount -t tmpfs -o mode=755 none /run && mount -t tmpfs none /var/log
    mkdir -p /run/test /run/systemd/journald.conf.d && touch /run/dlock
    printf '[Journal]\nAudit=no\nReadKMsg=no\n' >/run/systemd/journald.conf.d/test.conf
    mount --bind \"$1\" /run/test && mount --bind \"$2\" /run/dlock
    mount --bind \"$1/units\" /etc/systemd/system && mount -t tmpfs none /tmp
    umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
    exec env -i container=test PATH=\"$PATH\" /lib/systemd/systemd --system --unit=test.target --show-status=0";

/// A systemd that runs the services of a test.
struct Systemd {
    init: Running,
    _group: ControlGroup,
    store: Store,
}

impl Drop for Systemd {
    fn drop(&mut self) {
        self.init.signal(Signal::SIGKILL);
    }
}

/// A control group, which is removed after its last process has ended.
struct ControlGroup(PathBuf);

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let remove =
            || finish(command("find").arg(&self.0).args(["-depth", "-type", "d", "-exec", "rmdir", "{}", "+"]));
        // After a failure, a second one would end all tests.
        wait_for("the control groups to be empty", || {
            remove();
            !self.0.exists() || thread::panicking()
        });
    }
}

impl Systemd {
    /// Returns `None` if systemd cannot run here.
    fn start() -> Option<Self> {
        if !may_unshare() || !has("systemctl") {
            return None;
        }
        let store = Store::new();
        fs::create_dir(store.path("units")).expect("a folder");
        fs::write(store.path("units/test.target"), "[Unit]\nDefaultDependencies=no\n").expect("a file");
        let mounts = finish(command("findmnt").args(["-t", "cgroup2", "-n", "-o", "TARGET"]));
        let Some(root) = mounts.stdout.lines().next() else {
            skipped("there are no control groups of version 2");
            return None;
        };
        let group = ControlGroup(PathBuf::from(root).join(store.dir.path().file_name().expect("a name")));
        fs::create_dir(&group.0).expect("root may create control groups");
        let enter =
            "echo $$ >\"$0/cgroup.procs\" && exec unshare -m -p -u -i -n -C --mount-proc -f --kill-child sh -c \"$@\"";
        let mut shell = command("sh");
        shell.args(["-c", enter]).arg(&group.0).args([START, "sh"]).arg(store.dir.path()).arg(DLOCK.path());
        let systemd = Self { init: Running::start(&mut shell), _group: group, store };
        wait_for("systemd", || systemd.systemctl(&["is-system-running"]).stdout == "running\n");
        Some(systemd)
    }

    fn systemctl(&self, args: &[&str]) -> Done {
        self.call("systemctl", args)
    }

    fn call(&self, program: &str, args: &[&str]) -> Done {
        let init = child_of(self.init.pid().as_raw()).to_string();
        finish(
            command("nsenter").args(["-t", &init, "-m", "-p", "-u", "-i", "-n", "-C", "-r", "-w", program]).args(args),
        )
    }

    /// Installs the manual's unit for `dlock cron` with these jobs, and a network that notes when it goes down.
    fn install_cron(&self, jobs: &str) {
        let unit =
            blocks_in(&page("dlock-cron"), "text").into_iter().find(|it| it.contains("[Unit]")).expect("it is there");
        // The default dependencies would start the services of this machine.
        let own = "[Unit]\nDefaultDependencies=no\n";
        let unit = unit.replace("[Unit]\n", own).replace("User=app", "User=root").replace("=~", &format!("={PLACE}"));
        let unit = unit.replace("/usr/local/bin", "/run").replace("/etc/app/app.", &format!("{PLACE}/"));
        let network =
            format!("{own}Before=network-online.target\n[Service]\nRemainAfterExit=yes\nExecStop=touch {PLACE}/down\n");
        let online = format!("{own}Wants=net.service\n");
        for (name, text) in [("app-cron.service", unit), ("net.service", network), ("network-online.target", online)] {
            fs::write(self.store.path(&format!("units/{name}")), text).expect("a file");
        }
        crontab::write(&self.store, &format!("DLOCK_STORE=file:{PLACE}/locks\n{jobs}"));
        self.systemctl(&["daemon-reload"]).is(0, "", "");
        self.systemctl(&["start", "systemd-journald"]).is(0, "", "");
        self.systemctl(&["start", "app-cron"]).is(0, "", "");
    }

    fn journal(&self, priority: &str) -> String {
        self.call("journalctl", &["-u", "app-cron", "-o", "cat", "-p", priority]).stdout
    }

    /// Defines a service that writes its output to the file of its name.
    fn define(&self, name: &str, settings: &str, line: &str) {
        let unit = format!(
            "[Unit]\nDefaultDependencies=no\n[Service]\nStandardOutput=append:{PLACE}/{name}\n\
             StandardError=inherit\nEnvironment=DLOCK_STORE=file:{PLACE}/locks\n{settings}\nExecStart={line}\n"
        );
        fs::write(self.store.path(&format!("units/{name}.service")), unit).expect("a file");
        self.systemctl(&["daemon-reload"]).is(0, "", "");
    }

    fn output(&self, name: &str) -> String {
        fs::read_to_string(self.store.path(name)).unwrap_or_default()
    }

    /// Runs a service to its end, and returns its output.
    #[track_caller]
    fn run(&self, settings: &str, line: &str) -> String {
        let _ = fs::remove_file(self.store.path("once"));
        self.define("once", &format!("Type=oneshot\n{settings}"), line);
        let started = self.systemctl(&["start", "once"]);
        let output = self.output("once");
        assert!(started.status.success(), "{settings}: {output}");
        output
    }
}

#[test(all)]
fn dlock_works_in_a_service_with_restricted_rights() {
    let Some(systemd) = Systemd::start() else { return };
    for settings in [
        "ProcSubset=pid",
        "ProtectProc=invisible\nUser=65534\nEnvironment=DLOCK_STORE=file:/tmp/locks\nPrivateTmp=yes",
        "ProtectHome=yes\nUser=root",
        "ProtectSystem=strict\nReadWritePaths=/run/test",
        "PrivateUsers=yes\nPrivateDevices=yes\nPrivateNetwork=yes\nPrivateIPC=yes",
        "NoNewPrivileges=yes\nSystemCallFilter=@system-service\nSystemCallErrorNumber=EPERM",
        "MemoryDenyWriteExecute=yes\nRestrictNamespaces=yes\nRestrictRealtime=yes\nRestrictAddressFamilies=none",
        "CapabilityBoundingSet=\nLimitNPROC=20\nLimitNOFILE=32\nTasksMax=10",
    ] {
        let said = systemd.run(settings, &format!("{RUN} outer -- {RUN} k -- {RUN} k -- echo in"));
        assert_eq!(said, "in\n", "{settings}");
    }
}

#[test(all)]
fn doctor_notes_a_directory_that_only_its_service_sees() {
    let Some(systemd) = Systemd::start() else { return };
    let doctor = |settings: &str| {
        let store = "Environment=DLOCK_STORE=file:/tmp/locks";
        systemd.run(&format!("{store}\n{settings}"), &format!("{RUN} k -- /run/dlock doctor --json"))
    };
    for settings in ["PrivateTmp=yes", "TemporaryFileSystem=/tmp"] {
        assert!(doctor(settings).contains("private-directory"), "{settings}");
    }
    assert!(!doctor("").contains("private-directory"));
}

#[test(all)]
fn a_waiter_in_a_service_outlives_a_restart_of_the_journal() {
    let Some(systemd) = Systemd::start() else { return };
    let store = &systemd.store;
    systemd.systemctl(&["start", "systemd-journald"]).is(0, "", "");
    let holder = store.hold("k");
    systemd.define("waiter", "StandardOutput=journal", &format!("{RUN} k -- touch {PLACE}/got"));
    systemd.systemctl(&["start", "waiter"]).is(0, "", "");
    store.await_waiting("k", 1);
    systemd.systemctl(&["restart", "systemd-journald"]).is(0, "", "");
    holder.finish().is(0, "", "");
    wait_for("the command", || store.path("got").exists());
}

/// The number of services to stop. An unfavourable order of the signals is a matter of chance.
const STOPS: usize = 20;

/// A Perl program that ends soon after the first SIGTERM, and prints each.
const JOB: &str = r#"$SIG{TERM} = sub { syswrite STDOUT, "TERM\n"; $over = 1 };
    syswrite STDOUT, "ready\n";
    select undef, undef, undef, 0.01 until $over;
    select undef, undef, undef, 0.05 for 1..2"#;

#[test(all, alone)]
fn the_stop_of_a_service_reaches_its_command_once() {
    if !has("perl") {
        return;
    }
    let Some(systemd) = Systemd::start() else { return };
    fs::write(systemd.store.path("job.pl"), JOB).expect("a file");
    systemd.define("job", "", &format!("{RUN} k -- perl {PLACE}/job.pl"));
    for _ in 0..STOPS {
        let _ = fs::remove_file(systemd.store.path("job"));
        systemd.systemctl(&["start", "job"]).is(0, "", "");
        wait_for("the command", || systemd.output("job") == "ready\n");
        systemd.systemctl(&["stop", "job"]).is(0, "", "");
        assert_eq!(systemd.output("job"), "ready\nTERM\n");
        systemd.systemctl(&["show", "-P", "Result", "job"]).is(0, "success\n", "");
    }
}

#[test(all, alone)]
fn the_unit_of_the_manual_logs_each_failure_and_keeps_the_network_for_a_running_job() {
    let Some(systemd) = Systemd::start() else { return };
    let store = &systemd.store;
    let jobs = [
        ("chatty", "seq 60000; touch said"),
        ("bad", "until [ -e said ]; do sleep 0.05; done; exit 3"),
        ("long", &format!("{HOLD}; ! test -e down")),
    ];
    systemd.install_cron(&jobs.map(|(name, command)| due_job(store, name, command)).concat());
    wait_for("the failure", || systemd.journal("warning").contains("dlock: 'bad' has failed"));
    assert_eq!(systemd.journal("warning").lines().count(), 1);
    wait_for("all output", || systemd.journal("info").matches("chatty: ").count() == 60_000);
    systemd.systemctl(&["reload", "app-cron"]).is(0, "", "");
    wait_for("the reload", || systemd.journal("info").matches("loaded 3 jobs").count() == 2);

    systemd.systemctl(&["stop", "--no-block", "app-cron", "network-online.target", "net"]).is(0, "", "");
    wait_for("the end to begin", || systemd.journal("info").contains("waiting up to 2h for 'long'"));
    fs::remove_file(store.path("hold")).expect("the job runs");
    wait_for("the network to go down", || store.path("down").exists());
    assert!(store.status("long")["schedule"]["last_success"].is_object());
}

#[test(all)]
fn the_unit_of_the_manual_fails_with_a_broken_file() {
    let Some(systemd) = Systemd::start() else { return };
    systemd.install_cron("0 3 * * * job without a name\n");
    wait_for("the failure", || systemd.systemctl(&["--failed"]).stdout.contains("app-cron.service"));
    wait_for("the message", || systemd.journal("err").contains("crontab:2: the job has no name"));
}
