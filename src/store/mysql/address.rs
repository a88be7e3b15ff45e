//! The address of a store in MySQL or MariaDB: `mysql://[USER[:PASSWORD]@][HOST[:PORT],…][/DATABASE][?…]`.
//!
//! The option files of the MySQL client and its environment provide what the URL leaves out.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;

use super::drivers::{self, PARAMETERS, Parameters};
use super::option_file::{Environment, Options, warn};
use super::wire::security::{Security, SslMode};
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::socket::Endpoint;
use crate::store::net::url::{Location, decode, host, login_name};
use crate::store::sql::table::Table;

const DEFAULT_PORT: u16 = 3306;

/// The sockets of servers that distributions set up.
const SOCKETS: [&str; 3] = ["/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock", "/tmp/mysql.sock"];

/// Stands for the port of a host that names none.
const NO_PORT: u16 = 0;

/// The address of a store in a MySQL or MariaDB database.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) access: Access,
    pub(super) mode: SslMode,
    pub(super) security: Security,
    pub(super) table: Table,
}

/// What a login needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) user: String,
    pub(super) password: Secret,
    pub(super) database: String,
}

impl address::Settings for Settings {
    type Host = Endpoint;

    const SCHEME: &str = "mysql";

    fn namespace(&self) -> String {
        format!("/{}?prefix={}", self.access.database, self.table.prefix())
    }

    fn secret(&self) -> Option<&[u8]> {
        Some(self.access.password.expose().as_bytes())
    }

    fn public_names(&self) -> Vec<&str> {
        self.table.prefix().split('.').chain([&*self.access.user, &self.access.database]).collect()
    }
}

impl Address {
    /// Returns the TLS settings.
    ///
    /// # Errors
    /// Returns which file cannot be used, without its content.
    pub(super) fn tls_config(&self) -> Result<ClientConfig, String> {
        self.security.read(self.mode)
    }

    /// Parses a URL. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self::read(text, here, &Options::read(std::env::home_dir(), &environment)?, &environment)
    }

    fn read(text: &str, here: &Path, options: &Options, environment: Environment) -> Result<Self, String> {
        let (text, known) = (without_network(text), PARAMETERS.map(|(name, ..)| name));
        let mut location = Location::read_with_path(&text, "mysql://HOST/DATABASE", &known, &drivers::kind, here)?;
        // The '/' before it may be part of a password.
        if location.path.contains(['/', '@']) {
            return Err("only '/DATABASE' and '?' may follow the hosts; write a '/' in a password as %2F".into());
        }
        let mut parameters = Parameters::translate(std::mem::take(&mut location.parameters))?;
        let (user, password) = location.login.map_or(("", ""), |login| login.split_once(':').unwrap_or((login, "")));
        let mut given = |name: &str, typed: &str| {
            let value = parameters.take(name).map_or_else(|| decode(typed), Ok)?;
            if value.is_empty() { options.get(name) } else { Ok(Some(value)) }
        };
        let user = given("user", user)?.map_or_else(login_name, Ok)?;
        let password = given("password", password)?.or_else(|| environment("MYSQL_PWD"));
        let database = given("database", location.path)?
            .ok_or("it names no database; write one after the host, as in 'mysql://HOST/DATABASE'")?;
        if [&user, &database].into_iter().chain(&password).any(|value| value.contains('\0')) {
            return Err("the user, the password and the database must not contain %00".into());
        }
        let table = parse_table(&parameters.take("prefix").unwrap_or_else(|| "dlock".into()))?;
        let mut hosts = match (parameters.take("socket"), location.has_hosts()) {
            (Some(socket), _) => vec![Endpoint::Unix(socket.into())],
            (None, true) => location.hosts(NO_PORT)?,
            (None, false) => default_servers(options, environment)?,
        };
        for server in &mut hosts {
            if let Endpoint::Tcp { port: port @ NO_PORT, .. } = server {
                *port = default_port(options, environment)?;
            }
        }
        let (mode, security) = Security::of(&mut parameters, options, matches!(hosts[..], [Endpoint::Unix(_)]))?;
        let access = Access { user, password: Secret::new(password.unwrap_or_default()), database };
        Ok(Self { hosts, settings: Settings { access, mode, security, table }, text: location.text })
    }
}

/// Parses the prefix of the table names, which may begin with a database.
fn parse_table(prefix: &str) -> Result<Table, String> {
    let is_name = |part: &str| {
        (1..=50).contains(&part.len())
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            && !part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let rule = "TABLE or DATABASE.TABLE, each with at most 50 letters, digits and '_', and not digits alone";
    Table::parse(prefix, '`', is_name, rule)
}

/// Rewrites the hosts `tcp(HOST)` and `unix(SOCKET)` of Go.
fn without_network(text: &str) -> Cow<'_, str> {
    let (address, query) = text.split_once('?').unwrap_or((text, ""));
    let inside = |network: &str| {
        let (login, rest) = address.rsplit_once(network).filter(|(login, _)| login.ends_with(['@', '/']))?;
        rest.split_once(')').map(|(server, path)| (login, server, path))
    };
    if let Some((login, host, path)) = inside("tcp(") {
        return format!("{login}{host}{path}?{query}").into();
    }
    let Some((login, socket, path)) = inside("unix(") else { return text.into() };
    format!("{login}{path}?socket={}&{query}", utf8_percent_encode(socket, NON_ALPHANUMERIC)).into()
}

/// Returns the port for hosts that name none.
fn default_port(options: &Options, environment: Environment) -> Result<u16, String> {
    const RULE: &str = "must be a number from 1 to 65535";
    let parse = |text: Option<String>| text.map_or(Ok(NO_PORT), |text| text.parse());
    let mut port = parse(options.get("port")?).map_err(|_| options.fault("port", RULE))?;
    if port == NO_PORT {
        port = parse(environment("MYSQL_TCP_PORT")).map_err(|_| format!("MYSQL_TCP_PORT {RULE}"))?;
    }
    Ok(if port == NO_PORT { DEFAULT_PORT } else { port })
}

/// Returns the servers that the client would use, for a URL that names none.
fn default_servers(options: &Options, environment: Environment) -> Result<Vec<Endpoint>, String> {
    if let Some(file) = &options.login_file {
        warn(&format!("'{}' is ignored, because it is encrypted; name the server in the URL", file.display()));
    }
    let protocol = options.get("protocol")?.map(|typed| {
        let known = ["tcp", "socket"].into_iter().find(|known| known.starts_with(&typed.to_ascii_lowercase()));
        known.ok_or_else(|| options.fault("protocol", "must be tcp or socket"))
    });
    let protocol = protocol.transpose()?;
    match options.text("host")?.or_else(|| environment("MYSQL_HOST")).as_deref() {
        None | Some("" | "localhost") => {}
        // MariaDB tries the hosts of a list in turn.
        Some(list) if list.contains(',') => return list.split(',').map(|text| host(text, NO_PORT)).collect(),
        Some(name) => return Ok(vec![Endpoint::Tcp { host: name.to_owned(), port: NO_PORT }]),
    }
    let socket = if protocol == Some("tcp") {
        None
    } else {
        let named = options.get("socket")?.or_else(|| environment("MYSQL_UNIX_PORT")).map(PathBuf::from);
        let found = named.or_else(|| SOCKETS.iter().map(PathBuf::from).find(|socket| socket.exists()));
        found.or_else(|| protocol.map(|_| SOCKETS[0].into()))
    };
    Ok(vec![socket.map_or_else(|| Endpoint::Tcp { host: "localhost".into(), port: NO_PORT }, Endpoint::Unix)])
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::Address;
    use crate::store::mysql::option_file::Options;
    use crate::store::mysql::wire::security::SslMode;
    use crate::store::net::socket::Endpoint;

    fn within(text: &str, environment: &[(&str, &str)]) -> Result<Address, String> {
        let value = |name: &str| environment.iter().find(|(known, _)| *known == name).map(|(_, v)| (*v).to_owned());
        Address::read(text, Path::new("/here"), &Options::default(), &value)
    }

    fn parse(text: &str) -> Result<Address, String> {
        within(text, &[])
    }

    #[test]
    fn a_url_names_hosts_a_login_a_database_and_a_table() {
        let address = parse("mysql://bob:p%40s%2Fs@Db:7,[::1]/work?prefix=team.locks").expect("a URL");
        assert_eq!(
            address.hosts,
            [Endpoint::Tcp { host: "db".into(), port: 7 }, Endpoint::Tcp { host: "::1".into(), port: 3306 }]
        );
        let access = &address.access;
        assert_eq!((&*access.user, &**access.password.expose(), &*access.database), ("bob", "p@s/s", "work"));
        assert_eq!(address.identity(), "mysql://[::1]:3306,db:7/work?prefix=team.locks");
        assert!(!format!("{address:?}{address}").contains("p@s"), "{address:?}");
        assert_eq!(parse(address.text()).as_ref(), Ok(&address));
    }

    #[test]
    fn the_environment_and_a_socket_provide_what_the_url_leaves_out() {
        let address = within("mysql://u@/d", &[("MYSQL_PWD", "x"), ("MYSQL_HOST", "h"), ("MYSQL_TCP_PORT", "9")]);
        let address = address.expect("a URL");
        assert_eq!(
            (address.access.password.expose().as_str(), &address.hosts[..]),
            ("x", &[Endpoint::Tcp { host: "h".into(), port: 9 }][..])
        );
        let address = parse("mysql://u@localhost/d?socket=s").expect("a URL");
        assert_eq!(address.hosts, [Endpoint::Unix("/here/s".into())]);
        assert_eq!(parse(address.text()).as_ref(), Ok(&address));
    }

    #[test]
    fn the_name_of_an_authority_demands_a_check() {
        for (query, mode) in [
            ("", SslMode::Preferred),
            ("?ca=c", SslMode::VerifyCa),
            ("?ca=c&ssl-mode=verify_identity", SslMode::VerifyIdentity),
            ("?ca=c&ssl-mode=REQUIRED", SslMode::Required),
            ("?sslcert=c", SslMode::VerifyCa),
            ("?sslcert=c&sslkey=k", SslMode::Preferred),
            ("?sslcert=c&sslaccept=accept_invalid_certs", SslMode::Required),
            ("?ssl_ca=c&useSSL=true", SslMode::VerifyCa),
        ] {
            assert_eq!(parse(&format!("mysql://u@h/d{query}")).expect(query).mode, mode, "{query}");
        }
    }

    #[test]
    fn only_ssl_mode_in_the_url_lowers_the_demand_of_an_option_file() {
        for (lines, query, mode) in [
            ("ssl-verify-server-cert", "useSSL=false", SslMode::VerifyIdentity),
            ("ssl-verify-server-cert", "tls=skip-verify", SslMode::VerifyIdentity),
            ("ssl-verify-server-cert\nssl-mode=PREFERRED\nskip-ssl", "", SslMode::VerifyIdentity),
            ("ssl-verify-server-cert", "ssl-mode=REQUIRED", SslMode::Required),
            ("ssl-fp=00", "ssl-mode=DISABLED", SslMode::Disabled),
            ("ssl-mode=DISABLED", "ca=c", SslMode::VerifyCa),
            ("ssl-mode=REQUIRED\nssl-ca=c", "", SslMode::Required),
            ("ssl-ca=c\nskip-ssl", "", SslMode::Preferred),
            ("skip-ssl\nssl-ca=c", "", SslMode::VerifyCa),
        ] {
            let options = Options::of(format!("[client]\n{lines}").as_bytes()).expect(lines);
            let address = Address::read(&format!("mysql://u@h/d?{query}"), Path::new("/"), &options, &|_| None);
            assert_eq!(address.expect(lines).mode, mode, "{lines} {query}");
        }
    }

    #[test]
    fn parse_errors_contain_no_secrets() {
        for (text, words) in [
            ("mysql://u:se#cret@h/d", "%23"),
            ("mysql://u:se?cret@h/d", "%3F"),
            ("mysql://u:se/cret@h/d", "%2F"),
            ("mysql://u:secret@h", "no database"),
            ("mysql://u:secret@h/d?ssl-mode=on", "'ssl-mode' must be"),
            ("mysql://u:secret@h/d?cert=c", "must be used together"),
            ("mysql://u:secret@h:x/d", "port"),
            ("mysql://u:secret@h/d?prefix=a-b", "'prefix' must be TABLE"),
            ("mysql://u:secret@h/d?prefix=a_life", "_life"),
            ("mysql://u:secret%00@h/d", "%00"),
        ] {
            let why = parse(text).expect_err(text);
            assert!(why.contains(words) && !why.contains("cret"), "{text}: {why}");
        }
    }
}
