//! Option files and TLS settings. dlock uses the server that the client `mariadb` uses, and no server that it refuses.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::runs_on;
use crate::support::address::PORT;
use crate::support::certificates::{SelfSigned, certify, openssl, revoke, share};
use crate::support::mysql::{Server, has_mysql, shared_server};
use crate::support::{Done, Store, command, finish, has};

/// A home directory with an option file.
struct Home(Store);

impl Home {
    fn new() -> Self {
        Self(Store::new())
    }

    fn path(&self, name: &str) -> String {
        self.0.path(name).display().to_string()
    }

    /// Writes a file in Latin-1. `HOME` in the text stands for the directory.
    fn write(&self, name: &str, text: &str) {
        let text = text.replace("HOME", &self.path(""));
        let bytes: Vec<u8> = text.chars().map(|letter| u8::try_from(letter).expect("Latin-1")).collect();
        fs::write(self.path(name), bytes).expect("a file");
    }

    fn dlock(&self, url: &str, args: &[&str], variables: &[(&str, &str)]) -> Done {
        let mut dlock = self.0.dlock(&[&["-S", url], args].concat());
        finish(dlock.env("HOME", self.path("")).envs(variables.iter().copied()).current_dir(self.path("")))
    }

    fn run(&self, url: &str) -> Done {
        self.dlock(url, &["run", "k", "--", "true"], &[])
    }

    fn client(&self, sql: &str, variables: &[(&str, &str)]) -> Done {
        let mut client = command("mariadb");
        finish(client.args(["-NBe", sql]).env("HOME", self.path("")).envs(variables.iter().copied()))
    }

    /// Starts a server with the certificate `NAME.pem` of this directory.
    fn server(&self, name: &str, settings: &[&str], create: impl Fn(&str)) -> Server {
        create("127.0.0.1");
        let files = [format!("ssl-cert={}.pem", self.path(name)), format!("ssl-key={}.key", self.path(name))];
        let mut server = Server::start(&[&[&*files[0], &files[1]], settings].concat());
        // The address is only known now.
        create(&server.host);
        server.kill();
        server.launch_again();
        server.await_ready();
        server
    }
}

const LOGIN: &str = "[client]\nuser=dlock\npassword='pass word'\n[mysql]\ndatabase=locks\n";

#[test(all(mysql))]
fn dlock_uses_the_same_server_as_the_client() {
    if !has_mysql() {
        return;
    }
    let (far, near, home) = (shared_server(), Server::start(&[]), Home::new());
    let login = format!("{LOGIN}socket={}\nport={PORT}\n", near.path("socket").display());
    let host = format!("host={}\n", far.host);
    home.write("my.cnf", &format!("[client]\n{host}"));
    let folder = home.path("");
    let cases = [
        (String::new(), &[][..]),
        ("host=localhost\n".into(), &[]),
        (format!("# caf\u{e9}\n{host}"), &[]),
        (format!("[mysqld]\nx=caf\u{e9}\n[CLIENT]\n{host}"), &[]),
        (format!("[mariadb-client] # x\n{host}"), &[]),
        (format!("[ client]\n{host}"), &[]),
        (format!("[client_x]\n{host}"), &[]),
        (format!("[client_x]\n{host}"), &[("MYSQL_GROUP_SUFFIX", "_x")]),
        (format!("loose_{host}"), &[]),
        (host.replace("host", "HOST"), &[]),
        (host.replace("host", "hos"), &[]),
        (format!("{host}protocol=socket\n"), &[]),
        (format!("{host}port=0\n"), &[("MYSQL_TCP_PORT", "6390")]),
        ("host=\n".into(), &[("MYSQL_HOST", &far.host)]),
        (String::new(), &[("MYSQL_HOST", &far.host)]),
        (String::new(), &[("MYSQL_HOME", &folder)]),
        (String::new(), &[("MARIADB_HOME", &folder)]),
        ("!include\tHOME/my.cnf\n".into(), &[]),
        ("!include ~/my.cnf\n".into(), &[]),
        (format!("!include HOME/none.cnf\n{host}"), &[]),
    ];
    for (number, (lines, variables)) in cases.iter().enumerate() {
        home.write(".my.cnf", &format!("{login}{lines}"));
        let done = home.dlock("mysql://?prefix=options", &["run", &number.to_string(), "--", "true"], variables);
        let found = home.client(&format!("SELECT COUNT(*) FROM options WHERE name = '{number}'"), variables);
        assert!(done.status.success() && found.stdout == "1\n", "{lines} {variables:?}: {done:#?} {found:#?}");
    }
}

#[test(all(mysql))]
fn protocol_tcp_takes_the_place_of_the_socket() {
    let home = Home::new();
    for lines in ["protocol=tcp", "host=localhost\nloose-protocol = TCP"] {
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let number = port.local_addr().expect("an address").port();
        home.write(".my.cnf", &format!("{LOGIN}socket=HOME/none\nport={number}\n{lines}"));
        let done = home.dlock("mysql://", &["run", "--store-timeout", "100ms", "k", "--", "true"], &[]);
        done.says(69, &[&format!("mysql at localhost:{number}")]);
    }
}

#[test(all(mysql))]
fn a_file_that_cannot_be_followed_is_refused_and_a_skipped_one_is_reported() {
    if !has_mysql() {
        return;
    }
    let (server, home) = (shared_server(), Home::new());
    let login = format!("{LOGIN}socket=HOME/none\nhost={}\nport={PORT}\n", server.host);
    let url = "mysql://?prefix=faults";
    for (lines, code, words) in [
        ("port=33o6", 78, "line 9: 'port' must be a number"),
        ("port=70000", 78, "'port' must be a number"),
        ("host", 78, "'host' needs a value"),
        ("protocol=pipe", 78, "'protocol' must be tcp or socket"),
        ("password=caf\u{e9}", 78, "'password' is not UTF-8"),
        ("[client", 78, "']'"),
        ("!includedir HOME/none", 78, "cannot read"),
        ("h\0o\0s\0t\0", 78, "save the file as UTF-8"),
        ("!include HOME/none", 0, "is ignored, because dlock cannot read it"),
        ("!include HOME", 0, "is ignored, because dlock cannot read it"),
        ("!include HOME.my.cnf", 0, "includes itself"),
    ] {
        home.write(".my.cnf", &format!("{login}{lines}\n"));
        home.run(url).says(code, &[words]);
    }
    home.write(".my.cnf", &format!("ssl\n{login}"));
    home.run(url).says(78, &["line 1", "before the first group"]);
    let marked = format!("\u{feff}{login}");
    for bytes in [marked.clone().into_bytes(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        fs::write(home.path(".my.cnf"), bytes).expect("a file");
        home.run(url).is(0, "", "");
    }
    fs::set_permissions(home.path(".my.cnf"), Permissions::from_mode(0o666)).expect("it is ours");
    home.run(&format!("{}?prefix=faults", server.url())).says(0, &["all users may write to it"]);
}

#[test(all(mysql))]
fn every_demand_for_tls_is_followed_or_refused() {
    if !has_mysql() || !has("openssl") {
        return;
    }
    let home = Home::new();
    let dir = home.0.dir.path();
    let server = home.server("server", &["tls-version=TLSv1.2"], |host| {
        certify(dir, &format!("IP:{host}"));
        share(dir);
    });
    revoke(dir);
    for name in ["ca", "other"] {
        fs::create_dir(dir.join(name)).expect("a directory");
        fs::copy(dir.join(format!("{name}.pem")), dir.join(name).join("a.pem")).expect("a file");
        openssl(dir, &format!("rehash {name}"));
    }
    let untrusted = Some((77, "not from a trusted authority"));
    let check = |done: Done, expected: Option<(i32, &str)>| match expected {
        Some((code, words)) => done.says(code, &[words]),
        None => done.is(0, "", ""),
    };
    for (lines, expected) in [
        ("ssl", None),
        ("ssl-verify-server-cert", untrusted),
        ("loose-enable-ssl_verify # x", untrusted),
        ("loose-ssl-mode=VERIFY_IDENTITY", untrusted),
        ("ssl-verify-server-cert\nssl-ca=HOME/ca.pem", None),
        ("ssl-verify-server-cert\ndisable-ssl-verify-server-cert", None),
        ("ssl-verify-server-cert=perhaps", Some((78, "must be 1 or 0"))),
        ("ssl-capath=HOME/ca", None),
        ("ssl-capath=HOME/other", untrusted),
        ("ssl-capath=HOME/none", Some((78, "there is no certificate"))),
        ("ssl-ca=HOME/ca.pem\nssl-crl=HOME/revoked.pem", Some((77, "Revoked"))),
        ("ssl-ca=HOME/ca.pem\nssl-crlpath=HOME/ca", Some((78, "no revocation list"))),
        ("ssl-cert=HOME/client.pem", Some((78, "no private key"))),
        ("tls-version=TLSv1.2,TLSv1.3", None),
        ("tls-version=TLSv1.3", Some((77, "tls alert"))),
        ("tls-version=TLSv1.1", Some((78, "must include TLSv1.2"))),
        ("loose-ssl-fp=00:11", Some((78, "'ssl-fp' is a TLS setting"))),
        ("ssl-cipher=AES128-SHA", Some((78, "'ssl-cipher' is a TLS setting"))),
        ("ssl-cipher=AES128-SHA\n[dlock]\nssl-cipher=", None),
        ("loose-get-server-public-key\nenable-cleartext-plugin\nssl-fips-mode=OFF", None),
    ] {
        home.write(".my.cnf", &format!("[client]\n{lines}\n"));
        check(home.run(&server.url()), expected);
    }
    home.write(".my.cnf", "[client]\nssl-verify-server-cert\n");
    home.run(&format!("{}?socket={}", server.url(), server.path("socket").display())).says(78, &["no TLS on a socket"]);
    home.write(".my.cnf", "");
    for (query, expected) in [
        ("sslaccept=strict", untrusted),
        ("sslaccept=strict&sslcert=ca.pem", None),
        ("sslaccept=accept_invalid_certs&sslcert=other.pem", None),
        ("ssl-ca=ca.pem", None),
        ("ssl_ca=other.pem", untrusted),
        ("tls=true", untrusted),
        ("tls=skip-verify", None),
        ("tls=custom", Some((78, "this value of 'tls'"))),
        (r#"ssl={"rejectUnauthorized":true}"#, untrusted),
        (r#"ssl={"rejectUnauthorized":false}"#, None),
        ("useSSL=true&verifyServerCertificate=true", untrusted),
        ("sslMode=verify-full&serverSslCert=ca.pem", None),
    ] {
        check(home.run(&format!("{}?{query}", server.url())), expected);
    }
    // The client of the tests cannot log in to MySQL without TLS.
    if !runs_on("MariaDB") {
        return;
    }
    let plain = Server::start(&["skip-ssl"]);
    for lines in ["ssl", "skip-ssl\nssl-verify-server-cert", "loose-ssl-mode=required"] {
        home.write(".my.cnf", &format!("[client]\n{lines}\n"));
        home.run(&plain.url()).says(77, &["does not speak TLS"]);
    }
}

#[test(all(mysql))]
fn a_certificate_without_an_authority_is_its_own_and_its_version_does_not_matter() {
    if !has_mysql() || !has("openssl") {
        return;
    }
    for (kind, version) in [(SelfSigned::WithAltName, 3), (SelfSigned::Version1, 2), (SelfSigned::Version1, 3)] {
        let home = Home::new();
        let dir = home.0.dir.path();
        SelfSigned::Version1.create(dir, "client", "127.0.0.1");
        let settings = [format!("tls-version=TLSv1.{version}"), format!("ssl-ca={}", home.path("client.pem"))];
        let server = home.server("own", &[&settings[0], &settings[1]], |host| kind.create(dir, "own", host));
        // MySQL ends the files that it generates with a zero.
        home.write("zero.pem", &(fs::read_to_string(home.path("own.pem")).expect("a file") + "\0"));
        let run = |query: &str| home.run(&format!("{}?{query}", server.url()));
        for query in ["", "ssl-mode=REQUIRED", "ca=own.pem", "ca=zero.pem&ssl-mode=VERIFY_IDENTITY"] {
            run(query).is(0, "", "");
        }
        run("ca=client.pem").says(77, &["its certificate"]);
        server.try_ask("ALTER USER dlock REQUIRE X509").expect("the user exists");
        run("cert=client.pem&key=client.key").is(0, "", "");
        run("cert=client.pem&key=own.key").says(78, &["does not match"]);
    }
}

#[test(all(mysql))]
fn the_authority_that_mysql_generates_can_be_named() {
    if super::runs_on("MySQL") {
        let server = shared_server();
        let url = format!("{}?prefix=generated&ca={}", server.url(), server.path("data/ca.pem").display());
        Home::new().run(&url).is(0, "", "");
    }
}
