//! The address of a PostgreSQL store, `postgres://[USER[:PASSWORD]@][HOST[:PORT],…][/DATABASE][?…]`, as libpq reads it.
//!
//! A service file, the environment and the usual defaults provide what the URL leaves out.

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

use super::parameters::Parameters;
use super::passfile::Passwords;
use super::schema::parse_table;
use super::wire::hosts::{Server, servers};
use super::wire::libpq::{Environment, home};
use super::wire::security::{Mode, Security};
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::url::{login_name, written};
use crate::store::sql::table::Table;
use crate::url_scheme::canonical;

/// The characters of a query value that are not escaped.
const UNESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b',').remove(b':');

/// The address of a store in a database.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) access: Access,
    pub(super) security: Security,
    pub(super) target: Target,
    pub(super) table: Table,
}

/// The kind of server that a client takes: `target_session_attrs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Any,
    /// No standby.
    Primary,
    /// No server whose transactions are read-only by default.
    ReadWrite,
}

/// The login, and the settings of a session.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Access {
    pub(super) user: String,
    /// The password, which may be any bytes, as with libpq.
    pub(super) password: Option<Secret<Vec<u8>>>,
    /// The password file to use if there is no password.
    pub(super) passfile: Option<PathBuf>,
    pub(super) database: String,
    /// The command-line options of a session (`-c name=value`).
    pub(super) options: Option<String>,
    /// The name of this client in the server's logs and views.
    pub(super) application: String,
}

impl address::Settings for Settings {
    type Host = Server;

    const SCHEME: &str = "postgres";

    fn namespace(&self) -> String {
        format!("/{}?prefix={}", self.access.database, self.table.prefix())
    }

    fn secret(&self) -> Option<&[u8]> {
        self.access.password.as_ref().map(|password| password.expose().as_slice())
    }

    fn public_names(&self) -> Vec<&str> {
        vec![&self.access.user, &self.access.database, "dlock"]
    }
}

impl Address {
    /// Returns the password for a server.
    ///
    /// It is the one of the URL or of the environment, or else the one that the password file has for the server.
    pub(super) fn password(&self, server: &Server) -> Option<Secret<Vec<u8>>> {
        self.access.password.clone().or_else(|| {
            let passwords = Passwords::read(self.access.passfile.as_deref()?)?;
            let (names, port) = server.names_in_passfile();
            let find = |name: &String| passwords.find([name, &port, &self.access.database, &self.access.user]);
            names.iter().find_map(find).filter(|password| !password.is_empty()).map(Secret::new)
        })
    }

    /// Parses a URL. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        Self::read(text, here, &|name| std::env::var_os(name).map(OsStringExt::into_vec))
    }

    fn read(text: &str, here: &Path, environment: Environment) -> Result<Self, String> {
        let mut parameters = Parameters::collect(text, here, environment)?;
        let text = Secret::new(written(&canonical(text), &parameters.query, UNESCAPED));
        let user = parameters.take("user").map_or_else(login_name, Ok)?;
        let database = parameters.take("dbname").unwrap_or_else(|| user.clone());
        let lists = ["host", "hostaddr", "port"].map(|name| parameters.take(name));
        let [names, addresses, ports] = lists.each_ref().map(Option::as_deref);
        let hosts = servers(names, addresses, ports)?;
        let passfile = parameters.take("passfile").map(PathBuf::from);
        let passfile = passfile.or_else(|| home(environment).map(|home| home.join(".pgpass")));
        // A standby grants no locks, so several servers stand for the primary among them.
        let target = parameters.choose(
            "target_session_attrs",
            &[
                ("any", Some(Target::Any)),
                ("read-write", Some(Target::ReadWrite)),
                ("primary", Some(Target::Primary)),
                ("read-only", None),
                ("standby", None),
                ("prefer-standby", None),
            ],
        )?;
        let target = target
            .unwrap_or(Some(if hosts.len() > 1 { Target::Primary } else { Target::Any }))
            .ok_or("'target_session_attrs' must not ask for a standby, which grants no locks")?;
        let security = Security::of(&mut parameters, environment)?;
        if security.mode == Mode::VerifyFull && hosts.iter().any(|server| !server.has_host) {
            return Err("'sslmode=verify-full' needs the name of each host in 'host', in addition to 'hostaddr'".into());
        }
        let access = Access {
            user,
            database,
            password: parameters.take_password(),
            passfile,
            options: parameters.take("options"),
            application: parameters.take("application_name").unwrap_or_else(|| "dlock".into()),
        };
        if [&access.user, &access.database, &access.application].into_iter().any(|value| value.contains('\0')) {
            return Err("the names of the user, the database and the application must not contain %00".into());
        }
        let table = parse_table(&parameters.take("prefix").unwrap_or_else(|| "dlock".into()))?;
        Ok(Self { hosts, settings: Settings { access, security, target, table }, text })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::Address;
    use crate::secret::Secret;
    use crate::store::net::socket::Endpoint;
    use crate::store::postgres::wire::security::{Authorities, Binding, Mode};

    fn exposed(password: Option<&Secret<Vec<u8>>>) -> Option<&[u8]> {
        password.map(|password| &**password.expose())
    }

    fn parse(text: &str) -> Result<Address, String> {
        within(text, &[])
    }

    fn within(text: &str, environment: &[(&str, &str)]) -> Result<Address, String> {
        let value =
            |name: &str| environment.iter().find(|(known, _)| *known == name).map(|(_, v)| v.as_bytes().to_vec());
        Address::read(text, Path::new("/here"), &value)
    }

    fn tcp(host: &str, port: u16) -> Endpoint {
        Endpoint::Tcp { host: host.into(), port }
    }

    #[test]
    fn a_url_names_hosts_a_login_a_database_and_a_table() {
        let address =
            parse("postgresql://bob:p%40s%2Fs@Db.Example:7000,[::1],c/work?prefix=team.locks").expect("a URL");
        assert_eq!(address.endpoints(), [tcp("db.example", 7000), tcp("::1", 5432), tcp("c", 5432)]);
        assert_eq!(
            (
                &*address.access.user,
                exposed(address.access.password.as_ref()),
                &*address.access.database,
                address.table.prefix(),
                address.target
            ),
            ("bob", Some(&b"p@s/s"[..]), "work", "team.locks", super::Target::Primary)
        );
        assert_eq!(address.identity(), "postgres://[::1]:5432,c:5432,db.example:7000/work?prefix=team.locks");
        assert!(!format!("{address:?}{address}").contains("p@s"), "{address:?}");
        assert_eq!(parse(address.text()).as_ref(), Ok(&address));
        let address = parse("postgres://bob@h").expect("a URL");
        assert_eq!(
            (&*address.access.database, address.target, address.security.mode),
            ("bob", super::Target::Any, Mode::Prefer)
        );
    }

    #[test]
    fn a_socket_is_a_host_that_begins_with_a_slash() {
        for text in ["postgres://u@%2Frun%2Fpg:7/d", "postgres://u@/d?host=/run/pg&port=7"] {
            assert_eq!(parse(text).expect(text).endpoints(), [Endpoint::Unix("/run/pg/.s.PGSQL.7".into())], "{text}");
        }
    }

    #[test]
    fn the_environment_provides_what_the_url_leaves_out() {
        let environment =
            [("PGHOST", "a,b"), ("PGPORT", "1,2"), ("PGUSER", "eve"), ("PGPASSWORD", "x"), ("PGSSLMODE", "require")];
        let address = within("postgres:///d?user=bob", &environment).expect("a URL");
        assert_eq!(address.endpoints(), [tcp("a", 1), tcp("b", 2)]);
        assert_eq!(
            (&*address.access.user, exposed(address.access.password.as_ref()), address.security.mode),
            ("bob", Some(&b"x"[..]), Mode::Require)
        );
    }

    #[test]
    fn a_service_provides_what_the_url_leaves_out() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("services");
        std::fs::write(&file, "# ours\n[other]\nhost=no\n[locks]\nhost = db\nport=7\ndbname=d\n[last]\nuser=no\n")
            .expect("written");
        let environment = [("PGSERVICEFILE", file.to_str().expect("UTF-8")), ("PGUSER", "bob"), ("PGHOST", "env")];
        let address = within("postgres://?service=locks", &environment).expect("a service");
        assert_eq!(
            (address.endpoints(), &*address.access.user, &*address.access.database),
            (vec![tcp("db", 7)], "bob", "d")
        );
        assert!(within("postgres://?service=none", &environment).is_err_and(|why| why.contains("no service 'none'")));
    }

    #[test]
    fn relative_paths_become_absolute() {
        let address = parse("postgres://u@h?sslrootcert=ca.pem&sslcert=/c&sslkey=k&sslmode=require").expect("a URL");
        let certificates = &address.security.certificates;
        assert_eq!(certificates.authorities, Authorities::File("/here/ca.pem".into()));
        assert_eq!(certificates.identity.identity, Some(("/c".into(), "/here/k".into())));
        assert_eq!(parse(address.text()).as_ref(), Ok(&address));
        let address = parse("postgres://u@h?sslrootcert=system&channel_binding=require").expect("a URL");
        assert_eq!(
            (address.security.mode, &address.security.certificates.authorities, address.security.binding),
            (Mode::VerifyFull, &Authorities::System, Binding::Require)
        );
        assert_eq!(parse(address.text()).as_ref(), Ok(&address));
    }

    #[test]
    fn lists_of_hosts_are_matched_with_their_addresses_and_ports() {
        for (url, environment, expected) in [
            ("postgres://u@a, b:7 ,[::1]/d", &[][..], vec![tcp("a", 5432), tcp("b", 7), tcp("::1", 5432)]),
            ("postgres://u@/d?host=a,%20b&port=1,%202", &[], vec![tcp("a", 1), tcp("b", 2)]),
            ("postgres://u@/d", &[("PGHOST", "a, b"), ("PGPORT", "7")], vec![tcp("a", 7), tcp("b", 7)]),
            ("postgres://u@a,b/d?hostaddr=10.0.0.1,", &[], vec![tcp("10.0.0.1", 5432), tcp("b", 5432)]),
            ("postgres://u@a/d", &[("PGHOSTADDR", "fe80::1%eth0")], vec![tcp("fe80::1%eth0", 5432)]),
            ("postgres://u@/d?hostaddr=10.0.0.1&port=7", &[], vec![tcp("10.0.0.1", 7)]),
        ] {
            assert_eq!(within(url, environment).expect(url).endpoints(), expected, "{url}");
        }
    }

    #[test]
    fn sslmode_follows_the_precedence_of_libpq() {
        for (query, environment, expected) in [
            ("", &[][..], Mode::Prefer),
            ("?ssl=true", &[], Mode::Require),
            ("?ssl=true&sslmode=verify-full", &[], Mode::VerifyFull),
            ("?sslmode=verify-full&ssl=true", &[], Mode::VerifyFull),
            ("?ssl=false", &[("PGSSLMODE", "require")], Mode::Require),
            ("?ssl-ca=c", &[("PGSSLMODE", "verify-full")], Mode::VerifyFull),
            ("?sslmode=require&sslaccept=strict", &[], Mode::VerifyFull),
            ("?requiressl=1", &[], Mode::Require),
            ("?requiressl=0", &[("PGSSLMODE", "require")], Mode::Prefer),
            ("", &[("PGREQUIRESSL", "1")], Mode::Require),
            ("", &[("PGREQUIRESSL", "1"), ("PGSSLMODE", "disable")], Mode::Disable),
            ("", &[("PGSSLROOTCERT", "system")], Mode::VerifyFull),
            ("?sslrootcert=", &[("PGSSLROOTCERT", "system")], Mode::Prefer),
        ] {
            let address = within(&format!("postgres://u@h/d{query}"), environment).expect(query);
            assert_eq!(address.security.mode, expected, "{query} {environment:?}");
        }
    }

    #[test]
    fn without_home_the_user_database_provides_the_home_directory() {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).expect("a database").expect("we are in it");
        for (environment, home) in
            [(&[][..], &*user.dir), (&[("HOME", "")], &user.dir), (&[("HOME", "/h")], "/h".as_ref())]
        {
            let address = within("postgres://u@h", environment).expect("a URL");
            assert_eq!(address.access.passfile, Some(home.join(".pgpass")));
            assert_eq!(address.security.certificates.default_directory, Some(home.join(".postgresql")));
        }
    }

    #[test]
    fn passwords_are_found_under_the_host_that_the_user_wrote() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("passwords");
        let lines =
            "localhost:*:*:*:local\n/s:5432:*:*:socket\nDb:*:*:*:capital\ndb:*:*:*:small\n10.0.0.1:*:*:*:address\n";
        std::fs::write(&file, lines).expect("written");
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("it is ours");
        let environment = [("PGPASSFILE", file.to_str().expect("UTF-8"))];
        for (url, password) in [
            ("postgres://u@Db", Some("capital")),
            ("postgres://u@db", Some("small")),
            ("postgres://u@DB", Some("small")),
            ("postgres://u@db?hostaddr=10.0.0.1", Some("small")),
            ("postgres://u@?hostaddr=10.0.0.1", Some("address")),
            ("postgres://u@%2Fs", Some("socket")),
            ("postgres://u@%2Fs:7", None),
            ("postgres://u@", Some("local")),
            ("postgres://u:own@db", Some("own")),
            ("postgres://u@db?password=", Some("small")),
        ] {
            let address = within(url, &environment).expect(url);
            assert_eq!(exposed(address.password(&address.hosts[0]).as_ref()), password.map(str::as_bytes), "{url}");
        }
    }

    #[test]
    fn settings_that_libpq_rejects_are_rejected() {
        for (query, variable, words) in [
            ("sslrootcert=system&sslmode=require", None, "needs 'sslmode=verify-full'"),
            ("sslrootcert=system", Some(("PGSSLMODE", "verify-ca")), "needs 'sslmode=verify-full'"),
            ("ssl=true", Some(("PGSSLROOTCERT", "system")), "needs 'sslmode=verify-full'"),
            ("ssl=yes", None, "'ssl' must be true"),
            ("gssencmode=require", None, "GSSAPI"),
            ("", Some(("PGGSSENCMODE", "require")), "GSSAPI"),
            ("gssencmode=always", None, "'gssencmode' must be"),
            ("sslnegotiation=direct", None, "needs 'sslmode' to be"),
            ("sslmode=allow", Some(("PGSSLNEGOTIATION", "direct")), "needs 'sslmode' to be"),
            ("sslcertmode=require", None, "'sslcertmode=require'"),
            ("ssl_min_protocol_version=TLSv1.3&ssl_max_protocol_version=tlsv1.2", None, "leave neither"),
            ("", Some(("PGSSLMAXPROTOCOLVERSION", "TLSv1.1")), "leave neither"),
            ("ssl_min_protocol_version=1.2", None, "'ssl_min_protocol_version' must be"),
            ("require_auth=scram", None, "'require_auth' must be a list"),
            ("", Some(("PGREQUIREAUTH", "md5,!password")), "'require_auth' must be a list"),
            ("hostaddr=h", None, "IP address"),
            ("hostaddr=10.0.0.1,10.0.0.2", None, "2 addresses ('hostaddr') for 1 hosts"),
            ("host=&hostaddr=10.0.0.1&sslmode=verify-full", None, "needs the name of each host"),
        ] {
            let why = within(&format!("postgres://u@h?{query}"), variable.as_slice()).expect_err(query);
            assert!(why.contains(words), "{query} {variable:?}: {why}");
        }
    }

    #[test]
    fn parse_errors_contain_no_secrets() {
        for (text, words) in [
            ("postgres://u:se#cret@h", "%23"),
            ("postgres://u:se?cret@h", "%3F"),
            ("postgres://u:se/cret@h/db", "%2F"),
            ("postgres://u:12/cret@h/db", "%2F"),
            ("postgres://u:se@it/cret@h/db", "%2F"),
            ("postgres://u@h?password=se&cret", "%26"),
            ("postgres://u:secret@h?sslmod=require", "unknown parameter 'sslmod'"),
            ("postgres://u:secret@h?sslmode=on", "'sslmode' must be"),
            ("postgres://u:secret@h?sslcert=c", "must be used together"),
            ("postgres://u:secret@h:x", "port"),
            ("postgres://u:secret@a,b?port=1,2,3", "3 ports for 2 hosts"),
            ("postgres://u:secret@a,,b", "no name"),
            ("postgres://u:secret@[::1", "']'"),
            ("postgres://u:secret@h?target_session_attrs=standby", "no locks"),
            ("postgres://u:secret@h?prefix=a-b", "'prefix' must be TABLE"),
            ("postgres://u:secret@h?prefix=a_life", "_life"),
        ] {
            let why = parse(text).expect_err(text);
            assert!(why.contains(words) && !why.contains("cret"), "{text}: {why}");
        }
    }
}
