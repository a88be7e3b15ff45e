//! PostgreSQL servers and poolers for tests. They are stopped even if the test process is killed.

mod pooler;
mod shared;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) use self::pooler::Pooler;
pub(crate) use self::shared::{shared_pooler, shared_server};
use super::address::{PORT, new_host, new_prefix};
use super::commit_proxy::Proxy;
use super::database::{as_server, copy_data, give_to_server, new_dir, run_as_server, start_janitor};
use super::{Running, Store, certificates, command, finish, has, install, server_log, skipped, wait_for};

/// The directory where Debian installs the server's programs outside of the PATH.
const PROGRAMS: &str = "/usr/lib/postgresql";

/// The database user for the tests' own statements.
pub(crate) const ADMIN: &str = "postgres";

/// A running server on its own address. It is stopped on drop.
pub(crate) struct Server {
    dir: PathBuf,
    pub(crate) host: String,
    settings: Vec<String>,
    child: Child,
    /// A process that stops the server and removes its files once this process ends, however it ends.
    janitor: Option<Child>,
}

/// The location of a store: its tables.
pub(crate) struct Place {
    /// The server, if it belongs to the test.
    own: Option<Server>,
    /// The address of the server.
    host: String,
    /// Whether dlock connects through a pooler.
    pooled: bool,
    prefix: String,
}

/// Creates certificates in a server's directory, with permissions that let the server read them. See
/// [`certificates::certify`].
pub(crate) fn certify(server: &Server, names: &str) {
    certificates::certify(&server.dir, names);
    for name in ["server.pem", "server.key", "ca.pem"] {
        give_to_server(&server.path(name));
    }
}

/// Returns the path of a PostgreSQL program, or `None` if it is not installed.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let versions = fs::read_dir(PROGRAMS).into_iter().flatten().flatten();
    let mut versions: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    versions.sort();
    folders.extend(versions.into_iter().rev());
    folders.into_iter().map(|folder| folder.join(name)).find(|program| program.is_file())
}

/// Returns whether PostgreSQL is installed, after an attempt to install it.
///
/// If it is missing, the test is reported as skipped. With `DLOCK_DEMAND_ALL` set it fails instead.
pub(crate) fn has_postgres() -> bool {
    let is_there = || program("postgres").is_some();
    is_there() || (install("postgres") && is_there()) || skipped("postgres is not installed")
}

impl Proxy {
    /// Starts a proxy in front of a server.
    pub(crate) fn to(server: &Server) -> Self {
        Self::before(&server.host, b"COMMIT\0")
    }

    /// Returns the URL of a store behind the proxy.
    pub(crate) fn url(&self) -> String {
        format!("postgres://{ADMIN}@{}:{PORT}/postgres", self.host())
    }
}

/// Returns whether PgBouncer is installed.
pub(crate) fn has_pooler() -> bool {
    has("pgbouncer")
}

/// Runs a test on the shared server. `DLOCK_TEST_POOLER=all` puts a pooler in front of it.
pub(crate) fn on_a_share(test: fn(&Store)) {
    if std::env::var_os("DLOCK_TEST_POOLER").is_some_and(|which| which == "all") {
        return through_a_pooler(test);
    }
    if has_postgres() {
        test(&Store::on_postgres());
    }
}

/// Runs a test on the shared server behind a pooler.
pub(crate) fn through_a_pooler(test: fn(&Store)) {
    if has_postgres() && has_pooler() {
        test(&Store::on_pooler());
    }
}

/// Returns the data directory of a new cluster, which is created once and copied for each server.
fn template() -> &'static Path {
    static TEMPLATE: OnceLock<PathBuf> = OnceLock::new();
    TEMPLATE.get_or_init(|| {
        let dir = new_dir();
        let data = dir.join("data");
        let initdb = program("initdb").expect("PostgreSQL includes this program");
        run_as_server(
            &initdb,
            &["-D", &data.display().to_string(), "-A", "trust", "-U", ADMIN, "--no-sync", "-E", "UTF8"],
        );
        std::mem::forget(start_janitor(&dir));
        data
    })
}

impl Server {
    /// Starts a server with additional settings, and waits until it is ready.
    pub(crate) fn start(settings: &[&str]) -> Self {
        let dir = new_dir();
        copy_data(template(), &dir);
        Self::start_on(dir, settings)
    }

    /// Starts a standby that follows another server until it is promoted.
    pub(crate) fn standby_of(primary: &Self) -> Self {
        let dir = new_dir();
        let data = dir.join("data").display().to_string();
        let copy = program("pg_basebackup").expect("PostgreSQL includes this program");
        let port = PORT.to_string();
        let from = ["-h", &primary.host, "-p", &port, "-U", ADMIN, "-D", &data, "-R", "-c", "fast", "-N"];
        run_as_server(&copy, &from);
        Self::start_on(dir, &["wal_receiver_status_interval=1"])
    }

    /// Starts a server with the files in `dir`.
    fn start_on(dir: PathBuf, settings: &[&str]) -> Self {
        let host = new_host();
        // Without fsync the tests are faster. They do not cover a crash of the machine.
        let usual = ["fsync=off", "max_connections=800", "shared_buffers=16MB"];
        let mut all: Vec<String> = [&usual, settings].concat().into_iter().map(str::to_owned).collect();
        let sockets = format!("unix_socket_directories={}", dir.display());
        all.extend([format!("listen_addresses={host}"), format!("port={PORT}"), sockets]);
        let janitor = Some(start_janitor(&dir));
        let child = spawn(&host, &dir, &all);
        let server = Self { dir, host, settings: all, child, janitor };
        server.await_ready();
        server
    }

    /// Returns the URL of a store on this server.
    pub(crate) fn url(&self) -> String {
        format!("postgres://{ADMIN}@{}:{PORT}/postgres", self.host)
    }

    /// Returns the path of a file in the server's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).expect("a log")
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Returns the server's main process and its children.
    fn processes(&self) -> Vec<Pid> {
        let pid = self.pid();
        let children = super::children_of(pid.as_raw()).into_iter().map(Pid::from_raw);
        std::iter::once(pid).chain(children).collect()
    }

    /// Stops all processes. Connections stay open, but get no answers.
    pub(crate) fn freeze(&self) {
        // The main process comes first, so that it starts no new ones.
        for pid in self.processes() {
            let _ = kill(pid, Signal::SIGSTOP);
        }
    }

    pub(crate) fn thaw(&self) {
        for pid in self.processes() {
            let _ = kill(pid, Signal::SIGCONT);
        }
    }

    /// Stops the server immediately, as a crash would.
    pub(crate) fn kill(&mut self) {
        self.thaw();
        // If the server has ended, another process may have its id now.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill(self.pid(), Signal::SIGQUIT);
            let _ = self.child.wait();
        }
    }

    /// Restarts the server at the same address with the files that it left, without waiting until it is ready.
    pub(crate) fn launch_again(&mut self) {
        self.child = spawn(&self.host, &self.dir, &self.settings);
    }

    /// Runs SQL statements, and returns their output: one row per line, with `|` between the values.
    #[track_caller]
    pub(crate) fn ask(&self, sql: &str) -> String {
        ask(&self.host, sql)
    }

    /// Runs SQL statements that may fail.
    pub(crate) fn try_ask(&self, sql: &str) -> Result<String, String> {
        try_ask(&self.host, sql)
    }

    /// Starts a client that prints a line once it is connected, and then runs the statements of its stdin.
    pub(crate) fn session(&self) -> Running {
        Running::start(client(&self.host).args(["-c", "SELECT 1", "-f", "-"]))
    }

    /// Returns a dump of the database as SQL statements.
    pub(crate) fn dump(&self) -> String {
        let dump = program("pg_dump").expect("PostgreSQL includes this program");
        let mut dump = command(dump.to_str().expect("its path is UTF-8"));
        dump.args(["-h", &self.host, "-p", &PORT.to_string(), "-U", ADMIN, "--inserts", "--no-owner", "postgres"]);
        finish(&mut dump).stdout
    }

    pub(crate) fn await_ready(&self) {
        wait_for("the server to accept connections", || self.try_ask("SELECT 1").is_ok());
    }
}

fn spawn(host: &str, dir: &Path, settings: &[String]) -> Child {
    let mut server = as_server(&program("postgres").expect("PostgreSQL is installed"), Signal::SIGQUIT);
    server.arg("-D").arg(dir.join("data")).current_dir(dir);
    server.args(settings.iter().flat_map(|setting| ["-c", setting]));
    let log = server_log::open(dir, host);
    server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    server.spawn().expect("the server starts")
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        // Closing its stdin tells it to clean up.
        if let Some(mut janitor) = self.janitor.take() {
            drop(janitor.stdin.take());
            let _ = janitor.wait();
        }
    }
}

#[track_caller]
fn ask(host: &str, sql: &str) -> String {
    try_ask(host, sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn client(host: &str) -> Command {
    let psql = program("psql").expect("PostgreSQL includes this program");
    let mut psql = command(psql.to_str().expect("its path is UTF-8"));
    psql.args(["-XqAt", "-v", "ON_ERROR_STOP=1", "-h", host, "-p", &PORT.to_string(), "-U", ADMIN, "-d", "postgres"]);
    psql.env("PGCONNECT_TIMEOUT", "20");
    psql
}

fn try_ask(host: &str, sql: &str) -> Result<String, String> {
    let done = finish(client(host).args(["-c", sql]));
    if done.status.success() { Ok(done.stdout.trim_end().to_owned()) } else { Err(done.stderr) }
}

impl Place {
    #[track_caller]
    fn ask(&self, sql: &str) -> String {
        ask(&self.host, &sql.replace("TABLE", &self.prefix))
    }

    /// Returns all keys that have a record.
    pub(super) fn keys(&self) -> Vec<String> {
        let there = self.ask("SELECT to_regclass('TABLE')");
        let keys = if there.is_empty() { String::new() } else { self.ask("SELECT key FROM TABLE ORDER BY key") };
        keys.lines().map(str::to_owned).collect()
    }

    /// Returns all data besides records: the liveness rows of holders and waiters.
    pub(super) fn leftovers(&self) -> Vec<String> {
        self.ask("SELECT lease FROM TABLE_life").lines().map(str::to_owned).collect()
    }

    /// Returns whether a dlock waits for a notification. Behind a pooler, returns whether it polls.
    pub(super) fn is_asleep(&self, dlock: &Running) -> bool {
        let own_addresses = super::tcp::local_addresses(dlock.pid().as_raw());
        if self.pooled {
            return own_addresses.len() > 1;
        }
        let ports = own_addresses.iter().filter_map(|(local, _)| local.rsplit(':').next());
        let ports = ports.collect::<Vec<_>>().join(", ");
        let asleep = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE client_port IN (-1, {ports}) AND state = 'idle' \
             AND query LIKE 'SELECT record, %'"
        );
        own_addresses.len() > 1 && self.ask(&asleep) != "0"
    }

    /// Returns a shell command that deletes the record of a key.
    pub(crate) fn loss(&self, key: &str) -> String {
        let psql = program("psql").expect("PostgreSQL includes this program");
        let (psql, host, prefix) = (psql.display(), &self.host, &self.prefix);
        format!("{psql} -Xq -h {host} -p {PORT} -U {ADMIN} -d postgres -c \"DELETE FROM {prefix} WHERE key = '{key}'\"")
    }

    /// Returns the name of the store in the output of `dlock status`.
    pub(super) fn identity(url: &str) -> String {
        let (_, rest) = url.split_once('@').expect("it has a user");
        if rest.contains('?') { format!("postgres://{rest}") } else { format!("postgres://{rest}?prefix=dlock") }
    }
}

impl Store {
    /// Returns a store on the shared server.
    pub(crate) fn on_postgres() -> Self {
        let server = shared_server();
        Self::in_tables(server.url(), server.host.clone(), None, false)
    }

    /// Returns a store on the shared server behind a pooler in transaction mode.
    pub(crate) fn on_pooler() -> Self {
        Self::in_tables(shared_pooler().url(), shared_server().host.clone(), None, true)
    }

    /// Returns a store on a server that belongs to the test.
    pub(crate) fn on_own_postgres(server: Server) -> Self {
        Self::in_tables(server.url(), server.host.clone(), Some(server), false)
    }

    fn in_tables(url: String, host: String, own: Option<Server>, pooled: bool) -> Self {
        let prefix = if own.is_some() { "dlock".into() } else { new_prefix() };
        let url = if own.is_some() { url } else { format!("{url}?prefix={prefix}") };
        Self { url, postgres: Some(Place { own, host, pooled, prefix }), ..Self::new() }
    }

    /// Returns the store's location. Fails if the store is not in PostgreSQL.
    #[track_caller]
    pub(crate) fn place(&self) -> &Place {
        self.postgres.as_ref().expect("the store is in PostgreSQL")
    }

    /// Returns whether the store is behind a pooler in transaction mode.
    pub(crate) fn is_pooled(&self) -> bool {
        self.postgres.as_ref().is_some_and(|place| place.pooled)
    }

    /// Returns the name of the store's main table.
    pub(crate) fn prefix_of_tables(&self) -> &str {
        &self.place().prefix
    }

    /// Returns the server that belongs to the test.
    #[track_caller]
    pub(crate) fn postgres(&self) -> &Server {
        self.place().own.as_ref().expect("a server of its own")
    }

    #[track_caller]
    pub(crate) fn postgres_mut(&mut self) -> &mut Server {
        self.postgres.as_mut().and_then(|place| place.own.as_mut()).expect("a server of its own")
    }

    /// Runs SQL statements as the administrator. `TABLE` stands for the name of the store's table.
    #[track_caller]
    pub(crate) fn sql(&self, sql: &str) -> String {
        self.place().ask(sql)
    }
}
