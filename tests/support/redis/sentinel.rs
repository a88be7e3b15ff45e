//! A Redis master with two replicas that sentinels watch.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use redis::{RedisResult, Value};

use super::group::{Network, Setup};
use super::{REDIS_6, Server, new_dir};
use crate::support::wait_for;

/// The name of the master in the sentinels' configuration.
pub(crate) const NAME: &str = "mymaster";

/// The number of data servers, and also of sentinels.
const SERVERS: usize = 3;

/// The minimum of `down-after-milliseconds`, as the manual advises it.
///
/// A sentinel connects to its master at most once a second, even if the master has changed. With a limit of one
/// second, it may take the new master for dead before it has connected, and start a second failover.
const MIN_DOWN_AFTER: Duration = Duration::from_secs(2);

/// A master, two replicas and three sentinels with a quorum of two. All are killed on drop.
#[expect(clippy::struct_field_names, reason = "Redis calls these processes sentinels")]
pub(crate) struct Sentinels {
    pub(crate) servers: Vec<Server>,
    pub(crate) sentinels: Vec<Server>,
    network: Network,
}

impl Sentinels {
    /// Starts all servers, and waits until a failover would be possible. The first server is the master.
    pub(crate) fn start(program: &'static str, setup: &Setup) -> Self {
        let network = Network::new(2 * SERVERS, setup);
        let port = network.port().to_string();
        let mut group = Self { servers: Vec::new(), sentinels: Vec::new(), network };
        for number in 0..SERVERS {
            let host = group.network.hosts[number].clone();
            let mut own = vec!["--replica-announce-ip", &host];
            if number > 0 {
                own.extend(["--replicaof", &group.network.hosts[0], &port]);
            }
            let arguments = group.network.arguments(number, &own, setup);
            group.servers.push(Server::in_group(program, new_dir(), &host, arguments));
            // Start the replicas one by one. A replica that cannot sync at once tries again only a second later.
            wait_for("the master and its replicas", || group.replicas_online() == Some(number));
        }
        for number in SERVERS..2 * SERVERS {
            let dir = new_dir();
            fs::write(dir.path().join("sentinel.conf"), group.config(number, setup)).expect("a file");
            let arguments = ["sentinel.conf", "--sentinel"].map(str::to_owned).to_vec();
            group.sentinels.push(Server::in_group(program, dir, &group.network.hosts[number], arguments));
        }
        // The first sentinel cannot reach the others at its start, and retries after one second. A shorter period saves
        // that time.
        group.set_periods("50");
        wait_for("sentinels that know each other", || {
            group.sentinels.iter().all(|one| knows_all(one).unwrap_or(false))
        });
        group.set_periods("1000");
        group
    }

    /// Returns the config file of a sentinel. It lists all other servers, so that no discovery is needed.
    fn config(&self, number: usize, setup: &Setup) -> String {
        let (hosts, port) = (&self.network.hosts, self.network.port());
        let mut lines = self.network.lines();
        lines.extend([
            format!("bind {}", hosts[number]),
            format!("port {}", super::PORT),
            format!("sentinel announce-ip {}", hosts[number]),
            format!("sentinel myid {}", id(number)),
            format!("sentinel monitor {NAME} {} {port} 2", hosts[0]),
            format!("sentinel down-after-milliseconds {NAME} {}", setup.down_after.max(MIN_DOWN_AFTER).as_millis()),
            format!("sentinel failover-timeout {NAME} 3000"),
            format!("sentinel parallel-syncs {NAME} 1"),
        ]);
        lines.extend(hosts[1..SERVERS].iter().map(|host| format!("sentinel known-replica {NAME} {host} {port}")));
        let others = (SERVERS..2 * SERVERS).filter(|other| *other != number);
        lines.extend(
            others.map(|other| format!("sentinel known-sentinel {NAME} {} {port} {}", hosts[other], id(other))),
        );
        lines.extend(setup.sentinel.iter().map(ToString::to_string));
        lines.join("\n") + "\n"
    }

    /// Sets how often sentinels ping the servers that they know.
    ///
    /// It also makes them query and announce servers more often than by default. So a former master becomes a replica
    /// after a second or two instead of ten. And it turns off their TILT mode, in which they do nothing for 30 seconds
    /// after the machine has stalled for two. Redis 6.2 lacks the command and keeps its default periods.
    fn set_periods(&self, ping: &str) {
        let periods = ["PING-PERIOD", ping, "INFO-PERIOD", "1000", "PUBLISH-PERIOD", "200", "TILT-TRIGGER", "600000"];
        for sentinel in &self.sentinels {
            sentinel.await_ready();
            let set = || sentinel.try_ask::<Value>(&[&["SENTINEL", "DEBUG"], &periods[..]].concat());
            wait_for("a sentinel to accept its periods", || sentinel.program == REDIS_6 || set().is_ok());
        }
    }

    /// Returns the number of replicas that are in sync at the start, or `None` if the master does not answer yet.
    fn replicas_online(&self) -> Option<usize> {
        let info: String = self.servers[0].try_ask(&["INFO", "replication"]).ok()?;
        Some(info.matches("state=online").count())
    }

    /// Returns the URL of a store on this setup.
    pub(crate) fn url(&self) -> String {
        let addresses = self.network.addresses(SERVERS..2 * SERVERS);
        format!("{}+sentinel://{addresses}/{NAME}/0", self.network.scheme())
    }

    /// Returns the path of a file that `tls::certify` made. The servers must use TLS.
    pub(crate) fn certificate(&self, name: &str) -> PathBuf {
        self.network.certificates.as_ref().expect("a group with TLS").path().join(name)
    }

    /// Waits for a master that most sentinels agree on, and returns its number.
    pub(crate) fn master_number(&self) -> usize {
        self.await_master(|_| true)
    }

    /// Waits for the master, and returns it.
    pub(crate) fn master(&self) -> &Server {
        &self.servers[self.master_number()]
    }

    /// Kills the master, and returns its number.
    pub(crate) fn kill_master(&mut self) -> usize {
        let number = self.master_number();
        self.servers[number].kill();
        number
    }

    /// Waits until most sentinels agree on another master than `old`.
    pub(crate) fn await_failover(&self, old: usize) {
        self.await_master(|number| number != old);
    }

    /// Prevents further failovers, and waits for the end of those that have begun.
    ///
    /// The sentinels may take a live master for dead. Its successor may then lack the last changes.
    pub(crate) fn keep_master(&self) {
        let awake = || self.sentinels.iter().filter(|sentinel| sentinel.is_awake());
        for sentinel in awake() {
            sentinel.ask(&["SENTINEL", "SET", NAME, "quorum", &(SERVERS + 1).to_string()]);
        }
        let is_idle = |sentinel: &Server| {
            let state = sentinel.try_ask::<Vec<String>>(&["SENTINEL", "MASTER", NAME]);
            state.is_ok_and(|state| !state.concat().contains("failover_in_progress"))
        };
        wait_for("the end of all failovers", || awake().all(is_idle));
    }

    /// Waits until all other servers are replicas of the current master and in sync with it.
    ///
    /// Without [`Self::keep_master`], any server may be the master by then, also one that has just come back.
    pub(crate) fn await_replicas(&self) {
        wait_for("replicas that are in sync", || {
            let master = &self.master().host;
            self.servers.iter().filter(|server| server.host != *master).all(|server| {
                let info: String = server.try_ask(&["INFO", "replication"]).unwrap_or_default();
                info.contains(&format!("master_host:{master}\r\n")) && info.contains("master_link_status:up")
            })
        });
    }

    fn await_master(&self, is_wanted: impl Fn(usize) -> bool) -> usize {
        let mut found = None;
        wait_for("a master that most sentinels name", || {
            found = self.majority_master().filter(|number| is_wanted(*number) && is_master(&self.servers[*number]));
            found.is_some()
        });
        found.expect("the condition was met")
    }

    /// Returns the number of the server that most sentinels name as the master.
    ///
    /// The sentinels may never all agree. On a busy machine they may take a live master for dead. The sentinel that
    /// promoted a replica then keeps naming that replica until it answers, even if it was killed and the others moved
    /// on.
    fn majority_master(&self) -> Option<usize> {
        let ask =
            |sentinel: &Server| sentinel.try_ask::<(String, u16)>(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]).ok();
        let answers: Vec<_> = self.sentinels.iter().filter(|one| one.is_awake()).filter_map(ask).collect();
        let votes = |server: &Server| answers.iter().filter(|(host, _)| *host == server.host).count();
        self.servers.iter().position(|server| votes(server) > SERVERS / 2)
    }
}

impl Drop for Sentinels {
    /// Prints the role of each server and the view of each sentinel if the test has failed.
    #[expect(clippy::print_stderr, reason = "this explains why a test failed")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let facts = ["role:", "master_host:", "master_link_status:", "sentinel_tilt:", "master0:"];
        for server in self.servers.iter().chain(&self.sentinels).filter(|server| server.is_awake()) {
            let info: String = server.try_ask(&["INFO"]).unwrap_or_default();
            let lines: Vec<_> = info.lines().filter(|line| facts.iter().any(|fact| line.starts_with(fact))).collect();
            eprintln!("{} at {}: {}", server.program, server.host, lines.join(" "));
        }
    }
}

/// Returns the id of a sentinel.
fn id(number: usize) -> String {
    format!("{number:040x}")
}

/// Returns whether a server runs and reports the role of a master.
pub(super) fn is_master(server: &Server) -> bool {
    let role = || server.try_ask::<Vec<Value>>(&["ROLE"]).ok()?.into_iter().next();
    server.is_awake() && role().is_some_and(|role| role == Value::BulkString(b"master".to_vec()))
}

/// Returns whether a sentinel is connected to all other servers and considers all of them healthy.
fn knows_all(sentinel: &Server) -> RedisResult<bool> {
    type Facts = HashMap<String, String>;
    let is = |facts: &Facts, name: &str, value: &str| facts.get(name).is_some_and(|found| found == value);
    let master: Facts = sentinel.try_ask(&["SENTINEL", "MASTER", NAME])?;
    let replicas: Vec<Facts> = sentinel.try_ask(&["SENTINEL", "REPLICAS", NAME])?;
    let others: Vec<Facts> = sentinel.try_ask(&["SENTINEL", "SENTINELS", NAME])?;
    let good = |replica| is(replica, "flags", "slave") && is(replica, "master-link-status", "ok");
    // Valkey keeps the flag `master_down` of a sentinel that once took the master for dead.
    let is_healthy = |other| is(other, "flags", "sentinel") || is(other, "flags", "sentinel,master_down");
    Ok(is(&master, "flags", "master")
        && replicas.len() == SERVERS - 1
        && replicas.iter().all(good)
        && others.len() == SERVERS - 1
        && others.iter().all(is_healthy))
}
