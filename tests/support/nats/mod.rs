//! NATS servers for tests. Each listens on its own address and is killed when the test ends.

mod client;
mod cluster;
pub(crate) mod operator;
pub(crate) mod proxy;
pub(crate) mod routes;
mod shared;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) use self::client::{Client, Reply};
pub(crate) use self::cluster::Cluster;
pub(crate) use self::shared::{shared_cluster, shared_server};
use super::address::{PORT, new_host, new_prefix};
use super::programs::{installed, is_in_tier};
use super::tcp::local_addresses;
use super::{Running, Store, command, finish, has, server_log, wait_for};

/// The NATS version of Debian, which is the oldest supported one.
pub(crate) const NATS_2_9: &str = "nats-server";

/// The newest supported version.
pub(crate) const NATS_2_15: &str = "nats-server-2.15";

/// Returns the newest version in the tier of this run.
pub(crate) fn usual_nats() -> &'static str {
    if is_in_tier(NATS_2_15) { NATS_2_15 } else { NATS_2_9 }
}

/// The port for monitoring over HTTP. `dlock doctor` reads it as well.
const MONITOR: u16 = PORT + 4000;

/// A running server. It is killed on drop.
pub(crate) struct Server {
    program: &'static str,
    dir: TempDir,
    pub(crate) host: String,
    child: Child,
}

/// The location of a store: a bucket.
pub(crate) struct Place {
    /// The servers, if they belong to the test.
    own: Vec<Server>,
    /// The addresses of the servers.
    hosts: Vec<String>,
    prefix: String,
}

/// The servers that the tests of all stores use.
#[derive(Clone, Copy)]
pub(crate) struct SetupOutcome {
    program: &'static str,
    is_cluster: bool,
}

/// Returns the servers that `DLOCK_TEST_NATS` selects.
///
/// `old` selects the oldest supported version, `cluster` three servers, and `oldcluster` both.
pub(crate) fn set_up() -> SetupOutcome {
    let which = std::env::var("DLOCK_TEST_NATS").unwrap_or_default();
    let (program, is_cluster) = match &*which {
        "" => (usual_nats(), false),
        "old" => (NATS_2_9, false),
        "cluster" => (usual_nats(), true),
        "oldcluster" => (NATS_2_9, true),
        other => panic!("DLOCK_TEST_NATS is old, cluster or oldcluster, and not {other:?}"),
    };
    SetupOutcome { program, is_cluster }
}

impl SetupOutcome {
    /// Returns the name of the snapshots for output that depends on the setup.
    pub(crate) fn snapshots(self) -> &'static str {
        match (self.program == NATS_2_9, self.is_cluster) {
            (false, false) => "nats",
            (true, false) => "nats_old",
            (false, true) => "nats_cluster",
            (true, true) => "nats_old_cluster",
        }
    }
}

/// Runs a test on a store on shared servers, if NATS is installed.
pub(crate) fn on_a_share(test: fn(&Store)) {
    let SetupOutcome { program, is_cluster } = set_up();
    if !has(program) {
        return;
    }
    if is_cluster {
        return test(&Store::on_nats_cluster(shared_cluster(program)));
    }
    test(&Store::on_nats(program));
}

/// Runs a test for the versions of this tier in parallel, if they are installed. The test gets the name of the program.
pub(crate) fn on_both(test: impl Fn(&'static str) + Sync) {
    std::thread::scope(|scope| {
        for program in installed([NATS_2_15, NATS_2_9]) {
            let test = &test;
            scope.spawn(move || test(program));
        }
    });
}

impl Server {
    /// Starts a server with additional configuration lines, and waits until it is ready.
    pub(crate) fn start(program: &'static str, settings: &str) -> Self {
        Self::start_at(program, &new_host(), settings)
    }

    /// Starts a server at this address.
    pub(crate) fn start_at(program: &'static str, host: &str, settings: &str) -> Self {
        let server = Self::launch(program, host, settings);
        server.await_ready();
        server
    }

    /// Starts a server without waiting until it is ready.
    fn launch(program: &'static str, host: &str, settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the server");
        let jetstream = if settings.contains("jetstream") {
            String::new()
        } else {
            format!("jetstream {{ store_dir: \"{}\", max_file: 1G, max_mem: 64M }}", dir.path().display())
        };
        let all = format!(
            "listen: \"{host}:{PORT}\"\nhttp: \"{host}:{MONITOR}\"\nserver_name: \"n-{host}\"\n{jetstream}\n{settings}\n"
        );
        fs::write(dir.path().join("conf"), all).expect("a configuration");
        let child = spawn(program, host, &dir);
        Self { program, dir, host: host.to_owned(), child }
    }

    /// Returns the URL of a store on this server.
    pub(crate) fn url(&self) -> String {
        format!("nats://{}:{PORT}", self.host)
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
        self.child = spawn(self.program, &self.host, &self.dir);
        self.await_ready();
    }

    /// Restarts the server as another version.
    pub(crate) fn start_again_as(&mut self, program: &'static str) {
        self.program = program;
        self.start_again();
    }

    /// Replaces a text in the configuration of the running server.
    pub(crate) fn reconfigure(&self, old: &str, new: &str) {
        let file = self.dir.path().join("conf");
        let text = fs::read_to_string(&file).expect("the configuration");
        assert!(text.contains(old), "{text}");
        fs::write(&file, text.replace(old, new)).expect("the configuration");
        kill(self.pid(), Signal::SIGHUP).expect("it runs");
    }

    /// Saves a copy of the server's data, or restores it if `back` is set. The server must not be running.
    pub(crate) fn copy_data(&self, back: bool) {
        let [data, aside] = ["jetstream", "aside"].map(|name| self.dir.path().join(name).display().to_string());
        let (from, to) = if back { (aside, data) } else { (data, aside) };
        let _ = fs::remove_dir_all(&to);
        finish(command("cp").args(["-a", &from, &to])).is(0, "", "");
    }

    /// Returns its name in the cluster.
    pub(crate) fn name(&self) -> String {
        format!("n-{}", self.host)
    }

    /// Returns how many messages the server has received.
    pub(crate) fn messages(&self) -> f64 {
        let state = monitor(&self.host, "/varz").expect("the server answers");
        state["in_msgs"].as_f64().expect("a number")
    }

    fn await_ready(&self) {
        wait_for("the server to accept connections", || monitor(&self.host, "/healthz?js-enabled-only=true").is_some());
    }
}

fn spawn(program: &'static str, host: &str, dir: &TempDir) -> Child {
    let log = server_log::open(dir.path(), host);
    let mut server = command(program);
    server.arg("-c").arg(dir.path().join("conf")).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    server.process_group(0);
    server.spawn().expect("the server starts")
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a document of the server's monitoring port, or `None` if the server does not answer.
fn monitor(host: &str, path: &str) -> Option<Value> {
    use std::io::{Read as _, Write as _};
    let mut stream = std::net::TcpStream::connect((host, MONITOR)).ok()?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.lines().next()?.contains(" 200 ").then(|| serde_json::from_str(body).ok()).flatten()
}

impl Place {
    /// Connects to the first server that accepts the connection.
    #[track_caller]
    pub(crate) fn client(&self) -> Client {
        let host =
            self.hosts.iter().find(|host| Client::try_to(host, "{}").is_ok()).expect("a server accepts connections");
        Client::to(host, "{}")
    }

    pub(crate) fn stream(&self) -> String {
        format!("KV_{}", self.prefix)
    }

    fn subjects(&self) -> Vec<String> {
        let ask = json!({ "subjects_filter": ">" });
        let info = self.client().api(&format!("STREAM.INFO.{}", self.stream()), &ask);
        let subjects = info["state"]["subjects"].as_object().map(|all| all.keys().cloned().collect());
        subjects.unwrap_or_default()
    }

    /// Returns all keys that have a record.
    pub(super) fn keys(&self) -> Vec<String> {
        let prefix = format!("$KV.{}.key.", self.prefix);
        self.subjects().iter().filter_map(|subject| subject.strip_prefix(&prefix)).map(str::to_owned).collect()
    }

    /// Returns the last value of a key of the bucket.
    pub(crate) fn value(&self, key: &str) -> Option<Vec<u8>> {
        let subject = format!("$KV.{}.{key}", self.prefix);
        self.client().last(&self.stream(), &subject)
    }

    /// Returns the number of waiters in the record of a key, without those of its overflow queue.
    pub(crate) fn waiters_in_record(&self, key: &str) -> usize {
        let record = self.value(&format!("key.{key}")).expect("a record");
        let record: serde_json::Value = serde_json::from_slice(&record).expect("it is JSON");
        record["queue"].as_array().map_or(0, Vec::len)
    }

    /// Deletes a value the way the NATS clients do: a deletion marker replaces it atomically.
    #[track_caller]
    pub(crate) fn delete(&self, key: &str) {
        let subject = format!("$KV.{}.{key}", self.prefix);
        // Old servers sometimes do not answer while many clients write.
        wait_for("the value to be deleted", || {
            let done = self.client().request(&subject, "KV-Operation: DEL", b"");
            matches!(done, Ok(Reply::Message(bytes)) if String::from_utf8_lossy(&bytes).contains("\"seq\""))
        });
    }

    /// Returns the name of the stream's leader, or an empty string if it is unknown.
    pub(crate) fn leader(&self) -> String {
        let all: Vec<String> = self.hosts.iter().map(|host| format!("n-{host}")).collect();
        self.leader_seen_from(&all)
    }

    /// Returns the leader according to the first reachable server among `names`.
    pub(crate) fn leader_seen_from(&self, names: &[String]) -> String {
        self.stream_info(names)["cluster"]["leader"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns whether all servers name the same leader of JetStream's metadata, which has an election of its own.
    pub(crate) fn has_meta_leader(&self) -> bool {
        let leader_at = |host: &String| Some(monitor(host, "/jsz")?["meta_cluster"]["leader"].as_str()?.to_owned());
        let leaders: Vec<_> = self.hosts.iter().map(leader_at).collect();
        leaders.iter().all(|leader| leader.is_some() && *leader == leaders[0])
    }

    /// Waits until all replicas are up to date. Those of a new bucket take a moment.
    #[track_caller]
    pub(crate) fn await_copies(&self) {
        let all: Vec<String> = self.hosts.iter().map(|host| format!("n-{host}")).collect();
        wait_for("replicas that are up to date", || {
            let info = self.stream_info(&all);
            let followers = info["cluster"]["replicas"].as_array().cloned().unwrap_or_default();
            info["config"].is_object() && followers.iter().all(|peer| peer["current"] == true)
        });
    }

    /// Returns the stream's state according to the first reachable server among `names`, or `null` if there is none.
    fn stream_info(&self, names: &[String]) -> Value {
        let subject = format!("$JS.API.STREAM.INFO.{}", self.stream());
        let mut hosts = self.hosts.iter().filter(|host| names.contains(&format!("n-{host}")));
        let client = hosts.find_map(|host| Client::try_to(host, "{}").ok());
        match client.map(|mut client| client.request(&subject, "", b"")) {
            Some(Ok(Reply::Message(bytes))) => serde_json::from_slice(&bytes).unwrap_or_default(),
            _ => Value::Null,
        }
    }

    /// Returns all data besides records: the liveness entries of holders and waiters.
    pub(super) fn leftovers(&self) -> Vec<String> {
        let mut left = Vec::new();
        let prefix = format!("$KV.{}.", self.prefix);
        for subject in self.subjects().iter().filter(|subject| subject.contains(".life.")) {
            let entries = self
                .value(subject.strip_prefix(&prefix).expect("the subject belongs to the bucket"))
                .unwrap_or_default();
            let entries: Value = serde_json::from_slice(&entries).unwrap_or_default();
            left.extend(entries.as_object().into_iter().flat_map(|entries| entries.keys().cloned()));
        }
        left
    }

    /// Returns whether a dlock has subscribed to notifications, and has read the record since.
    pub(super) fn is_asleep(&self, dlock: &Running) -> bool {
        let own_addresses: Vec<String> =
            local_addresses(dlock.pid().as_raw()).into_iter().map(|(local, _)| local).collect();
        let listens = |connection: &Value| {
            let port = connection["port"].to_string();
            let subjects = connection["subscriptions_list"].as_array();
            let listens = subjects
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .any(|subject| subject.starts_with(&format!("dlock.{}.to.", self.prefix)));
            listens
                && own_addresses.iter().any(|local| local.rsplit(':').next() == Some(&port))
                && ["in_msgs", "out_msgs"].iter().all(|count| connection[*count].as_u64() >= Some(3))
        };
        let all = self.hosts.iter().filter_map(|host| monitor(host, "/connz?subs=1&limit=2000"));
        all.into_iter().any(|status| status["connections"].as_array().is_some_and(|all| all.iter().any(listens)))
    }

    /// Returns a shell command that deletes the record of a key the way the NATS clients do.
    pub(crate) fn loss(&self, key: &str) -> String {
        let host = &self.hosts[0];
        let head = "NATS/1.0\r\nKV-Operation: DEL\r\n\r\n";
        let (length, head) = (head.len(), head.escape_default());
        let subject = format!("\\$KV.{}.key.{key}", self.prefix);
        let hello = "CONNECT {\\\"headers\\\":true}";
        let words = format!("{hello}\\r\\nHPUB {subject} {length} {length}\\r\\n{head}\\r\\nPING\\r\\n");
        format!(
            "python3 -c \"import socket; s = socket.create_connection(('{host}', {PORT})); s.sendall(b'{words}'); \
             s.settimeout(20); d = b''\nwhile b'PONG' not in d:\n  d += s.recv(4096) or exit('it hung up')\n\""
        )
    }

    /// Returns the name of the store in the output of `dlock status`.
    pub(super) fn identity(&self) -> String {
        let mut hosts: Vec<String> = self.hosts.iter().map(|host| format!("{host}:{PORT}")).collect();
        hosts.sort_unstable();
        format!("nats://{}?prefix={}", hosts.join(","), self.prefix)
    }
}

impl Store {
    /// Returns a store on the shared server of this version.
    pub(crate) fn on_nats(program: &'static str) -> Self {
        let server = shared_server(program);
        let prefix = new_prefix();
        let url = format!("{}?prefix={prefix}", server.url());
        let place = Place { own: Vec::new(), hosts: vec![server.host.clone()], prefix };
        Self { url, nats: Some(place), ..Self::new() }
    }

    /// Returns a store on a server that belongs to the test.
    pub(crate) fn on_own_nats(server: Server) -> Self {
        let place = Place { hosts: vec![server.host.clone()], own: vec![server], prefix: "dlock".into() };
        Self { url: place.own[0].url(), nats: Some(place), ..Self::new() }
    }

    /// Returns a store with three replicas on a shared cluster.
    pub(crate) fn on_nats_cluster(cluster: &Cluster) -> Self {
        let prefix = new_prefix();
        let url = format!("{}?prefix={prefix}&replicas=3", cluster.url());
        let place = Place { own: Vec::new(), hosts: cluster.hosts(), prefix };
        Self { url, nats: Some(place), ..Self::new() }
    }

    /// Returns a store with three replicas on a cluster that belongs to the test.
    pub(crate) fn on_own_nats_cluster(cluster: Cluster) -> Self {
        let url = format!("{}?replicas=3", cluster.url());
        let place = Place { hosts: cluster.hosts(), own: cluster.into_servers(), prefix: "dlock".into() };
        Self { url, nats: Some(place), ..Self::new() }
    }

    /// Returns the store's bucket. Fails if the store is not in NATS.
    #[track_caller]
    pub(crate) fn bucket(&self) -> &Place {
        self.nats.as_ref().expect("the store is in NATS")
    }

    /// Returns the first server that belongs to the test.
    #[track_caller]
    pub(crate) fn nats(&self) -> &Server {
        self.bucket().own.first().expect("a server of its own")
    }

    #[track_caller]
    pub(crate) fn nats_mut(&mut self) -> &mut [Server] {
        &mut self.nats.as_mut().expect("the store is in NATS").own
    }
}
