//! Redis and Valkey servers for tests. Each listens on its own address and is killed when the test ends.

mod cluster;
mod group;
mod nodes;
mod sentinel;
mod shared;
pub(crate) mod tls;

use std::collections::HashMap;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, SystemTime};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redis::{Commands as _, Connection, FromRedisValue, RedisResult, Value};
use tempfile::TempDir;

pub(crate) use self::cluster::Cluster;
pub(crate) use self::group::Setup;
pub(crate) use self::nodes::ServerList;
pub(crate) use self::sentinel::Sentinels;
pub(crate) use self::shared::{shared_cluster, shared_nodes, shared_sentinels};
use super::address::new_prefix;
pub(crate) use super::address::{PORT, new_host};
use super::tcp::local_addresses;
use super::{Running, Store, command, finish, has, server_log, state, wait_for};
use crate::support::programs::installed;

/// The Redis version of Debian.
pub(crate) const REDIS: &str = "redis-server";

/// The oldest supported Redis, from `PyPI`.
pub(crate) const REDIS_6: &str = "redis-server-6.2";

/// A newer Redis than that of Debian.
pub(crate) const REDIS_8: &str = "redis-server-8";

/// Valkey.
pub(crate) const VALKEY: &str = "valkey-server";

/// A running server. It is killed on drop.
pub(crate) struct Server {
    program: &'static str,
    dir: TempDir,
    /// Its loopback address. Each server has its own, so tests do not compete for ports.
    pub(crate) host: String,
    arguments: Vec<String>,
    /// The user name and password that the test needs, if any.
    login: Option<[&'static str; 2]>,
    has_true_uptime: bool,
    child: Child,
}

/// The servers behind a store.
pub(crate) enum Servers {
    /// A server that belongs to the test.
    Own(Server),
    /// A Sentinel setup that all tests share.
    Sentinels(&'static Sentinels),
    /// A cluster that all tests share.
    Cluster(&'static Cluster),
    /// Independent servers that all tests share.
    ServerList(&'static ServerList),
}

/// The ACL rule of the user for the tests' own commands. It has all rights and accepts any password.
const TESTS: &str = "user tests on nopass ~* &* +@all";

/// The login of that user.
const LOGIN: [&str; 2] = ["tests", "any"];

/// Options that make replicas synchronise without delay.
const FAST_SYNC: [&str; 6] =
    ["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"];

/// Runs a test on a new server, if that program is installed.
pub(crate) fn on_a_server(program: &'static str, test: fn(&Store)) {
    if has(program) {
        test(&Store::on(Server::start(program, &[])));
    }
}

/// Runs a test on a single Redis server.
///
/// With `DLOCK_TEST_REDIS` set to `valkey`, `sentinel`, `cluster` or `ring` it runs there instead.
pub(crate) fn on_the_usual_servers(test: fn(&Store)) {
    match &*std::env::var("DLOCK_TEST_REDIS").unwrap_or_default() {
        "" => on_a_server(REDIS, test),
        "valkey" => on_a_server(VALKEY, test),
        "sentinel" => on_a_share(Store::on_sentinels, test),
        "cluster" => on_a_share(Store::on_cluster, test),
        "ring" => on_a_share(Store::on_ring, test),
        other => panic!("DLOCK_TEST_REDIS is valkey, sentinel, cluster or ring, and not {other:?}"),
    }
}

/// Runs a test on a store that uses shared servers, if Redis is installed.
pub(crate) fn on_a_share(make: fn() -> Store, test: fn(&Store)) {
    if has(REDIS) {
        test(&make());
    }
}

/// Runs a test on a new quorum of three nodes, one of which is down.
pub(crate) fn on_a_bare_quorum(test: fn(&Store)) {
    if has(REDIS) {
        let mut nodes = ServerList::start(REDIS, 3, &[]);
        let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
        // The first request sets up the quorum, and needs all nodes.
        store.run(&["run", "first", "--", "true"]).is(0, "", "");
        nodes.0[2].kill();
        test(&store);
    }
}

/// Runs a test for Redis and for Valkey in parallel, if they are installed. The test gets the name of the program.
pub(crate) fn on_each(test: impl Fn(&'static str) + Sync) {
    thread::scope(|scope| {
        for program in installed([REDIS, VALKEY]) {
            let test = &test;
            scope.spawn(move || test(program));
        }
    });
}

/// Runs a test on a new Redis server and on a new Valkey server in parallel, if they are installed.
pub(crate) fn on_both(test: impl Fn(&Store) + Sync) {
    on_both_with(&[], |store| test(store));
}

/// Runs a test like `on_both`, with additional server options.
pub(crate) fn on_both_with(options: &[&str], test: impl Fn(&mut Store) + Sync) {
    thread::scope(|scope| {
        for program in installed([REDIS, VALKEY]) {
            scope.spawn(|| test(&mut Store::on(Server::start(program, options))));
        }
    });
}

impl Server {
    /// Starts a server with additional options, and waits until it is ready.
    ///
    /// It reports an uptime of a minute, also after a restart. So it grants keys at once; see [`Self::keep_true_uptime`].
    pub(crate) fn start(program: &'static str, options: &[&str]) -> Self {
        Self::start_at(program, &new_host(), options)
    }

    /// Starts a server at this address.
    pub(crate) fn start_at(program: &'static str, host: &str, options: &[&str]) -> Self {
        let server = Self::launch(program, new_dir(), host.to_owned(), arguments(host, options));
        server.await_ready();
        server
    }

    /// Starts a server without waiting until it is ready.
    fn launch(program: &'static str, dir: TempDir, host: String, arguments: Vec<String>) -> Self {
        let child = spawn(program, &host, &dir, &arguments, false);
        Self { program, dir, host, arguments, login: None, has_true_uptime: false, child }
    }

    /// Returns the URL of a store on this server.
    pub(crate) fn url(&self) -> String {
        format!("redis://{}:{PORT}", self.host)
    }

    /// Returns the name of its program.
    pub(crate) fn program(&self) -> &'static str {
        self.program
    }

    /// Returns the path of a file in the server's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("it runs");
    }

    /// Stops the process. Its connections stay open, but get no answers.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    pub(crate) fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Lets the server report its true uptime after its next restart.
    pub(crate) fn keep_true_uptime(&mut self) {
        self.has_true_uptime = true;
    }

    /// Waits until a request has begun a grace on this server, and ends that grace.
    pub(crate) fn end_grace(&self) {
        let mut own = self.connection();
        wait_for("a grace", || {
            let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is later").as_micros();
            let mut names: Vec<String> = own.keys("*:server*").expect("the server lists its keys");
            names.retain(|name| own.hget(name, "grace_end").is_ok_and(|end: u64| u128::from(end) > now));
            for name in &names {
                self.ask(&["HSET", name, "grace_end", "0"]);
            }
            !names.is_empty()
        });
    }

    /// Restarts the server at the same address, with the files that it left.
    pub(crate) fn start_again(&mut self) {
        self.child = spawn(self.program, &self.host, &self.dir, &self.arguments, self.has_true_uptime);
        self.await_ready();
    }

    /// Opens a connection for the test itself.
    pub(crate) fn connection(&self) -> Connection {
        // With `maxclients`, the server may still count a connection that has just been closed.
        let mut connection = None;
        wait_for("the server to accept a connection", || {
            connection = self.try_connect().ok();
            connection.is_some()
        });
        connection.expect("the wait has ended")
    }

    fn try_connect(&self) -> RedisResult<Connection> {
        let login = self.login.map_or_else(String::new, |[user, password]| format!("{user}:{password}@"));
        let client = redis::Client::open(self.url().replace("//", &format!("//{login}"))).expect("a URL");
        client.get_connection_with_timeout(Duration::from_secs(20))
    }

    /// Runs a command, and fails if the server does.
    pub(crate) fn ask(&self, words: &[&str]) -> Value {
        self.try_ask(words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// Runs a command on a server that may be down or not ready yet.
    pub(crate) fn try_ask<T: FromRedisValue>(&self, words: &[&str]) -> RedisResult<T> {
        redis::cmd(words[0]).arg(&words[1..]).query(&mut self.try_connect()?)
    }

    /// Returns whether the process runs and is not frozen.
    fn is_awake(&self) -> bool {
        state(self.pid().as_raw()).is_some_and(|state| !['T', 'Z', 'X'].contains(&state))
    }

    /// Returns all keys of database 0, sorted. Leaves out those in which the server notes its life.
    pub(crate) fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.connection().keys("*").expect("the server lists its keys");
        keys.retain(|key| !key.split(":{").next().is_some_and(|name| name.ends_with(":server")));
        keys.sort();
        keys
    }

    /// Returns the fields of a lock's record.
    pub(crate) fn record(&self, key: &str) -> HashMap<String, String> {
        self.connection().hgetall(format!("dlock:{{{key}}}:record")).expect("it is a hash")
    }

    /// Returns whether the key is currently offered to a waiter.
    pub(crate) fn has_offered(&self, key: &str) -> bool {
        self.record(key).keys().any(|field| field.starts_with("o:"))
    }

    /// Returns how often each command was called, including calls by scripts.
    pub(crate) fn all_calls(&self) -> HashMap<String, u64> {
        let stats: String =
            redis::cmd("INFO").arg("commandstats").query(&mut self.connection()).expect("the server answers");
        let command = |line: &str| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            let calls = rest.split(',').next()?.parse().expect("a number");
            Some((name.to_owned(), calls))
        };
        stats.lines().filter_map(command).collect()
    }

    /// Returns how often a command was called.
    pub(crate) fn calls(&self, command: &str) -> u64 {
        self.all_calls().get(command).copied().unwrap_or(0)
    }

    /// Returns the addresses of the clients that are blocked in BLPOP.
    pub(crate) fn sleepers(&self) -> Vec<String> {
        let list =
            redis::cmd("CLIENT").arg("LIST").query::<String>(&mut self.connection()).expect("the server answers");
        let asleep = list.lines().filter(|client| client.contains(" cmd=blpop "));
        let address = |client: &str| client.split(' ').find_map(|word| word.strip_prefix("addr=")).map(str::to_owned);
        asleep.filter_map(address).collect()
    }

    fn await_ready(&self) {
        wait_for("the server to listen", || TcpStream::connect((&*self.host, PORT)).is_ok());
        // Tests of a single server check how it loads its data and count its commands. So only wait for groups.
        let in_group = self.login.is_some();
        let loads = || self.try_ask::<Value>(&["PING"]).is_err_and(|error| error.code() == Some("LOADING"));
        wait_for("the server to load its data", || !in_group || !loads());
    }
}

/// The compiled `old_server.c`.
static OLD_SERVER: LazyLock<PathBuf> = LazyLock::new(|| {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/redis/old_server.c");
    let library = PathBuf::from(concat!(env!("CARGO_TARGET_TMPDIR"), "/old_server.so"));
    // Servers of another run may use the present file.
    let new = library.with_extension(std::process::id().to_string());
    finish(command("cc").args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", source, "-o"]).arg(&new))
        .is(0, "", "");
    std::fs::rename(new, &library).expect("the library can be replaced");
    library
});

/// Creates a directory for a server.
fn new_dir() -> TempDir {
    tempfile::tempdir().expect("a directory for the server")
}

/// Returns the arguments of a server at `host`.
fn arguments(host: &str, options: &[&str]) -> Vec<String> {
    let port = PORT.to_string();
    let own = ["--bind", host, "--port", &port, "--save", ""];
    own.iter().chain(options).map(ToString::to_string).collect()
}

fn spawn(program: &str, host: &str, dir: &TempDir, arguments: &[String], has_true_uptime: bool) -> Child {
    // Without SIGXFSZ, a server at its file size limit gets an error, as on a full disk, and keeps running.
    let mut server = command("env");
    server.args(["--ignore-signal=XFSZ", program]).args(arguments).current_dir(dir.path());
    if !has_true_uptime {
        server.env("LD_PRELOAD", &*OLD_SERVER);
    }
    let log = || server_log::open(dir.path(), host);
    server.stdin(Stdio::null()).stdout(log()).stderr(log());
    server.spawn().expect("the server starts")
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Store {
    /// Returns a store on this server.
    pub(crate) fn on(server: Server) -> Self {
        Self { url: server.url(), servers: Some(Servers::Own(server)), ..Self::new() }
    }

    /// Returns a store on the shared Sentinel setup.
    pub(crate) fn on_sentinels() -> Self {
        let group = shared_sentinels();
        Self { url: with_prefix(&group.url()), servers: Some(Servers::Sentinels(group)), ..Self::new() }
    }

    /// Returns a store on the shared cluster.
    pub(crate) fn on_cluster() -> Self {
        let group = shared_cluster();
        Self { url: with_prefix(&group.url()), servers: Some(Servers::Cluster(group)), ..Self::new() }
    }

    /// Returns a store on a ring of shared servers.
    pub(crate) fn on_ring() -> Self {
        let nodes = shared_nodes();
        let url = with_prefix(&nodes.url("ring", some_nodes()));
        Self { url, servers: Some(Servers::ServerList(nodes)), ..Self::new() }
    }

    /// Returns a store on a quorum of shared servers.
    pub(crate) fn on_quorum() -> Self {
        let nodes = shared_nodes();
        Self {
            url: with_prefix(&nodes.url("quorum", some_nodes())),
            servers: Some(Servers::ServerList(nodes)),
            ..Self::new()
        }
    }

    /// Returns the server that belongs to this test. Fails for shared servers, which a test must not disturb.
    #[track_caller]
    pub(crate) fn server(&self) -> &Server {
        match &self.servers {
            Some(Servers::Own(server)) => server,
            Some(_) => panic!("this test needs its own server, but uses shared ones: {}", self.url),
            None => panic!("this test needs a server, but uses a directory: {}", self.url),
        }
    }

    #[track_caller]
    pub(crate) fn server_mut(&mut self) -> &mut Server {
        match &mut self.servers {
            Some(Servers::Own(server)) => server,
            _ => panic!("this test needs its own server: {}", self.url),
        }
    }

    /// Returns the servers that have the store's keys, or `None` for a lock directory.
    fn masters(&self) -> Option<Vec<&Server>> {
        self.servers.as_ref().map(|servers| match servers {
            Servers::Own(server) => vec![server],
            Servers::Sentinels(group) => vec![group.master()],
            Servers::Cluster(group) => group.masters(),
            Servers::ServerList(nodes) => nodes.0.iter().collect(),
        })
    }

    /// Returns all Redis keys of the store, or `None` for a lock directory.
    ///
    /// On a server of its own, these are all keys of the server.
    pub(super) fn keys(&self) -> Option<Vec<String>> {
        let mut keys: Vec<String> = self.masters()?.iter().flat_map(|server| server.keys()).collect();
        if !matches!(self.servers, Some(Servers::Own(_))) {
            keys.retain(|key| key.starts_with(&format!("{}:", self.prefix())));
        }
        Some(keys)
    }

    /// Returns whether a dlock is blocked until a server notifies it, or `None` for a lock directory.
    pub(super) fn is_asleep(&self, dlock: &Running) -> Option<bool> {
        let masters = self.masters()?;
        let own_addresses = local_addresses(dlock.pid().as_raw());
        let sleeps = |(local, peer): &(String, String)| {
            masters.iter().any(|server| server.host == *peer && server.sleepers().contains(local))
        };
        Some(own_addresses.iter().any(sleeps))
    }

    /// Returns a shell command that deletes the record of a key.
    pub(crate) fn loss(&self, key: &str) -> String {
        let name = format!("{}:{{{key}}}:record", self.prefix());
        let servers = match &self.servers {
            Some(Servers::Sentinels(group)) => vec![group.master()],
            Some(Servers::Cluster(group)) => vec![&group.nodes[group.master_of(&name)]],
            // Any of them may have the record.
            Some(Servers::ServerList(nodes)) => nodes.0.iter().collect(),
            _ => vec![self.server()],
        };
        let loss = |server: &Server| format!("redis-cli -h {} -p {PORT} DEL '{name}' >/dev/null", server.host);
        servers.into_iter().map(loss).collect::<Vec<_>>().join("; ")
    }

    /// Returns the prefix of the store's Redis keys.
    pub(crate) fn prefix(&self) -> &str {
        self.url.split_once("prefix=").map_or("dlock", |(_, prefix)| prefix)
    }

    /// Replaces the URL.
    pub(crate) fn at(mut self, url: &str) -> Self {
        self.url = url.into();
        self
    }
}

/// Returns the numbers of the shared servers that a store uses: three, or all five with `DLOCK_TEST_NODES=5`.
fn some_nodes() -> &'static [usize] {
    const ALL: &[usize] = &[0, 1, 2, 3, 4];
    if std::env::var_os("DLOCK_TEST_NODES").is_some_and(|count| count == "5") { ALL } else { &ALL[..3] }
}

/// Returns the URL with a prefix that no other test uses.
fn with_prefix(url: &str) -> String {
    format!("{url}?prefix={}", new_prefix())
}
