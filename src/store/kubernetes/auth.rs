//! Logs in: with a token, a client certificate, or what an `exec` plug-in of the kubeconfig prints.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;

use super::error::{RequestError, ServerError};
use super::kubeconfig::{Cluster, Data};
use super::plugin::{Output, Running};
use super::source::Source;
use super::url::Address;
use crate::os::clock::{self, BootInstant};
use crate::os::signal;
use crate::store::lock;
use crate::store::net::http::{ProxyRules, Security};
use crate::store::net::tls::{self, Tls};
use crate::store::net::verifier::{Trusted, Verifier};

/// How often to check whether a plug-in has ended.
const PLUGIN_POLL: Duration = Duration::from_millis(5);

/// The shortest time between two runs of a plug-in while the server accepts its credentials.
const PLUGIN_PAUSE: Duration = Duration::from_secs(5);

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
    running: Option<Running>,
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
        signal::with_end_deferred(|has_to_end| {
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
            Ok(Some(Output { token, certificate, key, lifetime })) => {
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
