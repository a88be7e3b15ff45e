//! What `reqsign` needs from its caller: variables, files, programs, HTTP and hashes. All of it blocks.

use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use std::time::Duration;
use std::{env, fmt, thread};

use bytes::Bytes;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, Result, StaticEnv};
use ring::{digest, hmac};
use ureq::http::Response;

use super::error::Reported;
use super::url::Address;
use crate::clock::BootInstant;
use crate::store::net::http::{self, Connection, Request, Security};
use crate::sys::{self, SignalState};
use crate::user_file;

/// How long a program or a service may take to provide credentials.
const SOURCE_LIMIT: Duration = Duration::from_secs(30);

/// The same for a metadata service. Outside of EC2 its address may be silent.
const METADATA_LIMIT: Duration = Duration::from_secs(2);

/// Returns a variable, unless it is empty. CI systems set the variables of missing secrets to that.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Runs a future. Those of this module never wait for a wake-up.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::yield_now(),
        }
    }
}

fn variables() -> StaticEnv {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(|name| name.starts_with("AWS_"));
    StaticEnv {
        home_dir: env::home_dir(),
        envs: names.filter_map(|name| variable(&name).map(|it| (name, it))).collect(),
    }
}

/// Returns a context that reads variables and files, and can sign.
pub(super) fn with_files() -> Context {
    Context::new().with_env(variables()).with_file_read(Host).with_crypto(Host)
}

/// Returns a context that can also run programs and ask services.
pub(super) fn with_services(address: &Address, security: Arc<Security>) -> Context {
    let mut variables = variables();
    variables.envs.entry("AWS_REGION".into()).or_insert_with(|| address.region.clone());
    with_files().with_env(variables).with_command_execute(Host).with_http_send(Services(security))
}

#[derive(Debug)]
struct Host;

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let contents = user_file::read(Path::new(path), 1);
        contents.map(|it| it.bytes().to_vec()).map_err(|_| Error::config_invalid(format!("cannot read '{path}'")))
    }
}

impl CommandExecute for Host {
    async fn command_execute<'a>(&'a self, program: &'a str, args: &'a [&'a str]) -> Result<CommandOutput> {
        run(program, args)
            .map_err(|error| Error::config_invalid(format!("'{program}' failed ({})", sys::words(&error))))
    }
}

/// Runs a program. Its stderr is dropped, because it may show secrets.
fn run(program: &str, args: &[&str]) -> io::Result<CommandOutput> {
    // Unlike a pipe, a socket has a timeout.
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(SOURCE_LIMIT))?;
    let mut command = Command::new(program);
    SignalState::plain().hand_to(&mut command);
    command.args(args).stdin(Stdio::null()).stdout(OwnedFd::from(theirs)).stderr(Stdio::null());
    let mut child = crate::process::spawn_helper(&mut command)?;
    drop(command);
    let mut stdout = Vec::new();
    if ours.take(1 << 20).read_to_end(&mut stdout).is_err() {
        child.kill()?;
    }
    // If SIGCHLD is ignored, the status is lost, and the output decides.
    let status = child.wait().map_or(0, |status| status.code().unwrap_or(-1));
    Ok(CommandOutput { status, stdout, stderr: Vec::new() })
}

impl CryptoProvider for Host {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        sized(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input).as_ref())
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        sized(digest::digest(&digest::SHA256, input).as_ref())
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        sized(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input).as_ref())
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        sized(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input).as_ref())
    }
}

fn sized<const N: usize>(hash: &[u8]) -> Result<[u8; N]> {
    hash.try_into().map_err(|_| Error::unexpected("a hash has the wrong length"))
}

/// Sends requests to the services that provide credentials.
struct Services(Arc<Security>);

impl HttpSend for Services {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let (head, body) = request.into_parts();
        let server = http::endpoint_of(&head.uri).ok_or_else(|| Error::config_invalid("its URL is not valid"))?;
        let limit = if head.uri.path().starts_with("/latest/") { METADATA_LIMIT } else { SOURCE_LIMIT };
        let answer = Connection::new(server.clone(), Arc::clone(&self.0))
            .send::<Reported>(Request::from_parts(head, &body), BootInstant::now().after(limit))
            .map_err(|_| Error::unexpected(format!("{server} does not answer")).set_retryable(true))?;
        let mut response = Response::new(Bytes::from(answer.body));
        *response.status_mut() = answer.status.try_into().map_err(|_| Error::unexpected("its status is not valid"))?;
        *response.headers_mut() = answer.headers;
        Ok(response)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Services")
    }
}
