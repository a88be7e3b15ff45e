//! The lock tools that the benchmark compares, and their servers.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User, geteuid};

use crate::find_program;

/// A tool that runs a command under a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    Flock,
    Setlock,
    Sem,
    File,
    Redis,
    Postgres,
    Mysql,
    Nats,
    Etcd,
    Etcdctl,
}

/// Loopback addresses that nothing else uses.
const REDIS_ADDRESS: &str = "127.94.1.1:6391";
const ETCD_ADDRESS: &str = "127.94.1.2:2391";
const NATS_ADDRESS: &str = "127.94.1.3:4291";
const POSTGRES_ADDRESS: &str = "127.94.1.4:5491";
const MYSQL_ADDRESS: &str = "127.94.1.5:3391";

impl Tool {
    /// All tools. The ratios are those to the first one.
    pub(crate) const ALL: [Self; 10] = [
        Self::Flock,
        Self::Setlock,
        Self::Sem,
        Self::File,
        Self::Redis,
        Self::Postgres,
        Self::Mysql,
        Self::Nats,
        Self::Etcd,
        Self::Etcdctl,
    ];

    /// Returns the name for the tables.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Flock => "flock",
            Self::Setlock => "setlock",
            Self::Sem => "sem",
            Self::File => "dlock, files",
            Self::Redis => "dlock, Redis",
            Self::Postgres => "dlock, PostgreSQL",
            Self::Mysql => "dlock, MariaDB",
            Self::Nats => "dlock, NATS",
            Self::Etcd => "dlock, etcd",
            Self::Etcdctl => "etcdctl lock",
        }
    }

    /// Returns whether this tool is installed, with its server.
    pub(crate) fn is_usable(self, servers: &[Server]) -> bool {
        let is_installed = |name| find_program(name).is_some();
        match self {
            Self::Flock => is_installed("flock"),
            Self::Setlock => is_installed("setlock"),
            Self::Sem => is_installed("sem"),
            Self::File => true,
            Self::Etcdctl => is_installed("etcdctl") && Self::Etcd.is_usable(servers),
            _ => servers.iter().any(|server| Some(server.address) == self.server()),
        }
    }

    /// Returns the address of the server, for a dlock that uses one.
    pub(crate) const fn server(self) -> Option<&'static str> {
        match self {
            Self::Redis => Some(REDIS_ADDRESS),
            Self::Postgres => Some(POSTGRES_ADDRESS),
            Self::Mysql => Some(MYSQL_ADDRESS),
            Self::Nats => Some(NATS_ADDRESS),
            Self::Etcd => Some(ETCD_ADDRESS),
            _ => None,
        }
    }

    /// Returns the command that runs `true` under a lock at the server with this address.
    pub(crate) fn distant_run(self, address: &str) -> Command {
        dlock(self.store(address), "distant", &["true"])
    }

    /// Returns the URL of the store at this address.
    fn store(self, address: &str) -> String {
        match self {
            Self::Postgres => format!("postgres://dlock@{address}/postgres"),
            Self::Mysql => format!("mysql://dlock@{address}/locks"),
            Self::Nats => format!("nats://{address}"),
            Self::Etcd => format!("etcd://{address}"),
            _ => format!("redis://{address}"),
        }
    }

    /// Returns the largest number of waiters to measure.
    pub(crate) const fn longest_queue(self) -> usize {
        match self {
            // Its waiters look for a free lock from time to time, up to a second late.
            Self::Sem => 0,
            // More clients of `etcdctl` need more memory than a machine may have.
            Self::Etcdctl => 200,
            _ => usize::MAX,
        }
    }

    /// Returns the command that runs `words` under the lock `key`.
    pub(crate) fn command(self, dir: &Path, key: &str, words: &[&str]) -> Command {
        let on_file = |program: &str| {
            // The search in PATH must not count, because dlock is started without one.
            let mut command = Command::new(find_program(program).expect("it is installed"));
            command.arg(dir.join(format!("{key}.{program}"))).args(words);
            command
        };
        let mut command = match self {
            Self::Flock => on_file("flock"),
            Self::Setlock => on_file("setlock"),
            Self::Sem => {
                let mut command = Command::new("sem");
                command.args(["--will-cite", "--fg", "--id", key]).args(words).env("PARALLEL_HOME", dir);
                command
            }
            Self::File => dlock(format!("file:{}", dir.join("locks").display()), key, words),
            Self::Redis | Self::Postgres | Self::Mysql | Self::Nats | Self::Etcd => {
                dlock(self.store(self.server().expect("it has one")), key, words)
            }
            Self::Etcdctl => {
                let mut command = Command::new("etcdctl");
                command.args(["--endpoints", ETCD_ADDRESS, "lock", key, "--"]).args(words).env("ETCDCTL_API", "3");
                command
            }
        };
        // cargo adds directories. Programs would look for each library there first, which takes up to 0.4 ms.
        command.env_remove("LD_LIBRARY_PATH");
        command
    }
}

/// The program in `DLOCK_UNDER_TEST`, or else the one that Cargo has built, copied as `cargo install` does.
///
/// The linker leaves a file whose pages lie apart in memory. A program starts a tenth slower from it until the next reboot.
static INSTALLED: LazyLock<PathBuf> = LazyLock::new(|| {
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("dlock");
    let program = std::env::var_os("DLOCK_UNDER_TEST").unwrap_or_else(|| env!("CARGO_BIN_EXE_dlock").into());
    fs::copy(program, &copy).expect("there is room for a copy");
    copy
});

fn dlock(store: String, key: &str, words: &[&str]) -> Command {
    let mut command = Command::new(&*INSTALLED);
    command.arg("run").arg(key).arg("--").args(words).env("DLOCK_STORE", store);
    command
}

/// A server for the benchmark. It is stopped on drop.
pub(crate) struct Server {
    address: &'static str,
    child: Child,
}

impl Drop for Server {
    fn drop(&mut self) {
        let pid = Pid::from_raw(self.child.id().try_into().expect("a process id"));
        // MariaDB ignores SIGINT, and PostgreSQL waits for its clients after SIGTERM. A server may have ended by itself.
        let signal = if self.address == MYSQL_ADDRESS { Signal::SIGTERM } else { Signal::SIGINT };
        let _ = kill(pid, signal);
        let _ = self.child.wait();
    }
}

/// Functions that start a server with its data in a directory. They return `None` if it is not installed.
pub(crate) const SERVERS: [fn(&Path) -> Option<Server>; 5] =
    [start_redis, start_postgres, start_mysql, start_nats, start_etcd];

/// How many connections a database accepts. A waiter may need two, and dlock leaves half of them to others.
const CONNECTIONS: usize = 5000;

fn start_redis(dir: &Path) -> Option<Server> {
    let (host, port) = REDIS_ADDRESS.split_once(':')?;
    let mut server = Command::new("redis-server");
    start(dir, REDIS_ADDRESS, server.args(["--bind", host, "--port", port, "--save", ""]))
}

fn start_nats(dir: &Path) -> Option<Server> {
    let (host, port) = NATS_ADDRESS.split_once(':')?;
    let mut server = Command::new("nats-server");
    start(dir, NATS_ADDRESS, server.args(["--addr", host, "--port", port, "--jetstream", "--store_dir", "nats"]))
}

fn start_postgres(dir: &Path) -> Option<Server> {
    let (host, port) = POSTGRES_ADDRESS.split_once(':')?;
    // Debian does not put the programs into PATH.
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin")).max().unwrap_or_default();
    // The server refuses to run as root.
    let user = geteuid().is_root().then(|| User::from_name("nobody").ok().flatten()).flatten();
    let data = dir.join("postgres");
    fs::create_dir(&data).ok()?;
    let program = |name: &str| {
        let mut program = Command::new(programs.join(name));
        if let Some(user) = &user {
            program.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        program
    };
    if let Some(user) = &user {
        chown(&data, Some(user.uid.as_raw()), Some(user.gid.as_raw())).ok()?;
        fs::set_permissions(dir, Permissions::from_mode(0o711)).ok()?;
    }
    let mut create = program("initdb");
    create.args(["--auth=trust", "--username=dlock", "--encoding=UTF8", "--pgdata"]).arg(&data);
    if !create.current_dir("/").stdout(Stdio::null()).status().ok()?.success() {
        return None;
    }
    let mut server = program("postgres");
    server.args(["-h", host, "-p", port, "-c", "unix_socket_directories=", "-c"]);
    server.args([&format!("max_connections={CONNECTIONS}"), "-D"]).arg(&data);
    start(&data, POSTGRES_ADDRESS, &mut server)
}

fn start_mysql(dir: &Path) -> Option<Server> {
    let (host, port) = MYSQL_ADDRESS.split_once(':')?;
    let data = dir.join("mysql");
    let file = |name: &str| data.join(name).display().to_string();
    // The programs change to this user if they run as root.
    let common = ["--no-defaults".into(), "--user=nobody".into(), format!("--datadir={}", file("data"))];
    fs::create_dir(&data).ok()?;
    fs::set_permissions(&data, Permissions::from_mode(0o777)).ok()?;
    fs::set_permissions(dir, Permissions::from_mode(0o711)).ok()?;
    let mut create = Command::new("mariadb-install-db");
    create.args(&common).args(["--auth-root-authentication-method=normal", "--skip-test-db"]);
    if !create.stdout(Stdio::null()).stderr(Stdio::null()).status().ok()?.success() {
        return None;
    }
    let statements = "CREATE DATABASE locks;\nCREATE USER dlock;\nGRANT ALL ON locks.* TO dlock;\n";
    fs::write(data.join("init.sql"), statements).ok()?;
    let mut server = Command::new("mariadbd");
    server.args(&common).args(["--skip-name-resolve", "--bind-address", host, "--port", port]);
    server.arg(format!("--max-connections={CONNECTIONS}"));
    server.args([format!("--socket={}", file("socket")), format!("--init-file={}", file("init.sql"))]);
    start(&data, MYSQL_ADDRESS, &mut server)
}

fn start_etcd(dir: &Path) -> Option<Server> {
    let url = format!("http://{ETCD_ADDRESS}");
    let mut server = Command::new("etcd");
    server.args(["--data-dir", "etcd", "--listen-client-urls", &url, "--advertise-client-urls", &url]);
    start(dir, ETCD_ADDRESS, server.args(["--listen-peer-urls", "http://127.94.1.2:2392"]))
}

fn start(dir: &Path, address: &'static str, server: &mut Command) -> Option<Server> {
    let quiet = server.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let server = Server { address, child: quiet.spawn().ok()? };
    let start = Instant::now();
    while TcpStream::connect(address).is_err() {
        assert!(start.elapsed() < Duration::from_secs(20), "no server listens at {address}");
        sleep(Duration::from_millis(20));
    }
    Some(server)
}
