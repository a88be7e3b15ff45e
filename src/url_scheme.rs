//! The table of all schemes of stores on servers, with the names that other programs use for them.
//!
//! The URL parser, its hints and the removal of secrets from messages all use this table.

use std::borrow::Cow;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// The kind of store that a scheme names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    Redis,
    Ring,
    Quorum,
    Postgres,
    Mysql,
    Nats,
    S3,
    Etcd,
    Kubernetes,
}

/// A scheme of a store on a server.
pub(crate) struct Scheme {
    /// The name that dlock uses.
    pub(crate) name: &'static str,
    pub(crate) backend: Backend,
    /// The text after `://` in lists of the supported URLs. `None` leaves the scheme out of these lists.
    pub(crate) form: Option<&'static str>,
    /// Other names, with `+` for `-` and `_`.
    aliases: &'static [&'static str],
}

const fn scheme(
    name: &'static str,
    backend: Backend,
    form: Option<&'static str>,
    aliases: &'static [&'static str],
) -> Scheme {
    Scheme { name, backend, form, aliases }
}

/// All schemes, also those of stores that this build lacks.
pub(crate) static SCHEMES: [Scheme; 19] = [
    scheme("redis", Backend::Redis, Some("HOST"), &[]),
    scheme("rediss", Backend::Redis, Some("HOST"), &["redis+tls", "redis+ssl"]),
    scheme("redis+unix", Backend::Redis, Some("/SOCKET"), &["redis+socket"]),
    scheme("redis+sentinel", Backend::Redis, Some("HOST,HOST/MASTER"), &[]),
    scheme("rediss+sentinel", Backend::Redis, None, &[]),
    scheme("redis+cluster", Backend::Redis, Some("HOST,HOST"), &[]),
    scheme("rediss+cluster", Backend::Redis, None, &[]),
    scheme("redis+ring", Backend::Ring, Some("HOST,HOST"), &[]),
    scheme("rediss+ring", Backend::Ring, None, &[]),
    scheme("redis+quorum", Backend::Quorum, Some("HOST,HOST,HOST"), &[]),
    scheme("rediss+quorum", Backend::Quorum, None, &[]),
    scheme(
        "postgres",
        Backend::Postgres,
        Some("HOST/DATABASE"),
        &[
            "postgresql",
            "postgis",
            "pgsql",
            "psql",
            "pg",
            "pgx",
            "pgx4",
            "pgx5",
            "pdo+pgsql",
            "timescale",
            "timescaledb",
        ],
    ),
    scheme(
        "mysql",
        Backend::Mysql,
        Some("HOST/DATABASE"),
        &["mariadb", "mysql2", "mysqli", "mysqlgis", "trilogy", "pdo+mysql"],
    ),
    scheme("nats", Backend::Nats, Some("HOST"), &[]),
    scheme("nats+tls", Backend::Nats, Some("HOST"), &[]),
    scheme("s3", Backend::S3, Some("BUCKET/PATH"), &[]),
    scheme("etcd", Backend::Etcd, Some("HOST,HOST"), &[]),
    scheme("etcds", Backend::Etcd, Some("HOST,HOST"), &[]),
    scheme("kubernetes", Backend::Kubernetes, Some("NAMESPACE"), &["k8s"]),
];

/// Parts of words after a `+` that name no driver, but a way to connect. To ignore them could switch off encryption.
const TRANSPORTS: [&str; 6] = ["tls", "ssl", "ssh", "srv", "unix", "socket"];

impl Backend {
    /// Returns whether this build has the store.
    pub(crate) const fn is_built(self) -> bool {
        match self {
            Self::Redis | Self::Ring | Self::Quorum => cfg!(feature = "redis"),
            Self::Postgres => cfg!(feature = "postgres"),
            Self::Mysql => cfg!(feature = "mysql"),
            Self::Nats => cfg!(feature = "nats"),
            Self::S3 => cfg!(feature = "s3"),
            Self::Etcd => cfg!(feature = "etcd"),
            Self::Kubernetes => cfg!(feature = "kubernetes"),
        }
    }
}

impl Scheme {
    /// Returns the scheme that `typed` means. The scheme of a database may name a driver: `mysql+pymysql`.
    pub(crate) fn named(typed: &str) -> Option<&'static Self> {
        let typed = spelling(typed);
        let exact = |typed: &str| SCHEMES.iter().find(|scheme| scheme.names().any(|name| name == typed));
        exact(&typed).or_else(|| {
            let (server, driver) = typed.split_once('+')?;
            let is_driver = !TRANSPORTS.iter().any(|transport| driver.contains(transport));
            exact(server).filter(|scheme| is_driver && scheme.is_database())
        })
    }

    /// Returns the scheme that `typed` means, or else the one of the server that it begins with.
    pub(crate) fn of_server(typed: &str) -> Option<&'static Self> {
        Self::named(typed)
            .or_else(|| Self::named(spelling(typed).split('+').next()?.trim_end_matches(|c: char| c.is_ascii_digit())))
    }

    /// Returns whether a user may have meant a store with `typed`, even if dlock does not accept it.
    pub(crate) fn is_resembled_by(typed: &str) -> bool {
        let typed = spelling(typed);
        let is_misspelled =
            |name: &str| typed.len().abs_diff(name.len()) <= 1 && strsim::osa_distance(&typed, name) == 1;
        let is_near = |name: &str| typed.contains(name) || is_misspelled(name);
        // Clients of NATS and of Redis both use 'tls'.
        typed == "tls" || SCHEMES.iter().flat_map(Self::names).any(is_near)
    }

    fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// Returns whether the identity of a store is that of a SQL database.
    pub(crate) fn is_of_database(identity: &str) -> bool {
        identity.split(':').next().and_then(Self::named).is_some_and(Self::is_database)
    }

    pub(crate) fn is_database(&self) -> bool {
        matches!(self.backend, Backend::Postgres | Backend::Mysql)
    }
}

/// Returns a scheme in the spelling of the table.
fn spelling(typed: &str) -> String {
    let typed = typed.to_ascii_lowercase().replace(['-', '_', ':'], "+");
    // Valkey servers speak the protocol of Redis.
    typed.strip_prefix("valkey").map(|kind| format!("redis{kind}")).unwrap_or(typed)
}

/// Returns whether a scheme can contain this character. Some drivers use `_`, which RFC 3986 does not allow.
pub(crate) fn is_in_scheme(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+-._".contains(character)
}

/// Returns a URL without the `jdbc:` or `r2dbc:` that Java puts before the scheme, or `None` if it has neither.
pub(crate) fn without_java_prefix(text: &str) -> Option<&str> {
    let (prefix, rest) = text.split_once(':')?;
    ["jdbc", "r2dbc"].iter().any(|java| prefix.eq_ignore_ascii_case(java)).then_some(rest)
}

/// Splits `LOGIN@tcp(HOST)/DATABASE`, the form that Go uses for `MySQL`, into the login and the text after the `@`.
pub(crate) fn split_go_login(text: &str) -> Option<(&str, &str)> {
    let at = text.rfind("@tcp(").or_else(|| text.rfind("@unix("))?;
    Some((&text[..at], &text[at + 1..])).filter(|(login, _)| !login.contains("://"))
}

/// Splits the URL of a directory after the `:` of its scheme. Returns `None` for other URLs.
pub(crate) fn split_directory(url: &[u8]) -> Option<(&'static str, &[u8])> {
    ["file:", "nfs:"].into_iter().find_map(|scheme| Some((scheme, url.strip_prefix(scheme.as_bytes())?)))
}

/// Returns a URL with the scheme that dlock uses. An unknown scheme is only converted to lowercase.
pub(crate) fn canonical(text: &str) -> Cow<'_, str> {
    if split_directory(text.as_bytes()).is_some() {
        return text.into();
    }
    // Java may also put a word after the name of the server: 'jdbc:mysql:replication://'.
    if let Some((typed, rest)) = without_java_prefix(text).and_then(|text| text.split_once("://"))
        && let Some(scheme) = Scheme::named(typed).filter(|scheme| scheme.is_database())
    {
        return format!("{}://{rest}", scheme.name).into();
    }
    if let Some((login, rest)) = split_go_login(text) {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let [user, password] = [user, password].map(|part| utf8_percent_encode(part, NON_ALPHANUMERIC));
        return format!("mysql://{user}:{password}@{rest}").into();
    }
    let Some((typed, rest)) = text.split_once(':').filter(|(typed, _)| typed.chars().all(is_in_scheme)) else {
        return text.into();
    };
    match Scheme::named(typed) {
        Some(scheme) if scheme.name == typed => text.into(),
        // Without the slashes, 'mysql-1:3306' is a host.
        Some(scheme) if rest.starts_with('/') => format!("{}:{rest}", scheme.name).into(),
        _ if typed.eq_ignore_ascii_case("unix") && rest.starts_with("///") => format!("redis+unix:{rest}").into(),
        _ => format!("{}:{rest}", typed.to_ascii_lowercase()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::{SCHEMES, Scheme, canonical};

    #[test]
    fn every_name_in_the_table_is_understood_and_has_secret_logins() {
        for scheme in &SCHEMES {
            for name in scheme.names().flat_map(|name| [name.to_owned(), name.to_uppercase().replace('+', "-")]) {
                assert_eq!(canonical(&format!("{name}://h")), format!("{}://h", scheme.name));
                assert!(Scheme::is_resembled_by(&name), "{name}");
            }
        }
    }
}
