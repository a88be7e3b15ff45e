//! Shared by the databases of the tests: their user, their files, and their end.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use nix::unistd::{User, chown, geteuid};

use super::shared::start_shared;
use super::{command_with_death_signal, finish};

/// Runs a program as the user of the servers, which refuse to run as root. Waits for its end, and checks that it
/// succeeds.
#[track_caller]
pub(super) fn run_as_server(program: &Path, arguments: &[&str]) {
    let done = finish(as_server(program, Signal::SIGKILL).args(arguments));
    assert!(done.status.success(), "{}: {done:#?}", program.display());
}

/// Returns a command that runs as the user of the servers, and gets `signal` if this process ends.
pub(super) fn as_server(program: &Path, signal: Signal) -> Command {
    let mut server = command_with_death_signal(program.to_str().expect("its path is UTF-8"), signal);
    if let Some(user) = server_user() {
        server.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    server.env_remove("PGDATA").env("LC_ALL", "C.UTF-8");
    server
}

/// Returns the user that servers run as, or `None` if that is the current user.
fn server_user() -> Option<User> {
    geteuid().is_root().then(|| User::from_name("nobody").ok().flatten().expect("every system has nobody"))
}

/// Creates a directory that belongs to the user of the servers.
pub(super) fn new_dir() -> PathBuf {
    let dir = tempfile::tempdir().expect("a directory for the server").keep();
    give_to_server(&dir);
    dir
}

pub(super) fn give_to_server(path: &Path) {
    if let Some(user) = server_user() {
        chown(path, Some(user.uid), Some(user.gid)).expect("we are root");
    }
}

/// Copies the data of a new server to the directory of another one.
pub(super) fn copy_data(template: &Path, dir: &Path) {
    run_as_server(
        Path::new("/bin/cp"),
        &["-a", &template.display().to_string(), &dir.join("data").display().to_string()],
    );
}

/// Starts a process that waits for the end of this one. It then stops the server or pooler and removes its directory.
///
/// It also resumes frozen server processes, which would otherwise stay frozen for ever.
pub(super) fn start_janitor(dir: &Path) -> Child {
    const SCRIPT: &str = r#"
        trap "" INT QUIT HUP TERM; read -r end
        pid=$(cat "$1/data/postmaster.pid" "$1/server.pid" 2>/dev/null | head -n 1)
        if [ -n "$pid" ]; then
            children=$(cat "/proc/$pid/task/$pid/children" 2>/dev/null)
            kill -CONT $pid $children; kill -QUIT $pid
            for i in 1 2 3 4 5 6 7 8 9 10; do kill -0 $pid || break; sleep 0.1; done
            kill -KILL $pid $children
        fi 2>/dev/null
        # A server that has crashed tells here what happened.
        grep -saE -A 40 'got signal|ssertion fail' "$1/log" >&2
        rm -rf -- "$1"
    "#;
    let mut janitor = Command::new("sh");
    janitor.args(["-c", SCRIPT, "sh"]).arg(dir).process_group(0);
    janitor.stdin(Stdio::piped()).stdout(Stdio::null());
    // The janitor must survive if the harness kills the processes of the test.
    start_shared(move || janitor.spawn().expect("a shell starts"))
}
