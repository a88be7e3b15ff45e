//! The names of the connection parameters of libpq, and the environment in which it finds them.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use nix::unistd::{User, geteuid};

/// The parameters that dlock uses, and the environment variables that stand for them.
pub(in crate::store) const USED: [(&str, &str); 28] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("passfile", "PGPASSFILE"),
    ("service", "PGSERVICE"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslsni", "PGSSLSNI"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
    ("gssencmode", "PGGSSENCMODE"),
    ("requirepeer", "PGREQUIREPEER"),
    ("require_auth", "PGREQUIREAUTH"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("options", "PGOPTIONS"),
    ("application_name", "PGAPPNAME"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("prefix", ""),
];

/// Parameters of libpq that have no effect here.
///
/// dlock limits its waits and watches its connections itself, speaks the oldest protocol, logs no keys of TLS, and logs in
/// neither with GSSAPI, nor with OAuth, nor with keys in place of a password.
const IGNORED: [&str; 21] = [
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "fallback_application_name",
    "client_encoding",
    "load_balance_hosts",
    "sslcompression",
    "krbsrvname",
    "gsslib",
    "gssdelegation",
    "max_protocol_version",
    "sslkeylogfile",
    "oauth_issuer",
    "oauth_client_id",
    "oauth_client_secret",
    "oauth_scope",
    "scram_client_key",
    "scram_server_key",
];

/// A function that returns the value of an environment variable, which may be empty.
pub(in crate::store) type Environment<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;

/// Returns the home directory as libpq finds it.
pub(in crate::store) fn home(environment: Environment) -> Option<PathBuf> {
    let named = environment("HOME").filter(|home| !home.is_empty()).map(path);
    named.or_else(|| Some(User::from_uid(geteuid()).ok()??.dir))
}

/// Returns the path that has these bytes.
pub(in crate::store) fn path(bytes: Vec<u8>) -> PathBuf {
    OsString::from_vec(bytes).into()
}

/// Returns the names of all parameters that libpq or dlock has.
pub(in crate::store) fn names() -> impl Iterator<Item = &'static str> {
    USED.into_iter().map(|(name, _)| name).chain(IGNORED)
}
