//! Addresses, certificates and options that the Sentinel setup and the cluster have in common.

use std::time::Duration;

use tempfile::TempDir;

use super::{FAST_SYNC, LOGIN, PORT, Server, TESTS, arguments, new_dir, new_host, tls};

/// Options for a group of servers.
pub(crate) struct Setup<'a> {
    /// Additional options of each data server.
    pub(crate) server: &'a [&'a str],
    /// Additional lines in the config file of each sentinel.
    pub(crate) sentinel: &'a [&'a str],
    /// Whether the servers use TLS among themselves and for clients, at `tls::PORT`.
    pub(crate) tls: bool,
    /// A server that is silent for this long counts as down. Sentinels wait at least two seconds.
    pub(crate) down_after: Duration,
}

impl Default for Setup<'_> {
    fn default() -> Self {
        Self { server: &[], sentinel: &[], tls: false, down_after: Duration::from_secs(1) }
    }
}

/// The addresses and certificates of a group of servers.
pub(super) struct Network {
    pub(super) hosts: Vec<String>,
    /// The directory with the files of `tls::certify`, if the servers use TLS.
    pub(super) certificates: Option<TempDir>,
}

impl Network {
    /// Reserves addresses for `count` servers, and makes certificates if the setup uses TLS.
    pub(super) fn new(count: usize, setup: &Setup) -> Self {
        let hosts: Vec<String> = (0..count).map(|_| new_host()).collect();
        let certificates = setup.tls.then(new_dir);
        if let Some(dir) = &certificates {
            let names: Vec<String> = hosts.iter().map(|host| format!("IP:{host}")).collect();
            tls::certify(dir.path(), &names.join(","));
        }
        Self { hosts, certificates }
    }

    /// Returns the port that the servers use among themselves.
    pub(super) fn port(&self) -> u16 {
        if self.certificates.is_some() { tls::PORT } else { PORT }
    }

    /// Returns the scheme of the store's URL.
    pub(super) fn scheme(&self) -> &'static str {
        if self.certificates.is_some() { "rediss" } else { "redis" }
    }

    /// Returns the addresses of some servers in the form `h1:6390,h2:6390`.
    pub(super) fn addresses(&self, numbers: std::ops::Range<usize>) -> String {
        let address = |host: &String| format!("{host}:{}", self.port());
        self.hosts[numbers].iter().map(address).collect::<Vec<_>>().join(",")
    }

    /// Returns the lines that every config file of the group contains.
    pub(super) fn lines(&self) -> Vec<String> {
        let tls = self.certificates.as_ref().map(|dir| tls::lines(dir.path()));
        tls.unwrap_or_default().into_iter().chain([TESTS.into()]).collect()
    }

    /// Returns the arguments of a server: the common ones, `own`, and those of the setup.
    pub(super) fn arguments(&self, number: usize, own: &[&str], setup: &Setup) -> Vec<String> {
        let mut all = arguments(&self.hosts[number], &[&FAST_SYNC, own].concat());
        for line in self.lines() {
            all.extend(format!("--{line}").split(' ').map(str::to_owned));
        }
        all.extend(setup.server.iter().map(ToString::to_string));
        all
    }
}

impl Server {
    /// Starts a server of a group without waiting until it is ready.
    pub(super) fn in_group(program: &'static str, dir: TempDir, host: &str, arguments: Vec<String>) -> Self {
        let mut server = Self::launch(program, dir, host.to_owned(), arguments);
        server.login = Some(LOGIN);
        server
    }
}
