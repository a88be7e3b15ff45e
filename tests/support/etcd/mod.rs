//! etcd servers for tests. Each listens on its own address and is killed when the test ends.

pub(crate) mod client;
mod cluster;
pub(crate) mod front;
mod place;
pub(crate) mod proxy;
mod shared;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

pub(crate) use self::cluster::{Cluster, leader};
pub(crate) use self::place::Place;
pub(crate) use self::shared::{shared_cluster, shared_server};
use super::address::{PORT, new_host};
use super::certificates::certify;
use super::programs::{installed, is_in_tier};
use super::shared::in_memory;
use super::wall_clock::WallClock;
use super::{Done, Store, command, finish, has, server_log, wait_for};

/// The etcd version of Debian, which is the oldest supported one.
pub(crate) const ETCD_3_4: &str = "etcd";

/// A newer version.
pub(crate) const ETCD_3_5: &str = "etcd-3.5";

/// Returns the newest version in the tier of this run.
pub(crate) fn usual_etcd() -> &'static str {
    if is_in_tier(ETCD_3_5) { ETCD_3_5 } else { ETCD_3_4 }
}

/// The port that the servers of a cluster use among themselves.
const PEERS: u16 = PORT + 2;

/// A running server. It is killed on drop.
pub(crate) struct Server {
    program: &'static str,
    dir: TempDir,
    pub(crate) host: String,
    settings: Vec<String>,
    child: Child,
}

/// Runs a test on a store on shared servers, if etcd is installed.
///
/// `DLOCK_TEST_ETCD` selects other servers: `old` the oldest supported version, `cluster` three servers, and
/// `oldcluster` both.
pub(crate) fn on_a_share(test: fn(&Store)) {
    let which = std::env::var("DLOCK_TEST_ETCD").unwrap_or_default();
    let program = if which.starts_with("old") { ETCD_3_4 } else { usual_etcd() };
    if !has(program) {
        return;
    }
    if which.ends_with("cluster") {
        return test(&Store::on_etcd_cluster(shared_cluster(program)));
    }
    test(&Store::on_etcd(program));
}

/// Runs a test for the versions of this tier in parallel, if they are installed. The test gets the name of the program.
pub(crate) fn on_both(test: impl Fn(&'static str) + Sync) {
    std::thread::scope(|scope| {
        for program in installed([ETCD_3_5, ETCD_3_4]) {
            let test = &test;
            scope.spawn(move || test(program));
        }
    });
}

impl Server {
    /// Starts a server with additional settings, and waits until it is ready.
    pub(crate) fn start(program: &'static str, settings: &[&str]) -> Self {
        Self::start_at(program, &new_host(), settings)
    }

    /// Starts a server at this address.
    pub(crate) fn start_at(program: &'static str, host: &str, settings: &[&str]) -> Self {
        let server = Self::launch(program, host, settings);
        wait_for("the server to accept connections", || server.is_ready());
        server
    }

    /// Starts a server without waiting until it is ready.
    fn launch(program: &'static str, host: &str, settings: &[&str]) -> Self {
        let dir = in_memory();
        let scheme = if settings.contains(&"--cert-file") { "https" } else { "http" };
        let client = format!("{scheme}://{host}:{PORT}");
        let peers = format!("http://{host}:{PEERS}");
        let name = name(host);
        let alone = format!("{name}={peers}");
        let data = dir.path().join("data").display().to_string();
        let mut all: Vec<&str> = vec!["--name", &name, "--data-dir", &data];
        // Checking a password takes a lot of processor time with the default cost.
        all.extend(["--bcrypt-cost", "4"]);
        all.extend(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        all.extend(["--listen-peer-urls", &peers]);
        if !settings.contains(&"--initial-cluster") {
            all.extend(["--initial-advertise-peer-urls", &peers, "--initial-cluster", &alone]);
        }
        all.extend(settings);
        let settings: Vec<String> = all.into_iter().map(str::to_owned).collect();
        let child = spawn(program, host, &dir, &settings);
        Self { program, dir, host: host.to_owned(), settings, child }
    }

    /// Returns the URL of a store on this server.
    pub(crate) fn url(&self) -> String {
        format!("etcd://{}:{PORT}", self.host)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Stops the process. Its connections stay open, but get no answers.
    pub(crate) fn freeze(&self) {
        kill(self.pid(), Signal::SIGSTOP).expect("it runs");
    }

    pub(crate) fn thaw(&self) {
        kill(self.pid(), Signal::SIGCONT).expect("it runs");
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Restarts the server at the same address, with the files that it left.
    pub(crate) fn start_again(&mut self) {
        self.child = spawn(self.program, &self.host, &self.dir, &self.settings);
        wait_for("the server to accept connections", || self.is_ready());
    }

    /// Replaces the server's data with a snapshot, with further options for `etcdctl`. The server must not be running.
    #[track_caller]
    pub(crate) fn restore(&self, snapshot: &str, options: &[&str]) {
        let data = self.dir.path().join("data");
        fs::remove_dir_all(&data).expect("the server had data");
        let setting = |name: &str| {
            let mut words = self.settings.iter().skip_while(|word| *word != name);
            words.nth(1).expect("each server has this setting").clone()
        };
        let data = data.display().to_string();
        let names = ["--name", "--initial-cluster", "--initial-advertise-peer-urls"];
        let mut args = vec!["snapshot", "restore", snapshot, "--data-dir", &data];
        let values = names.map(setting);
        args.extend(names.iter().zip(&values).flat_map(|(name, value)| [*name, value.as_str()]));
        args.extend(options);
        self.must(&args);
    }

    /// Returns the server's log.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Returns whether the server answers requests.
    pub(crate) fn is_up(&self) -> bool {
        client::try_ask(&self.host, "kv/range", &json!({ "key": "AA==" })).is_some()
    }

    /// Runs `etcdctl` on this server.
    pub(crate) fn etcdctl(&self, args: &[&str]) -> Done {
        etcdctl(self.program, &self.host, args)
    }

    /// Runs `etcdctl`, and fails unless it succeeds.
    #[track_caller]
    pub(crate) fn must(&self, args: &[&str]) {
        let done = self.etcdctl(args);
        assert!(done.status.success(), "etcdctl {args:?}: {done:#?}");
    }

    /// Enables authentication, and creates the user `root` with all permissions.
    #[track_caller]
    pub(crate) fn enable_auth(&self, password: &str) {
        self.must(&["user", "add", &format!("root:{password}")]);
        self.must(&["user", "grant-role", "root", "root"]);
        self.must(&["auth", "enable"]);
    }

    /// Returns whether a single server is ready.
    ///
    /// With TLS this uses the server's log, because the client of the tests does not support TLS.
    fn is_ready(&self) -> bool {
        if self.settings.iter().any(|setting| setting == "--cert-file") {
            return std::net::TcpStream::connect((&*self.host, PORT)).is_ok()
                && self.log().contains("ready to serve client requests");
        }
        // A server that rejects the request without a login is ready as well.
        client::try_ask(&self.host, "kv/range", &json!({ "key": "AA==" })).is_some_and(|answer| {
            let refused = answer["message"].as_str().is_some_and(|words| words.contains("user name is empty"));
            refused || answer["code"].is_null()
        })
    }
}

/// Creates certificates as [`certify`] does. That of the server is also valid for a client whose clock is hours behind.
pub(crate) fn certify_since_yesterday(dir: &Path, host: &str) {
    certify(dir, &format!("IP:{host}"));
    let sign = "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -out server.pem -days 3 -extfile names";
    fs::write(dir.join("names"), format!("subjectAltName=IP:{host}\n")).expect("a file");
    let done =
        finish(WallClock::new(&Store::new()).shift(command("openssl").args(sign.split(' ')), -86_400).current_dir(dir));
    assert!(done.status.success(), "{done:#?}");
}

/// Returns the name of a server in its cluster.
fn name(host: &str) -> String {
    format!("e-{host}")
}

fn spawn(program: &'static str, host: &str, dir: &TempDir, settings: &[String]) -> Child {
    let log = server_log::open(dir.path(), host);
    let mut server = command(program);
    server.args(settings).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    server.process_group(0);
    server.spawn().expect("the server starts")
}

/// Runs the `etcdctl` that belongs to a server program.
pub(crate) fn etcdctl(program: &str, host: &str, args: &[&str]) -> Done {
    let mut client = command(&program.replace("etcd", "etcdctl"));
    client.env("ETCDCTL_API", "3").args(["--endpoints", &format!("http://{host}:{PORT}")]).args(args);
    finish(client.stdin(Stdio::null()))
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
