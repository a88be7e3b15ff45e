//! PgBouncer, a connection pooler for PostgreSQL.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use nix::sys::signal::Signal;

use super::{ADMIN, Server, as_server, give_to_server, new_dir, start_janitor};
use crate::support::address::{PORT, new_host};
use crate::support::{server_log, wait_for};

/// A running pooler in front of a server. It is killed on drop.
pub(crate) struct Pooler {
    host: String,
    child: Child,
    janitor: Option<Child>,
}

impl Pooler {
    /// Starts a pooler with these settings, among them its `pool_mode`.
    pub(crate) fn before(server: &Server, settings: &[&str]) -> Self {
        let (dir, host) = (new_dir(), new_host());
        let path = dir.display();
        let settings = format!(
            "[databases]\n* = host={} port={PORT}\n[pgbouncer]\nlisten_addr = {host}\nlisten_port = {PORT}\n\
             unix_socket_dir =\nauth_type = trust\nauth_file = {path}/users\nmax_client_conn = 1000\n\
             default_pool_size = 20\npidfile = {path}/server.pid\n{}\n",
            server.host,
            settings.join("\n")
        );
        for (name, text) in [("users", format!("\"{ADMIN}\" \"\"\n")), ("settings", settings)] {
            fs::write(dir.join(name), text).expect("the file belongs to the test");
            give_to_server(&dir.join(name));
        }
        let janitor = Some(start_janitor(&dir));
        let mut pooler = as_server(&program_path("pgbouncer"), Signal::SIGQUIT);
        pooler.arg(dir.join("settings")).current_dir(&dir);
        pooler.stdin(Stdio::null()).stdout(Stdio::null()).stderr(server_log::open(&dir, &host));
        let child = pooler.spawn().expect("the pooler starts");
        wait_for("the pooler to listen", || TcpStream::connect((&*host, PORT)).is_ok());
        Self { host, child, janitor }
    }

    /// Returns the URL of a store behind the pooler.
    pub(crate) fn url(&self) -> String {
        format!("postgres://{ADMIN}@{}:{PORT}/postgres", self.host)
    }

    /// Runs SQL in a session of the pooler, and returns its output.
    pub(crate) fn ask(&self, sql: &str) -> String {
        super::ask(&self.host, sql)
    }
}

fn program_path(program: &str) -> PathBuf {
    super::program(program).expect("PostgreSQL is installed")
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(mut janitor) = self.janitor.take() {
            drop(janitor.stdin.take());
            let _ = janitor.wait();
        }
    }
}
