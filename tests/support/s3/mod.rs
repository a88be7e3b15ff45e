//! S3 servers for tests. Each listens on its own address, has the bucket `locks`, and is killed when the test ends.

pub(crate) mod front;
mod place;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use tempfile::TempDir;

pub(crate) use self::place::Place;
use super::address::{PORT, new_host};
use super::certificates::certify;
use super::shared::{in_memory, start_shared};
use super::{Store, command, finish, has, server_log, wait_for};

pub(crate) const MINIO: &str = "minio";
pub(crate) const SEAWEEDFS: &str = "weed";

/// A version whose conditions fail in a race.
pub(crate) const SEAWEEDFS_4_09: &str = "weed-4.09";

/// A server that ignores conditions.
pub(crate) const GARAGE: &str = "garage";

/// The credentials of all servers, in the form that Garage demands.
pub(crate) const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
pub(crate) const SECRET_KEY: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";

/// The name of the key with which `MinIO` can encrypt.
pub(crate) const KMS_KEY: &str = "locks-key";

/// A running server. It is killed on drop.
pub(crate) struct Server {
    program: &'static str,
    dir: TempDir,
    pub(crate) host: String,
    scheme: &'static str,
    child: Option<Child>,
}

/// Returns the server that all tests of a process share, if it is installed. Each test uses its own path.
pub(crate) fn shared_server() -> Option<&'static Server> {
    static SERVER: OnceLock<Server> = OnceLock::new();
    let is_seaweed = std::env::var("DLOCK_TEST_S3").is_ok_and(|name| name == "seaweedfs");
    let program = if is_seaweed { SEAWEEDFS } else { MINIO };
    (has(program) && has("curl")).then(|| SERVER.get_or_init(|| start_shared(move || Server::launch(program, "http"))))
}

/// Runs a test on a store on the shared server.
pub(crate) fn on_a_share(test: fn(&Store)) {
    if let Some(server) = shared_server() {
        test(&Store::on_s3(server));
    }
}

impl Server {
    /// Starts a server and waits until it is ready, if it is installed.
    pub(crate) fn start(program: &'static str) -> Option<Self> {
        (has(program) && has("curl")).then(|| Self::launch(program, "http"))
    }

    /// Starts a server with a certificate from the authority in [`Self::file`] `ca.pem`.
    pub(crate) fn start_with_tls() -> Option<Self> {
        (has(MINIO) && has("curl") && has("openssl")).then(|| Self::launch(MINIO, "https"))
    }

    fn launch(program: &'static str, scheme: &'static str) -> Self {
        let dir = in_memory();
        let mut server = Self { program, dir, host: new_host(), scheme, child: None };
        let keys = format!("[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET_KEY}\n");
        fs::write(server.file("credentials"), keys).expect("a file");
        if scheme == "https" {
            certify(server.dir.path(), &format!("IP:{}", server.host));
            fs::create_dir(server.file("certs")).expect("a folder");
            for (from, to) in [("server.pem", "certs/public.crt"), ("server.key", "certs/private.key")] {
                fs::copy(server.file(from), server.file(to)).expect("a copy");
            }
        }
        server.start_again();
        server
    }

    /// Starts the server at its address, with the files that it left.
    pub(crate) fn start_again(&mut self) {
        let log = server_log::open(self.dir.path(), &self.host);
        let mut server = self.command();
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
        self.child = Some(server.spawn().expect("the server starts"));
        if self.program == GARAGE {
            self.prepare_garage();
        }
        let put = |target, body: &str| curl(&self.endpoint(), &["-X", "PUT", "--data-binary", body], target).0;
        // SeaweedFS takes tiny objects before it has room for others.
        wait_for("the bucket to take a write", || put("locks", "") > 0 && put("locks/ready", &"x".repeat(4096)) == 200);
    }

    /// Returns the command of the server, with everything turned off that would contact another host.
    fn command(&self) -> Command {
        let (host, dir) = (&self.host, self.dir.path().display());
        let mut server = command(self.program);
        // MinIO creates a folder in its home.
        server.current_dir(self.dir.path()).env("HOME", self.dir.path());
        let words = match self.program {
            MINIO => {
                server.env("MINIO_ROOT_USER", ACCESS_KEY).env("MINIO_ROOT_PASSWORD", SECRET_KEY);
                server.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
                server.env("MINIO_KMS_SECRET_KEY", format!("{KMS_KEY}:{}=", "A".repeat(43)));
                // These let it use a directory in memory, and take a crowd of clients.
                server.env("MINIO_CI_CD", "1").env("MINIO_API_ODIRECT", "off").env("MINIO_API_REQUESTS_MAX", "1000");
                format!("server --quiet --address {host}:{PORT} --certs-dir certs data")
            }
            GARAGE => {
                let settings = format!(
                    "metadata_dir = '{dir}/meta'\ndata_dir = '{dir}/data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
                     rpc_bind_addr = '{host}:3901'\nrpc_public_addr = '{host}:3901'\nrpc_secret = '{SECRET_KEY}'\n\
                     [s3_api]\ns3_region = 'us-east-1'\napi_bind_addr = '{host}:{PORT}'\n"
                );
                fs::write(self.file("garage.toml"), settings).expect("a file");
                "-c garage.toml server".into()
            }
            _ => {
                server.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
                // Its parts talk through sockets in /tmp that are named after their ports, whatever the address is.
                let number: u16 = host.rsplit('.').next().and_then(|last| last.parse().ok()).expect("an address");
                let [master, volume, filer] = [7000, 7300, 7600].map(|first| first + number);
                format!(
                    "server -dir=. -ip={host} -ip.bind={host} -master.telemetry=false -master.peers=none \
                     -master.volumeSizeLimitMB=64 -volume.max=40 -s3 -s3.port={PORT} -filer.localSocket=f.sock \
                     -s3.localSocket=s.sock -s3.port.iceberg=0 -master.port={master} -volume.port={volume} -filer.port={filer}"
                )
            }
        };
        server.args(words.split(' '));
        server
    }

    fn prepare_garage(&self) {
        let run = |words: &str| finish(command(GARAGE).arg("-c").arg(self.file("garage.toml")).args(words.split(' ')));
        wait_for("the server to answer", || run("status").status.success());
        let node = run("node id -q").stdout;
        for words in [
            &format!("layout assign -z test -c 1G {}", node.split('@').next().unwrap_or_default()),
            "layout apply --version 1",
            &format!("key import --yes {ACCESS_KEY} {SECRET_KEY}"),
            "bucket create locks",
            &format!("bucket allow --read --write locks --key {ACCESS_KEY}"),
        ] {
            wait_for(words, || run(words).status.success());
        }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("{}://{}:{PORT}", self.scheme, self.host)
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the options with which `curl` signs a request to a service.
fn signed(service: &str) -> String {
    format!("-q -s -k -m 30 --noproxy * --aws-sigv4 aws:amz:us-east-1:{service} -u {ACCESS_KEY}:{SECRET_KEY}")
}

/// Sends a signed request. Returns the status, which is 0 without an answer, and the body.
fn curl(endpoint: &str, options: &[&str], target: &str) -> (u16, String) {
    let mut curl = command("curl");
    curl.args(signed("s3").split(' ')).args(["-H", "x-amz-content-sha256:UNSIGNED-PAYLOAD", "-w", "\n%{http_code}"]);
    let answer = finish(curl.args(options).arg(format!("{endpoint}/{target}"))).stdout;
    let (body, status) = answer.rsplit_once('\n').expect("curl prints the status");
    (status.parse().expect("a number"), body.into())
}

/// Returns the texts of the XML elements with this name.
fn elements(xml: &str, name: &str) -> Vec<String> {
    xml.split('<').filter_map(|element| Some(element.strip_prefix(name)?.strip_prefix('>')?.to_owned())).collect()
}

/// Returns a new access key, its secret and its session token, which have only the rights of this policy.
pub(crate) fn session(server: &Server, policy: &str) -> [String; 3] {
    let mut curl = command("curl");
    curl.args(signed("sts").split(' ')).args(["-d", "Action=AssumeRole&Version=2011-06-15", "--data-urlencode"]);
    let answer = finish(curl.arg(format!("Policy={policy}")).arg(server.endpoint() + "/")).stdout;
    ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| elements(&answer, name).pop().expect(&answer))
}
