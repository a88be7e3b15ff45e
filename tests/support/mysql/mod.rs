//! MariaDB and MySQL servers for tests. They are stopped even if the test process is killed.

mod pooler;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) use self::pooler::Pooler;
use super::address::{PORT, new_host, new_prefix};
use super::database::{as_server, copy_data, new_dir, run_as_server, start_janitor};
use super::shared::start_shared;
use super::{Running, Store, command, finish, has, server_log, wait_for};

/// The database of the stores.
const DATABASE: &str = "locks";

/// The user of the stores. It has rights to this database alone.
const LOGIN: &str = "dlock:pass word";

/// The settings of a server that can have replicas.
pub(crate) const LOG: [&str; 2] = ["log-bin=log", "binlog-format=MIXED"];

/// Creates the users and the database. Statements of an `--init-file` end with the line.
const INIT: &str = "CREATE DATABASE IF NOT EXISTS locks;\n\
    CREATE USER IF NOT EXISTS 'admin'@'%' IDENTIFIED BY 'admin';\n\
    GRANT ALL ON *.* TO 'admin'@'%' WITH GRANT OPTION;\n\
    CREATE USER IF NOT EXISTS 'dlock'@'%' IDENTIFIED BY 'pass word';\n\
    GRANT ALL ON locks.* TO 'dlock'@'%';\n\
    CREATE USER IF NOT EXISTS 'shared'@'%';\n\
    GRANT ALL ON locks.* TO 'shared'@'%';\n";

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
    host: String,
    prefix: String,
}

/// Returns the name of the server's program: that of MariaDB, or the one in `DLOCK_TEST_MYSQL`.
fn program() -> String {
    std::env::var("DLOCK_TEST_MYSQL").unwrap_or_else(|_| "mariadbd".into())
}

/// Returns whether the server is MariaDB.
pub(crate) fn is_mariadb() -> bool {
    program() == "mariadbd"
}

/// Returns whether the server and a client are installed, after an attempt to install them.
pub(crate) fn has_mysql() -> bool {
    has(&program()) && has("mariadb")
}

/// Runs a test on the shared server.
pub(crate) fn on_a_share(test: fn(&Store)) {
    if has_mysql() {
        test(&Store::on_mysql());
    }
}

/// Returns the shared server.
pub(crate) fn shared_server() -> &'static Server {
    static SERVER: OnceLock<Server> = OnceLock::new();
    SERVER.get_or_init(|| start_shared(|| Server::start(&["max-connections=800"])))
}

/// Returns the data directory of a new server, which is created once and copied for each server.
fn template() -> &'static Path {
    static TEMPLATE: OnceLock<PathBuf> = OnceLock::new();
    TEMPLATE.get_or_init(|| {
        let dir = new_dir();
        let data = dir.join("data");
        let place = format!("--datadir={}", data.display());
        let own = format!("--tmpdir={}", dir.display());
        if is_mariadb() {
            let usual = ["--no-defaults", "--auth-root-authentication-method=normal", "--skip-test-db"];
            run_as_server(&find("mariadb-install-db"), &[&usual[..], &[&place, &own]].concat());
        } else {
            run_as_server(
                &find(&program()),
                &["--no-defaults", "--initialize-insecure", "--secure-file-priv=", &place, &own],
            );
        }
        std::mem::forget(start_janitor(&dir));
        data
    })
}

/// Returns the real path of a program. The user of the servers may have no access to a link in the clone.
fn find(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let programs = std::env::split_paths(&path).map(|folder| folder.join(name));
    let program = programs.into_iter().find(|program| program.is_file()).expect("the program is installed");
    program.canonicalize().expect("it exists")
}

impl Server {
    /// Starts a server with additional settings, and waits until it is ready. `$HOST` stands for its address.
    pub(crate) fn start(settings: &[&str]) -> Self {
        let dir = new_dir();
        copy_data(template(), &dir);
        // MySQL keeps its own id here. A replica needs another one than its primary.
        let _ = fs::remove_file(dir.join("data/auto.cnf"));
        fs::write(dir.join("init.sql"), INIT).expect("the directory can be written to");
        let host = new_host();
        let path = |name: &str| dir.join(name).display().to_string();
        // Without a sync for each commit the tests are faster. They do not cover a crash of the machine.
        let usual = ["innodb-flush-log-at-trx-commit=0", "sync-binlog=0", "innodb-buffer-pool-size=32M"];
        let mut all: Vec<String> = [&usual, settings].concat().into_iter().map(|name| format!("--{name}")).collect();
        for setting in &mut all {
            *setting = setting.replace("$HOST", &host);
        }
        all.extend([
            format!("--datadir={}", path("data")),
            // A server that starts deletes the temporary tables of all other servers in this directory.
            format!("--tmpdir={}", dir.display()),
            format!("--socket={}", path("socket")),
            format!("--pid-file={}", path("server.pid")),
            format!("--init-file={}", path("init.sql")),
            format!("--bind-address={host}"),
            format!("--port={PORT}"),
            "--skip-name-resolve".into(),
        ]);
        if !is_mariadb() {
            if !settings.contains(&LOG[0]) {
                all.push("--skip-log-bin".into());
            }
            all.extend(["--mysqlx=OFF", "--secure-file-priv="].map(str::to_owned));
        }
        let janitor = Some(start_janitor(&dir));
        let child = spawn(&host, &dir, &all);
        let server = Self { dir, host, settings: all, child, janitor };
        server.await_ready();
        server
    }

    /// Starts a read-only server that repeats all changes of this one, which needs the setting [`LOG`].
    pub(crate) fn replica(&self) -> Self {
        let replica = Self::start(&["server-id=2", "read-only=ON"]);
        let (from, start) =
            if is_mariadb() { ("MASTER", "START SLAVE") } else { ("REPLICATION SOURCE", "START REPLICA") };
        let word = from.rsplit(' ').next().expect("there is one");
        let key = if is_mariadb() { "" } else { ", GET_SOURCE_PUBLIC_KEY = 1" };
        let host = &self.host;
        let sql = format!(
            "CHANGE {from} TO {word}_HOST = '{host}', {word}_PORT = {PORT}, {word}_USER = 'admin', \
             {word}_PASSWORD = 'admin'{key}; {start}"
        );
        replica.try_ask(&sql).expect("the replica starts");
        replica
    }

    /// Starts the two nodes of a Galera cluster. Returns `None` if the server is not MariaDB.
    pub(crate) fn galera() -> Option<[Self; 2]> {
        let node = |others: &str| {
            Self::start(&[
                "wsrep-on=ON",
                "wsrep-provider=/usr/lib/galera/libgalera_smm.so",
                "wsrep-provider-options=gmcast.listen_addr=tcp://$HOST:4567;gcache.size=8M;pc.recovery=false",
                "wsrep-node-address=$HOST",
                &format!("wsrep-cluster-address=gcomm://{others}"),
                "binlog-format=ROW",
                "innodb-autoinc-lock-mode=2",
            ])
        };
        let first = (has_mysql() && is_mariadb()).then(|| node(""))?;
        let second = node(&first.host);
        let state = "SHOW STATUS LIKE 'wsrep_local_state_comment'";
        for node in [&first, &second] {
            wait_for("a node to join", || node.try_ask(state).is_ok_and(|state| state.ends_with("Synced")));
        }
        Some([first, second])
    }

    /// Returns the URL of a store on this server.
    pub(crate) fn url(&self) -> String {
        format!("mysql://{}@{}:{PORT}/{DATABASE}", LOGIN.replace(' ', "%20"), self.host)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Returns the path of a file in the server's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Stops the process. Connections stay open, but get no answers.
    pub(crate) fn freeze(&self) {
        let _ = kill(self.pid(), Signal::SIGSTOP);
    }

    pub(crate) fn thaw(&self) {
        let _ = kill(self.pid(), Signal::SIGCONT);
    }

    /// Kills the server.
    pub(crate) fn kill(&mut self) {
        // This does nothing if the server has ended: another process may have its id now.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Another process may soon have this id, and the janitor would stop it.
        let _ = fs::remove_file(self.path("server.pid"));
    }

    /// Restarts the server at the same address with the files that it left, without waiting until it is ready.
    pub(crate) fn launch_again(&mut self) {
        self.child = spawn(&self.host, &self.dir, &self.settings);
    }

    /// Shuts the server down, and starts it again with further settings. Waits until it is ready.
    pub(crate) fn restart_with(&mut self, settings: &[&str]) {
        kill(self.pid(), Signal::SIGTERM).expect("it runs");
        self.child.wait().expect("it is a child");
        self.settings.retain(|setting| !setting.starts_with("--init-file"));
        self.settings.extend(settings.iter().map(|name| format!("--{name}")));
        self.launch_again();
        self.await_ready();
    }

    /// Runs SQL statements that may fail.
    pub(crate) fn try_ask(&self, sql: &str) -> Result<String, String> {
        try_ask(&self.host, sql)
    }

    pub(crate) fn await_ready(&self) {
        wait_for("the server to accept connections", || try_ask(&self.host, "SELECT 1").is_ok());
    }
}

fn spawn(host: &str, dir: &Path, settings: &[String]) -> Child {
    let mut server = as_server(&find(&program()), Signal::SIGKILL);
    server.arg("--no-defaults").args(settings).current_dir(dir);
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

/// Returns a client of the administrator. It prints one row per line, with tabs between the values.
fn client(host: &str) -> Command {
    let mut client = command("mariadb");
    client.args([
        "--no-defaults",
        "-N",
        "-B",
        "--unbuffered",
        "--connect-timeout=20",
        "-h",
        host,
        "-P",
        &PORT.to_string(),
    ]);
    client.args(["-uadmin", "-padmin", DATABASE]);
    client
}

fn try_ask(host: &str, sql: &str) -> Result<String, String> {
    let done = finish(client(host).args(["-e", sql]));
    if done.status.success() { Ok(done.stdout.trim_end().to_owned()) } else { Err(done.stderr) }
}

impl Place {
    #[track_caller]
    fn ask(&self, sql: &str) -> String {
        let sql = sql.replace("$T", &self.prefix);
        try_ask(&self.host, &sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Returns all keys that have a record.
    pub(super) fn keys(&self) -> Vec<String> {
        let there = try_ask(&self.host, &format!("SHOW TABLES LIKE '{}'", self.prefix)).expect("the server answers");
        let keys = if there.is_empty() { String::new() } else { self.ask("SELECT name FROM $T ORDER BY name") };
        keys.lines().map(str::to_owned).collect()
    }

    /// Returns all data besides records: the liveness rows of holders and waiters.
    pub(super) fn leftovers(&self) -> Vec<String> {
        self.ask("SELECT lease FROM $T_life").lines().map(str::to_owned).collect()
    }

    /// Returns whether a dlock waits in the server.
    pub(super) fn is_asleep(&self, dlock: &Running) -> bool {
        let own_addresses = super::tcp::local_addresses(dlock.pid().as_raw());
        let is_own = |client: &str| own_addresses.iter().any(|(local, _)| local == client);
        // The columns are those of the manual: Id, User, Host, db, Command, Time, State, Info.
        self.ask("SHOW PROCESSLIST").lines().any(|session| {
            let columns: Vec<&str> = session.split('\t').collect();
            columns.len() > 6 && is_own(columns[2]) && columns[6] == "User lock"
        })
    }

    /// Returns a shell command that deletes the record of a key.
    pub(crate) fn loss(&self, key: &str) -> String {
        let (host, prefix) = (&self.host, &self.prefix);
        format!(
            "mariadb --no-defaults -h {host} -P {PORT} -uadmin -padmin {DATABASE} -e \"DELETE FROM {prefix} WHERE name = '{key}'\""
        )
    }

    /// Returns the name of the store in the output of `dlock status`.
    pub(super) fn identity(&self) -> String {
        format!("mysql://{}:{PORT}/{DATABASE}?prefix={}", self.host, self.prefix)
    }
}

impl Store {
    /// Returns a store on the shared server.
    pub(crate) fn on_mysql() -> Self {
        let (server, prefix) = (shared_server(), new_prefix());
        let url = format!("{}?prefix={prefix}", server.url());
        Self { url, mysql: Some(Place { own: None, host: server.host.clone(), prefix }), ..Self::new() }
    }

    /// Returns a store on a server that belongs to the test.
    pub(crate) fn on_own_mysql(server: Server) -> Self {
        let (url, host) = (server.url(), server.host.clone());
        Self { url, mysql: Some(Place { own: Some(server), host, prefix: "dlock".into() }), ..Self::new() }
    }

    /// Returns the same store at another address, with a connection that can be read.
    pub(crate) fn mysql_at(&self, host: &str) -> Self {
        let own = &self.mysql.as_ref().expect("the store is in MySQL").host;
        Self::new().at_url(&format!("{}&ssl-mode=DISABLED", self.url().replace(&**own, host)))
    }

    /// Returns the server that belongs to the test.
    #[track_caller]
    pub(crate) fn mysql(&self) -> &Server {
        self.mysql.as_ref().and_then(|place| place.own.as_ref()).expect("a server of its own")
    }

    #[track_caller]
    pub(crate) fn mysql_mut(&mut self) -> &mut Server {
        self.mysql.as_mut().and_then(|place| place.own.as_mut()).expect("a server of its own")
    }

    /// Returns a shell command that deletes the record of a key in MySQL.
    pub(crate) fn mysql_loss(&self, key: &str) -> String {
        self.mysql.as_ref().expect("the store is in MySQL").loss(key)
    }

    /// Returns the name of the store's main table.
    pub(crate) fn mysql_table(&self) -> &str {
        &self.mysql.as_ref().expect("the store is in MySQL").prefix
    }

    /// Returns a client of the administrator.
    pub(crate) fn mysql_client(&self) -> Command {
        client(&self.mysql.as_ref().expect("the store is in MySQL").host)
    }

    /// Runs SQL statements as the administrator. `$T` stands for the name of the store's table.
    #[track_caller]
    pub(crate) fn mysql_sql(&self, sql: &str) -> String {
        self.mysql.as_ref().expect("the store is in MySQL").ask(sql)
    }
}
