//! The process that makes all calls on a share, with a thread for each connection of dlock.
//!
//! If the server is silent, a process with an open file there can outlive SIGKILL. So the helper holds no descriptor of the
//! user, and dlock can exit without it.

mod deletion;
mod folder;
mod key;
mod share;
mod sweep;

use std::ffi::{CStr, OsString};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::stat::{Mode, umask};
use serde_json::{Value, json};

use self::share::Share;
use super::error::Reported;
use super::protocol::{HELPER_ARGUMENT, HelperRequest};
use crate::os::channel;
use crate::os::process;
use crate::store::StoreError;

/// The name of the process.
pub(super) const NAME: &CStr = c"lock-nfs";

/// How long the helper goes on to delete old records after dlock has finished.
pub(super) const LAST_SWEEP: Duration = Duration::from_millis(200);

/// The most connections. During an outage, each request of dlock leaves a thread that hangs.
const MAX_CONNECTIONS: usize = 256;

/// Serves dlock until it ends, if these are the arguments of a helper. Returns `None` at once otherwise.
pub(crate) fn serve_if_asked(args: &[OsString]) -> Option<io::Result<()>> {
    matches!(args, [_, only] if only == HELPER_ARGUMENT).then(serve)
}

fn serve() -> io::Result<()> {
    for inherited in process::open_descriptors()? {
        // The descriptor is closed even after an error.
        let _ = nix::unistd::close(inherited);
    }
    prctl::set_name(NAME)?;
    // Each file gets its final mode at once, so that no other user finds it before it is shared.
    umask(Mode::empty());
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    let mut threads: Vec<JoinHandle<_>> = Vec::new();
    while let Some((path, mut sockets)) = channel::receive::<OsString>(&control)? {
        threads.retain(|thread| !thread.is_finished());
        if threads.len() < MAX_CONNECTIONS
            && let Some(socket) = sockets.pop()
        {
            // Without a thread the connection is closed, and dlock tries again.
            threads.extend(thread::Builder::new().spawn(move || serve_connection(path.as_ref(), &socket.into())));
        }
    }
    sweep::finish(LAST_SWEEP);
    Ok(())
}

fn serve_connection(path: &Path, mut socket: &UnixStream) -> io::Result<()> {
    let mut share = None;
    for line in BufReader::new(socket).lines() {
        // dlock closes the connection when it gives up.
        let is_awaited = || !channel::is_ready(socket);
        let reply = answer(path, &mut share, serde_json::from_str(&line?)?, &is_awaited).map_err(Reported::from);
        socket.write_all((serde_json::to_string(&reply)? + "\n").as_bytes())?;
    }
    Ok(())
}

/// Carries out a request. `opened` keeps the store for the next one.
fn answer(
    path: &Path,
    opened: &mut Option<Arc<Share>>,
    request: HelperRequest,
    is_awaited: &dyn Fn() -> bool,
) -> Result<Value, StoreError> {
    let share = match (opened.take(), &request) {
        (_, HelperRequest::SetUp { may_be_local }) => Share::set_up(path, *may_be_local)?.into(),
        // Each change begins with the time.
        (Some(share), _) if !matches!(request, HelperRequest::Time) || share.is_in_place() => share,
        _ => Share::open(path)?.into(),
    };
    let share = opened.insert(share);
    Ok(match request {
        HelperRequest::SetUp { .. } => Value::Null,
        HelperRequest::Time => json!(share.time()?),
        HelperRequest::Examine => json!(share.facts()?),
        HelperRequest::List { from } => json!(share.as_owner(|| key::list(share, from))?),
        HelperRequest::Read { key, known } => json!(share.as_owner(|| key::read(share, &key, known))?),
        HelperRequest::Swap(swap) => json!(share.as_owner(|| key::swap(share, &swap, is_awaited))?),
        HelperRequest::Delete { key, head } => json!(share.as_owner(|| deletion::delete(share, &key, head))?),
    })
}
