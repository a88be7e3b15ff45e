//! The programs that people put in front of etcd: nginx, haproxy and `etcd grpc-proxy`.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::{PORT, certify_since_yesterday, new_host};
use crate::support::{Store, command, server_log, wait_for};

/// A running proxy. It is killed on drop.
pub(crate) struct Front {
    dir: TempDir,
    host: String,
    is_secure: bool,
    child: Child,
}

impl Front {
    /// Starts nginx with these options of `listen`, and these settings of its server.
    ///
    /// `ETCD` in the settings stands for the address of the member at `server`.
    pub(crate) fn nginx(server: &str, listen: &str, settings: &str) -> Self {
        let is_secure = listen.contains("ssl");
        Self::start("nginx", is_secure, |nginx, dir, host| {
            let settings = settings.replace("ETCD", &format!("{server}:{PORT}"));
            let tls = if is_secure { "ssl_certificate server.pem; ssl_certificate_key server.key;" } else { "" };
            let folders =
                ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|of| format!("{of}_temp_path {of};"));
            let config = format!(
                "daemon off; master_process off; pid pid; error_log stderr; events {{}}
                 http {{ access_log off; {} server {{ listen {host}:{PORT} {listen}; {tls} {settings} }} }}",
                folders.join(" ")
            );
            fs::write(dir.path().join("config"), config).expect("a file");
            nginx.arg("-p").arg(dir.path()).args(["-c", "config"]);
        })
    }

    /// Starts haproxy with these lines of settings. `ETCD` stands for the address of the member at `server`.
    pub(crate) fn haproxy(server: &str, settings: &[&str]) -> Self {
        Self::start("haproxy", false, |haproxy, dir, host| {
            let settings = settings.join("\n").replace("ETCD", &format!("{server}:{PORT}"));
            let timeouts = "timeout connect 60s\ntimeout client 60s\ntimeout server 60s";
            let config = format!("listen etcd\nbind {host}:{PORT}\n{timeouts}\n{settings}\n");
            fs::write(dir.path().join("config"), config).expect("a file");
            haproxy.args(["-db", "-f", "config"]);
        })
    }

    /// Starts the `grpc-proxy` of this version of etcd.
    pub(crate) fn grpc_proxy(program: &str, server: &str, is_secure: bool) -> Self {
        Self::start(program, is_secure, |proxy, _, host| {
            let (member, own) = (format!("{server}:{PORT}"), format!("{host}:{PORT}"));
            proxy.args(["grpc-proxy", "start", "--endpoints", &member]);
            proxy.args(["--listen-addr", &own, "--advertise-client-url", &own]);
            if is_secure {
                proxy.args(["--cert-file", "server.pem", "--key-file", "server.key", "--trusted-ca-file", "ca.pem"]);
            }
        })
    }

    /// Starts a program in a directory of its own. `prepare` gets its command, that directory, and its address.
    fn start(program: &str, is_secure: bool, prepare: impl FnOnce(&mut Command, &TempDir, &str)) -> Self {
        let (dir, host) = (tempfile::tempdir().expect("a directory for the proxy"), new_host());
        if is_secure {
            certify_since_yesterday(dir.path(), &host);
        }
        let mut proxy = command(program);
        prepare(&mut proxy, &dir, &host);
        let log = server_log::open(dir.path(), &host);
        proxy.current_dir(dir.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut front = Self { child: proxy.spawn().expect("the proxy starts"), dir, host, is_secure };
        wait_for("the proxy to accept connections", || {
            let ended = front.child.try_wait().expect("the process is a child");
            assert!(ended.is_none(), "{:?}", fs::read_to_string(front.dir.path().join("log")));
            TcpStream::connect((&*front.host, PORT)).is_ok()
        });
        front
    }

    /// Returns the store that has the data of `near`, and reaches it through this proxy.
    pub(crate) fn store(&self, near: &Store) -> Store {
        let place = format!("{}:{PORT}?prefix={}", self.host, near.etcd().prefix());
        let dir = self.dir.path().display();
        Store::new().at_url(&if self.is_secure {
            format!("etcds://{place}&ca={dir}/ca.pem&cert={dir}/client.pem&key={dir}/client.key")
        } else {
            format!("etcd://{place}")
        })
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
