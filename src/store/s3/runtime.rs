//! What `reqsign` needs from its caller: variables, files, programs, HTTP and hashes. All of it blocks.

#![expect(clippy::unused_async_trait_impl, reason = "`async` lets these methods use `?`")]

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll, Waker};
use std::time::Duration;
use std::{env, fmt, io, thread};

use bytes::Bytes;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{CommandExecute, CommandOutput, Context, Error, FileRead, HttpSend, Result, StaticEnv};
use ring::{digest, hmac};
use ureq::http::Response;

use super::error::Reported;
use super::profile::{Section, Setting};
use super::xml;
use crate::os::clock::BootInstant;
use crate::os::sys::{self, SignalState};
use crate::os::user_file;
use crate::store::net::http::{self, Connection, Request, Security};
use crate::store::net::{login_files, start_as_text};

/// How long a program or a service may take to provide credentials.
const SOURCE_LIMIT: Duration = Duration::from_secs(30);

/// The same for a metadata service. Outside of EC2 its address may be silent.
const METADATA_LIMIT: Duration = Duration::from_secs(2);

/// The codes with which STS reports a passing failure, although their status is 400.
const PASSING: [&str; 4] = ["IDPCommunicationError", "Throttling", "ThrottlingException", "RequestLimitExceeded"];

/// The path of the config file that dlock makes up for `reqsign`.
const CONFIG: &str = "dlock:config";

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

/// Returns a context that can only sign.
pub(super) fn for_signing() -> Context {
    Context::new().with_crypto(Hashes)
}

/// This machine, during one try to get credentials.
#[derive(Clone)]
pub(super) struct Host {
    security: Arc<Security>,
    may_pass: Arc<AtomicBool>,
    /// Why a file could not be read. `reqsign` replaces that error with a text of its own.
    unreadable: Arc<OnceLock<String>>,
}

impl Host {
    pub(super) fn new(security: Arc<Security>) -> Self {
        Self { security, may_pass: Arc::default(), unreadable: Arc::default() }
    }

    /// Returns whether the last request has failed in a way that may be over soon.
    pub(super) fn may_pass(&self) -> bool {
        self.may_pass.load(Ordering::Relaxed)
    }

    /// Returns the message about the first file that could not be read, if there is one.
    pub(super) fn unreadable_file(&self) -> Option<&str> {
        self.unreadable.get().map(String::as_str)
    }

    /// Returns a context that can read files and ask services.
    pub(super) fn context(&self) -> Context {
        self.with_config("")
    }

    /// Returns a context in which this text is the config file. `reqsign` reads the real ones differently from the AWS CLI.
    pub(super) fn with_config(&self, config: &str) -> Context {
        let disk = Disk { config: config.into(), unreadable: Arc::clone(&self.unreadable) };
        for_signing().with_env(variables()).with_file_read(disk).with_http_send(self.clone())
    }

    /// Returns a context that runs these words in place of each program. `reqsign` knows only one kind of quotes.
    pub(super) fn with_program(&self, words: &[String]) -> Context {
        self.context().with_command_execute(Program(words.into()))
    }

    /// Returns a context with the settings of a profile for the metadata service of EC2.
    pub(super) fn for_instance(&self, profile: &Section) -> Context {
        let mut variables = variables();
        for key in ["ec2_metadata_service_endpoint", "ec2_metadata_service_endpoint_mode"] {
            if let Some(setting) = profile.get(key) {
                variables.envs.entry(format!("AWS_{}", key.to_uppercase())).or_insert(setting.value);
            }
        }
        self.context().with_env(variables)
    }
}

/// Returns the variables that `reqsign` has to read itself.
fn variables() -> StaticEnv {
    let names = [
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
        "AWS_EC2_METADATA_DISABLED",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE",
        "AWS_SSO_ENDPOINT",
    ];
    let set = names.into_iter().filter_map(Setting::of_variable).map(|setting| (setting.from, setting.value));
    StaticEnv { home_dir: env::home_dir(), envs: set.chain([("AWS_CONFIG_FILE".into(), CONFIG.into())]).collect() }
}

/// The files of this machine.
#[derive(Debug)]
struct Disk {
    /// The text of [`CONFIG`].
    config: String,
    unreadable: Arc<OnceLock<String>>,
}

impl FileRead for Disk {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        if path == CONFIG {
            return Ok(self.config.clone().into_bytes());
        }
        let contents = user_file::read(Path::new(path), 1);
        contents.map(|it| it.bytes().to_vec()).map_err(|error| {
            // For a missing file, `reqsign` knows the remedy, such as a new login.
            if error.kind() != io::ErrorKind::NotFound {
                self.unreadable.get_or_init(|| format!("cannot read '{path}': {}", sys::words(&error)));
            }
            Error::config_invalid(format!("cannot read '{path}'"))
        })
    }
}

/// A program and its arguments.
#[derive(Debug)]
struct Program(Vec<String>);

impl CommandExecute for Program {
    async fn command_execute<'a>(&'a self, _: &'a str, _: &'a [&'a str]) -> Result<CommandOutput> {
        let (program, args) = self.0.split_first().ok_or_else(|| Error::config_invalid("it names no program"))?;
        // Only a shell knows `NAME=VALUE` before a program, and the value may be a secret.
        if program.contains('=') && !Path::new(program).exists() {
            return Err(Error::config_invalid("it begins with a variable; write 'env' before it"));
        }
        run(program, args).map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => Error::config_invalid(format!("'{program}' {error}")),
            _ => Error::config_invalid(format!("'{program}' failed ({})", sys::words(&error))),
        })
    }
}

/// Runs a program. Its stderr is dropped, because it may show secrets.
fn run(program: &str, args: &[String]) -> io::Result<CommandOutput> {
    // Unlike a pipe, a socket has a timeout.
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(SOURCE_LIMIT))?;
    let mut command = Command::new(program);
    SignalState::plain().hand_to(&mut command);
    command.args(args).stdin(Stdio::null()).stdout(OwnedFd::from(theirs)).stderr(Stdio::null());
    let mut child = crate::os::process::spawn_helper(&mut command)?;
    drop(command);
    let mut stdout = Vec::new();
    let read = login_files::read_output(&ours, &mut stdout);
    if read.is_err() {
        crate::os::process::kill_helper(&mut child)?;
    }
    // If SIGCHLD is ignored, the status is lost, and the output decides.
    let status = child.wait().map_or(0, |status| status.code().unwrap_or(-1));
    match read {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(error),
        _ => Ok(CommandOutput { status, stdout, stderr: Vec::new() }),
    }
}

#[derive(Debug)]
struct Hashes;

impl CryptoProvider for Hashes {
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
impl HttpSend for Host {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        let (head, body) = request.into_parts();
        let server = http::endpoint_of(&head.uri).ok_or_else(|| Error::config_invalid("its URL is not valid"))?;
        let is_metadata = head.uri.path().starts_with("/latest/");
        let until = BootInstant::now().after(if is_metadata { METADATA_LIMIT } else { SOURCE_LIMIT });
        let mut connection = Connection::new(server.clone(), Arc::clone(&self.security));
        let answer = connection.send::<Reported>(Request::from_parts(head, &body), until);
        let is_passing = |answer: &http::Response| {
            let code = xml::text(&start_as_text(&answer.body), "Code").unwrap_or_default();
            matches!(answer.status, 408 | 429 | 500..) || PASSING.contains(&code.as_str())
        };
        self.may_pass.store(answer.as_ref().map_or(!is_metadata, is_passing), Ordering::Relaxed);
        let answer = answer.map_err(|_| Error::unexpected(format!("{server} does not answer")))?;
        let mut response = Response::new(Bytes::from(answer.body));
        *response.status_mut() = answer.status.try_into().map_err(|_| Error::unexpected("its status is not valid"))?;
        *response.headers_mut() = answer.headers;
        Ok(response)
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Host")
    }
}
