//! TLS for Redis servers: certificates, options, and which programs support it.

use std::path::Path;

use super::{REDIS, VALKEY};
pub(crate) use crate::support::certificates::certify;
use crate::support::programs::installed;
use crate::support::{command, finish, skipped};

/// The port for TLS connections.
pub(crate) const PORT: u16 = 6391;

/// Returns the installed servers that support TLS. A server that was built without TLS is reported.
pub(crate) fn with_tls() -> Vec<&'static str> {
    let speaks = |program: &&'static str| {
        let done = finish(command(program).args(["--port", "0", "--tls-port", "1"]));
        done.stdout.contains("No tls-cert-file configured") || skipped(&format!("{program} was built without TLS"))
    };
    installed([REDIS, VALKEY]).filter(speaks).collect()
}

/// Returns config lines that make a server use TLS with its clients and its group. `dir` contains the files of
/// `certify`.
pub(crate) fn lines(dir: &Path) -> Vec<String> {
    let file = |option: &str, name: &str| format!("tls-{option}-file {}", dir.join(name).display());
    vec![
        format!("tls-port {PORT}"),
        file("cert", "server.pem"),
        file("key", "server.key"),
        file("ca-cert", "ca.pem"),
        "tls-auth-clients no".into(),
        "tls-replication yes".into(),
    ]
}
