//! Logs in: with a token, a client certificate, or what an `exec` plug-in of the kubeconfig prints.

use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;
use serde_json::{Value, json};

use super::address::Address;
use super::error::{RequestError, ServerError};
use super::kubeconfig::{Cluster, Data, Source};
use crate::os::clock::{self, BootInstant};
use crate::os::{handlers, sys};
use crate::secret::Secret;
use crate::store::lock;
use crate::store::net::http::{ProxyRules, Security};
use crate::store::net::login_files;
use crate::store::net::tls::{self, Tls};
use crate::store::net::verifier::{Trusted, Verifier};

/// How often to check whether a plug-in has ended.
const PLUGIN_POLL: Duration = Duration::from_millis(5);

/// The shortest time between two runs of a plug-in while the server accepts its credentials.
const PLUGIN_PAUSE: Duration = Duration::from_secs(5);

/// How long a plug-in may run before it is killed.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The credentials for requests.
pub(super) struct Credentials {
    /// A file is read for each request, because the tokens of service accounts rotate.
    pub(super) token: Option<Data>,
    pub(super) security: Arc<Security>,
}

/// The source of the credentials of a store.
pub(super) struct Login(Mutex<LoginState>);

struct LoginState {
    source: Source,
    cluster: Result<Cluster, String>,
    current: Option<Arc<Credentials>>,
    /// When to ask the plug-in for the next credentials.
    refresh_at: Option<BootInstant>,
    /// The plug-in while it runs. It may take longer than one request has time.
    running: Option<RunningPlugin>,
}

impl Login {
    /// Returns the login for a store. The clients of one process share a plug-in, which may be slow.
    pub(super) fn of(address: &Address) -> Arc<Self> {
        static WITH_PLUGIN: Mutex<Weak<Login>> = Mutex::new(Weak::new());
        let (source, cluster) = (address.source.clone(), address.cluster.clone());
        let mut shared = lock(&WITH_PLUGIN);
        if let Some(login) = shared.upgrade().filter(|login| lock(&login.0).cluster == cluster) {
            return login;
        }
        let login =
            Arc::new(Self(Mutex::new(LoginState { source, cluster, current: None, refresh_at: None, running: None })));
        if address.has_plugin() {
            *shared = Arc::downgrade(&login);
        }
        login
    }

    /// Returns the credentials. Waits for a plug-in only if there are none.
    pub(super) fn credentials(&self, until: BootInstant) -> Result<Arc<Credentials>, RequestError> {
        loop {
            if let Some(credentials) = lock(&self.0).advance()? {
                return Ok(credentials);
            }
            if until.left().is_zero() {
                return Err(RequestError::Server(ServerError::SlowPlugin));
            }
            clock::sleep(PLUGIN_POLL.min(until.left()));
        }
    }

    /// Waits until a plug-in has printed its first credentials, however long requests may take.
    pub(super) fn await_plugin(&self) -> Result<(), RequestError> {
        if lock(&self.0).advance()?.is_some() {
            return Ok(());
        }
        // The plug-in and its children would outlive a dlock that a signal ends.
        handlers::with_end_deferred(|has_to_end| {
            loop {
                clock::sleep(PLUGIN_POLL);
                let mut state = lock(&self.0);
                let was_stopped = state.running.is_none() && state.current.is_none();
                if was_stopped || has_to_end() {
                    state.running = None;
                    return Err(RequestError::Server(ServerError::SlowPlugin));
                }
                if state.advance()?.is_some() {
                    return Ok(());
                }
            }
        })?
    }

    /// Kills a plug-in that still runs. It would keep the standard error of dlock open.
    pub(super) fn stop_plugin(&self) {
        lock(&self.0).running = None;
    }

    /// Forgets credentials that the server has refused, and reads the kubeconfig again.
    pub(super) fn discard(&self, refused: &Arc<Credentials>) {
        let mut state = lock(&self.0);
        if state.current.take_if(|current| Arc::ptr_eq(current, refused)).is_some()
            && let Ok((new, _)) = state.source.read()
            && let Ok(old) = &mut state.cluster
            && old.server == new.server
        {
            *old = new;
        }
    }
}

impl LoginState {
    /// Starts the plug-in if it is due, and takes its output if it has ended. Returns the best credentials so far.
    fn advance(&mut self) -> Result<Option<Arc<Credentials>>, RequestError> {
        let cluster = self.cluster.as_ref().map_err(|why| RequestError::Config(why.clone()))?;
        if self.current.is_some() && self.refresh_at.is_none_or(|at| !at.left().is_zero()) {
            return Ok(self.current.clone());
        }
        let has_own_login = cluster.token.is_some() || cluster.certificate.is_some();
        let Some(plugin) = cluster.plugin.as_ref().filter(|_| !has_own_login) else {
            (self.current, self.refresh_at) = (Some(credentials(cluster.clone())), None);
            return Ok(self.current.clone());
        };
        match plugin.poll(&mut self.running) {
            Ok(None) => {}
            Ok(Some(PluginOutput { token, certificate, key, lifetime })) => {
                self.current = Some(credentials(Cluster { token, certificate, key, ..cluster.clone() }));
                self.refresh_at = lifetime.map(|lifetime| BootInstant::now().after((lifetime / 2).max(PLUGIN_PAUSE)));
            }
            Err(why) if self.current.is_none() => return Err(RequestError::Login(why)),
            Err(_) => self.refresh_at = Some(BootInstant::now().after(PLUGIN_PAUSE)),
        }
        Ok(self.current.clone())
    }
}

fn credentials(cluster: Cluster) -> Arc<Credentials> {
    // Like kubectl, dlock sends no token without TLS.
    let token = cluster.token.clone().filter(|_| cluster.server.starts_with("https:"));
    let (server_name, proxy) = (cluster.tls_name.clone(), cluster.proxy.clone());
    let mut security = Security::new(move || tls_config(&cluster));
    (security.server_name, security.proxy, security.proxy_rules) = (server_name, proxy, ProxyRules::Go);
    Arc::new(Credentials { token, security: Arc::new(security) })
}

fn tls_config(cluster: &Cluster) -> Result<ClientConfig, String> {
    let certificates = |data: &Data, name: &str| {
        let all = CertificateDer::pem_slice_iter(data.read()?.as_bytes()).collect::<Result<Vec<_>, _>>();
        all.ok().filter(|all| !all.is_empty()).ok_or_else(|| format!("the {name} is not a certificate in PEM"))
    };
    let trusted = match &cluster.authority {
        Some(data) => Some(Trusted::of(certificates(data, "'certificate-authority'")?)?),
        None if cluster.accepts_any_certificate => None,
        None => Some(Trusted::read(&[], Vec::new())?),
    };
    let mut config = tls::config(Verifier::new(trusted, true), rustls::DEFAULT_VERSIONS, &Tls::default())?;
    if let Some(certificate) = &cluster.certificate {
        let key = cluster.key.as_ref().ok_or("the 'client-certificate' has no 'client-key'")?.read()?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "the 'client-key' is not a key in PEM")?;
        let identity = tls::certified_key(certificates(certificate, "'client-certificate'")?, key)
            .map_err(|error| format!("cannot use the 'client-certificate' with the 'client-key': {error}"))?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    Ok(config)
}

/// A program that prints credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plugin {
    program: PathBuf,
    /// The `exec` section of the kubeconfig.
    settings: Secret<Value>,
    /// The value of `KUBERNETES_EXEC_INFO`.
    info: Secret,
}

/// A running plug-in. It is killed on drop.
pub(super) struct RunningPlugin {
    child: Child,
    printed: Vec<u8>,
    until: BootInstant,
}

/// The credentials that a plug-in has printed.
pub(super) struct PluginOutput {
    pub(super) token: Option<Data>,
    pub(super) certificate: Option<Data>,
    pub(super) key: Option<Data>,
    /// How long they are valid by this host's clock. If that is wrong, a refusal of the server starts the plug-in again.
    pub(super) lifetime: Option<Duration>,
}

impl Plugin {
    /// Parses the `exec` section of a kubeconfig in `folder`. Returns `None` if it names no program.
    pub(super) fn parse(
        exec: &Value,
        folder: &Path,
        cluster: &Value,
        authority: Option<&Data>,
    ) -> Result<Option<Self>, String> {
        let Some(command) = exec["command"].as_str() else { return Ok(None) };
        let mut spec = json!({ "interactive": false });
        if exec["provideClusterInfo"] == true {
            let mut extensions = cluster["extensions"].as_array().into_iter().flatten();
            let config = extensions.find(|entry| entry["name"] == "client.authentication.k8s.io/exec");
            spec["cluster"] = json!({
                "server": cluster["server"],
                "tls-server-name": cluster["tls-server-name"],
                "insecure-skip-tls-verify": cluster["insecure-skip-tls-verify"],
                "proxy-url": cluster["proxy-url"],
                "certificate-authority-data": authority.map(Data::read).transpose()?.map(|pem| BASE64_STANDARD.encode(pem)),
                "config": config.map(|entry| &entry["extension"]),
            });
        }
        let info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": spec });
        let program = if command.contains('/') { folder.join(command) } else { command.into() };
        Ok(Some(Self { program, settings: Secret::new(exec.clone()), info: Secret::new(info.to_string()) }))
    }

    /// Starts the plug-in unless it is `running`. Returns its output if it has ended, and `None` at once otherwise.
    fn poll(&self, running: &mut Option<RunningPlugin>) -> Result<Option<PluginOutput>, String> {
        let failed = |why: &str| format!("the plug-in '{}' of the kubeconfig {why}", self.program.display());
        let broken = |error: io::Error| failed(&format!("cannot be run: {}", sys::words(&error)));
        let mut run = running.take().map_or_else(|| self.start(), Ok).map_err(broken)?;
        // If SIGCHLD is ignored, the status is lost, and the output decides.
        let status = run.child.try_wait().unwrap_or_else(|_| Some(std::process::ExitStatus::default()));
        if let Some(stdout) = &mut run.child.stdout {
            // The pipe does not block. What was read before that error is kept.
            match login_files::read_output(stdout, &mut run.printed) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Err(failed(&error.to_string())),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(broken(error)),
                _ => {}
            }
        }
        match status {
            Some(status) if status.success() => {
                PluginOutput::parse(&run.printed).map(Some).ok_or_else(|| failed("has printed no credentials"))
            }
            Some(status) => Err(failed(&format!("has failed ({status})"))),
            None if run.until.left().is_zero() => Err(failed("has not ended within a minute")),
            None => {
                *running = Some(run);
                Ok(None)
            }
        }
    }

    fn start(&self) -> io::Result<RunningPlugin> {
        let list = |name: &str| self.settings.expose()[name].as_array().into_iter().flatten();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let mut command = Command::new(&self.program);
        command
            .args(list("args").map(text))
            .envs(list("env").map(|entry| (text(&entry["name"]), text(&entry["value"]))));
        // Standard input belongs to the command under the lock.
        command.env("KUBERNETES_EXEC_INFO", self.info.expose()).stdin(Stdio::null()).stdout(Stdio::piped());
        let run = RunningPlugin {
            child: crate::os::process::spawn_helper(&mut command)?,
            printed: Vec::new(),
            until: BootInstant::now().after(PLUGIN_TIMEOUT),
        };
        if let Some(stdout) = &run.child.stdout {
            fcntl(stdout.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(run)
    }
}

impl PluginOutput {
    fn parse(printed: &[u8]) -> Option<Self> {
        let status = &serde_json::from_slice::<Value>(printed).ok()?["status"];
        let text = |name: &str| status[name].as_str().filter(|text| !text.is_empty());
        let [token, certificate, key] = ["token", "clientCertificateData", "clientKeyData"]
            .map(|name| text(name).map(|text| Data::Inline(Secret::new(text.to_owned()))));
        let end = text("expirationTimestamp").and_then(|end| end.parse::<jiff::Timestamp>().ok());
        let lifetime = end.map(|end| end.duration_since(jiff::Timestamp::now()).try_into().unwrap_or_default());
        (token.is_some() || certificate.is_some()).then_some(Self { token, certificate, key, lifetime })
    }
}

impl Drop for RunningPlugin {
    fn drop(&mut self) {
        // A plug-in that has become another user cannot be killed, and a wait for it could last forever.
        if crate::os::process::kill_helper(&mut self.child).is_ok() {
            let _ = self.child.wait();
        }
    }
}
