//! TLS certificates for test servers and clients.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::finish;

/// The options of `openssl req` for a new key.
const KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";

/// Creates `server.pem` and `client.pem` with their keys in a directory.
///
/// Both are signed by the authority in `ca.pem`. The server's certificate is valid for `names`. The authority in
/// `other.pem` signs nothing.
pub(crate) fn certify(dir: &Path, names: &str) {
    let run = |words: &str| openssl(dir, words);
    for ca in ["ca", "other"] {
        run(&format!("req -x509 {KEY} -keyout {ca}.key -out {ca}.pem -subj /CN={ca} -days 2"));
    }
    for (who, names) in [("server", names), ("client", "DNS:client")] {
        fs::write(dir.join("names"), format!("subjectAltName={names}\n")).expect("a file");
        run(&format!("req {KEY} -keyout {who}.key -out {who}.csr -subj /CN={who}"));
        run(&format!(
            "x509 -req -in {who}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out {who}.pem -days 2 -extfile names"
        ));
    }
}

/// Runs `openssl` in a directory.
#[track_caller]
pub(crate) fn openssl(dir: &Path, words: &str) {
    let done = finish(Command::new("openssl").args(words.split(' ')).current_dir(dir));
    assert!(done.status.success(), "openssl {words}: {done:#?}");
}

/// The usual ways to make a certificate without an authority.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SelfSigned {
    /// `openssl req -x509` with a `subjectAltName`. The result has `CA:TRUE`.
    WithAltName,
    /// The same with the host as `commonName` only.
    WithCommonName,
    /// `openssl x509 -req` without extensions. Before OpenSSL 3.2, the result is of X.509 version 1.
    Version1,
    /// The same, but its validity has ended.
    Expired,
}

impl SelfSigned {
    /// Creates `NAME.pem` for the IP address `host`, and `NAME.key`. All users can read both.
    pub(crate) fn create(self, dir: &Path, name: &str, host: &str) {
        let request = format!("req {KEY} -keyout {name}.key");
        let old = |days: i32| {
            openssl(dir, &format!("{request} -out {name}.csr -subj /CN={host}"));
            openssl(dir, &format!("x509 -req -in {name}.csr -signkey {name}.key -out {name}.pem -days {days}"));
        };
        let new = |names: &str| openssl(dir, &format!("{request} -x509 -out {name}.pem -days 2 {names}"));
        match self {
            Self::WithAltName => new(&format!("-subj /CN={name} -addext subjectAltName=IP:{host}")),
            Self::WithCommonName => new(&format!("-subj /CN={host}")),
            Self::Version1 => old(2),
            Self::Expired => old(-1),
        }
        share(dir);
    }
}

/// Lets servers, which run as another user, read the files in a directory.
pub(crate) fn share(dir: &Path) {
    let done = finish(Command::new("chmod").args(["-R", "a+rX"]).arg(dir));
    assert!(done.status.success(), "{done:#?}");
}

/// Revokes `server.pem` of [`certify`]. The revocation list is in `revoked.pem`.
pub(crate) fn revoke(dir: &Path) {
    let settings = "[ca]\ndefault_ca=d\n[d]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\ndefault_crl_days=2\n";
    for (name, text) in [("settings", settings), ("index", ""), ("number", "01\n")] {
        fs::write(dir.join(name), text).expect("a file");
    }
    for action in ["-revoke server.pem", "-gencrl -out revoked.pem"] {
        openssl(dir, &format!("ca -config settings -keyfile ca.key -cert ca.pem {action}"));
    }
}
