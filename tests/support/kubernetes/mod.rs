//! Kubernetes API servers for tests, each with an etcd of its own. They listen on loopback and are killed with their test.

mod place;
mod proxy;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::{Arc, OnceLock};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) use self::place::Place;
use super::address::{PORT, new_host};
use super::certificates::{certify, openssl};
use super::shared::start_shared;
use super::{Store, command, has, server_log, wait_for};

const API_SERVER: &str = "kube-apiserver";

/// Returns the program that keeps the data of the API server.
fn usual_etcd() -> &'static str {
    if super::programs::is_in_tier("etcd-3.5") { "etcd-3.5" } else { "etcd" }
}

/// The token of a user with all rights.
const ADMIN_TOKEN: &str = "token-of-the-admin";

/// The token of the user `dlock`, who has the rights of `dlock setup --print` in all namespaces.
pub(crate) const TOKEN: &str = "token-of-the-tests";

/// The token of the user `guest`, who has no rights.
pub(crate) const GUEST_TOKEN: &str = "token-of-a-guest";

/// A running API server. It is killed on drop.
pub(crate) struct Server {
    dir: TempDir,
    pub(crate) host: String,
    etcd: Child,
    child: Child,
}

pub(crate) fn is_installed() -> bool {
    has(API_SERVER) && has(usual_etcd()) && has("kubectl") && has("openssl")
}

/// Runs a test on a namespace of the shared server, if that is installed.
pub(crate) fn on_a_share(test: fn(&Store)) {
    if is_installed() {
        test(&Store::on_kubernetes(shared_server()));
    }
}

/// Returns the server that all tests of a process share.
pub(crate) fn shared_server() -> &'static Server {
    static SERVER: OnceLock<Server> = OnceLock::new();
    SERVER.get_or_init(|| start_shared(Server::start))
}

impl Server {
    /// Starts a server, and waits until the user `dlock` has its rights.
    pub(crate) fn start() -> Self {
        let (dir, host) = (tempfile::tempdir().expect("a directory for the server"), new_host());
        certify_for_all_times(dir.path(), &host);
        openssl(dir.path(), "ecparam -name prime256v1 -genkey -noout -out accounts.key");
        let tokens = format!("{ADMIN_TOKEN},admin,1,system:masters\n{TOKEN},dlock,2\n{GUEST_TOKEN},guest,3\n");
        fs::write(dir.path().join("tokens.csv"), tokens).expect("a file");
        let [clients, peers] = [PORT + 1, PORT + 2].map(|port| format!("http://{host}:{port}"));
        let settings = format!(
            "--name e --data-dir data --unsafe-no-fsync --listen-client-urls {clients} --advertise-client-urls {clients} \
             --listen-peer-urls {peers} --initial-advertise-peer-urls {peers} --initial-cluster e={peers}"
        );
        let etcd = spawn(usual_etcd(), &settings, dir.path(), &host);
        let child = spawn_api_server(dir.path(), &host);
        let server = Self { dir, host, etcd, child };
        server.await_ready();
        let (rbac, name) = ("/apis/rbac.authorization.k8s.io/v1", json!({ "name": "dlock" }));
        let verbs = ["get", "list", "watch", "create", "update"];
        let rules = json!([{ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs }]);
        let role = json!({ "kind": "ClusterRole", "name": "dlock" });
        let users = ["dlock", "client"].map(|name| json!({ "kind": "User", "name": name }));
        let api = server.api();
        api.must("POST", &format!("{rbac}/clusterroles"), &json!({ "metadata": name, "rules": rules }));
        let binding = json!({ "metadata": name, "roleRef": role, "subjects": users });
        api.must("POST", &format!("{rbac}/clusterrolebindings"), &binding);
        wait_for("the rights to apply", || api.may_list(TOKEN, "default"));
        server
    }

    pub(crate) fn api(&self) -> Api {
        Api { host: self.host.clone(), dir: self.dir.path().to_owned() }
    }

    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Restarts the API server at the same address. Its etcd has kept the data.
    pub(crate) fn start_again(&mut self) {
        self.child = spawn_api_server(self.dir.path(), &self.host);
        self.await_ready();
    }

    fn await_ready(&self) {
        let is_ready = || matches!(self.api().ask(ADMIN_TOKEN, "GET", "/readyz", &Value::Null), Ok((200, _)));
        // On a busy machine, the whole start takes longer than one wait may.
        wait_for("the API server to listen", || TcpStream::connect((&*self.host, PORT)).is_ok());
        wait_for("the API server to answer", || self.api().ask(ADMIN_TOKEN, "GET", "/version", &Value::Null).is_ok());
        wait_for("the API server to be ready", is_ready);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

/// Creates the certificates of [`certify`], and `apiserver.crt`. That one signs itself, and suits clients with wrong clocks.
fn certify_for_all_times(dir: &Path, host: &str) {
    certify(dir, &format!("IP:{host}"));
    let settings = format!(
        "[ca]\ndefault_ca=d\n[d]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ndefault_md=sha256\npolicy=p\n\
         x509_extensions=x\n[p]\ncommonName=supplied\n[x]\nsubjectAltName=IP:{host},DNS:kubernetes.default.svc\n"
    );
    for (name, text) in [("settings", &*settings), ("index", ""), ("serial", "01\n")] {
        fs::write(dir.join(name), text).expect("a file");
    }
    let dates = "-startdate 20000101000000Z -enddate 20991231000000Z";
    openssl(
        dir,
        &format!(
            "ca -batch -notext -config settings -selfsign -keyfile server.key -in server.csr -out apiserver.crt {dates}"
        ),
    );
}

fn spawn_api_server(dir: &Path, host: &str) -> Child {
    let settings = format!(
        "--etcd-servers=http://{host}:{} --bind-address={host} --advertise-address={host} --secure-port={PORT} \
         --endpoint-reconciler-type=none --tls-cert-file=apiserver.crt --tls-private-key-file=server.key \
         --token-auth-file=tokens.csv --client-ca-file=ca.pem \
         --authorization-mode=RBAC --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
         --service-account-issuer=https://{host}:{PORT} --service-cluster-ip-range=127.1.0.0/24",
        PORT + 1
    );
    spawn(API_SERVER, &settings, dir, host)
}

fn spawn(program: &str, settings: &str, dir: &Path, host: &str) -> Child {
    let mut server = command(program);
    server.args(settings.split(' ')).current_dir(dir).process_group(0);
    server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(server_log::open(dir, host));
    server.spawn().expect("the server starts")
}

/// A client of a server.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) host: String,
    /// The directory with the certificates of the server and of the user `client`.
    pub(crate) dir: PathBuf,
}

impl Api {
    /// Returns the file with the authority of the server's certificate.
    pub(crate) fn authority(&self) -> PathBuf {
        self.dir.join("apiserver.crt")
    }

    /// Sends a request. The answer ends with the connection.
    fn send(&self, token: &str, method: &str, path: &str, body: &[u8]) -> io::Result<impl io::Read + use<>> {
        let socket = TcpStream::connect((&*self.host, PORT))?;
        socket.set_nodelay(true)?;
        let mut roots = RootCertStore::empty();
        let certificates = CertificateDer::pem_file_iter(self.authority()).map_err(io::Error::other)?;
        roots.add_parsable_certificates(certificates.flatten());
        #[expect(deprecated, reason = "dlock is built with `ring` alone")]
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        let name = ServerName::try_from(self.host.clone()).expect("an address");
        let mut stream = StreamOwned::new(ClientConnection::new(Arc::new(config), name).expect("a session"), socket);
        let head = format!(
            "{method} {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat())?;
        Ok(stream)
    }

    /// Returns the status and the body of the answer to a request.
    fn ask(&self, token: &str, method: &str, path: &str, body: &Value) -> io::Result<(u16, Value)> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut answer = String::new();
        self.send(token, method, path, body.as_bytes())?.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((head[9..12].parse().expect("a status"), serde_json::from_str(body).unwrap_or_default()))
    }

    /// Sends a request as the administrator, and returns the answer. Fails unless it succeeds.
    #[track_caller]
    pub(crate) fn must(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, answer) = self.ask(ADMIN_TOKEN, method, path, body).expect("the server answers");
        assert!(status < 300, "{method} {path}: {answer:#}");
        answer
    }

    /// Returns whether the user with this token may list the Leases of a namespace.
    pub(crate) fn may_list(&self, token: &str, namespace: &str) -> bool {
        matches!(self.ask(token, "GET", &leases_of(namespace), &Value::Null), Ok((200, _)))
    }
}

fn leases_of(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
}
