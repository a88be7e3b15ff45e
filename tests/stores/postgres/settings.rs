//! The settings of libpq. dlock connects where libpq 17 connects, and sends no password where libpq sends none.

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use super::access::{ENCODED, SECRET, strict};
use crate::stores::file::users::{ALICE, copy_dlock, is_root};
use crate::support::certificates::revoke;
use crate::support::fake::Fake;
use crate::support::postgres::{ADMIN, Server, has_postgres, shared_server};
use crate::support::{Done, Store, command, finish, has, wait_for};

/// Names and values of environment variables.
type Variables<'a> = &'a [(&'a str, &'a str)];

/// Runs a command under a lock of the store at `url`.
fn run(url: &str, variables: Variables) -> Done {
    let store = Store::new().at_url(url);
    let mut dlock = store.dlock(&["run", "k", "--", "echo", "in"]);
    finish(dlock.envs(variables.iter().copied()))
}

/// Checks that a run succeeds without messages, or that it fails with this code and one line that contains these words.
#[track_caller]
fn check(done: &Done, expected: Result<(), (i32, &str)>, case: &str) {
    let (code, stdout, words) = expected.map_or_else(|(code, words)| (code, "", words), |()| (0, "in\n", ""));
    assert_eq!((done.status.code(), &*done.stdout), (Some(code), stdout), "{case}: {done:#?}");
    let lines = done.stderr.lines().count();
    assert!(lines == usize::from(code != 0) && done.stderr.contains(words), "{case}: {words:?} is missing: {done:#?}");
}

/// Acts as a server without TLS that sends `request` during authentication.
///
/// Sends the client's answer to `sender`, and repeats it in an error message.
fn request_authentication(mut client: TcpStream, request: &[u8], sender: &Sender<Vec<u8>>) {
    let mut length = [0; 4];
    while client.read_exact(&mut length).is_ok() {
        let mut rest = vec![0; u32::from_be_bytes(length) as usize - 4];
        let _ = client.read_exact(&mut rest);
        // An SSLRequest contains only a code.
        if rest.len() > 4 {
            break;
        }
        let _ = client.write_all(b"N");
    }
    let _ = client.write_all(request);
    let mut answer = vec![0; 1000];
    let read = client.read(&mut answer).unwrap_or_default();
    answer.truncate(read);
    let said = String::from_utf8_lossy(&answer).replace('\0', "");
    let words = format!("SFATAL\0C28P01\0Mwhat is {said}?\0\0");
    let length = u32::try_from(words.len() + 4).expect("it is short").to_be_bytes();
    let _ = client.write_all(&[b"E", &length[..], words.as_bytes()].concat());
    let _ = sender.send(answer);
}

#[test(all(postgres), calm)]
fn no_password_is_sent_to_a_server_that_does_not_meet_the_settings() {
    const PASSWORD: &[u8] = b"R\0\0\0\x08\0\0\0\x03";
    const MD5: &[u8] = b"R\0\0\0\x0c\0\0\0\x05salt";
    const SCRAM: &[u8] = b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0";
    const PLUS: &[u8] = b"R\0\0\0\x1c\0\0\0\x0aSCRAM-SHA-256-PLUS\0\0";
    const ACCEPTED: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";
    const READY: &[u8] = b"Z\0\0\0\x05I";
    for (request, query, variables, code, words) in [
        (PASSWORD, "channel_binding=require", &[][..], 77, "'channel_binding' demands"),
        (MD5, "channel_binding=require", &[], 77, "'channel_binding' demands"),
        (SCRAM, "channel_binding=require", &[], 77, "'channel_binding' demands"),
        (ACCEPTED, "channel_binding=require", &[], 77, "'channel_binding' demands"),
        (READY, "channel_binding=require", &[], 69, "does not follow the protocol"),
        (PASSWORD, "", &[("PGCHANNELBINDING", "require")], 77, "'channel_binding' demands"),
        (PASSWORD, "", &[("PGREQUIREAUTH", "scram-sha-256")], 77, "'require_auth' does not allow"),
        (MD5, "require_auth=scram-sha-256", &[], 77, "'require_auth' does not allow"),
        (MD5, "require_auth=!password,!md5", &[], 77, "'require_auth' does not allow"),
        (PASSWORD, "require_auth=md5,none", &[], 77, "'require_auth' does not allow"),
        (SCRAM, "require_auth=!scram-sha-256", &[], 77, "'require_auth' does not allow"),
        (ACCEPTED, "require_auth=!none", &[], 77, "'require_auth' does not allow"),
        (READY, "require_auth=md5", &[], 69, "does not follow the protocol"),
        (PLUS, "", &[], 77, "over a connection without TLS"),
    ] {
        let (sender, receiver) = channel();
        let server = Fake::new(move |client| request_authentication(client, request, &sender));
        let url = format!("postgres://u:{ENCODED}@{}/d?{query}", server.address());
        let store = Store::new().at_url(&url);
        // dlock does not retry a refusal.
        let timeout = if code == 69 { "50ms" } else { "10s" };
        let mut dlock = store.dlock(&["--store-timeout", timeout, "run", "k", "--", "true"]);
        let done = finish(dlock.envs(variables.iter().copied()));
        check(&done, Err((code, words)), &format!("{request:?} {query} {variables:?}"));
        assert_eq!(receiver.recv_timeout(Duration::from_secs(20)).as_deref(), Ok(&b""[..]), "{query} {variables:?}");
    }
    // A server may get the password if no setting forbids it. No message repeats the password or reveals its length.
    let dir = tempfile::tempdir().expect("a directory");
    let passwords = dir.path().join("passwords");
    for (password, length) in [("s3cr3t", b"\x0b"), ("at", b"\x07")] {
        let (sender, receiver) = channel();
        let server = Fake::new(move |client| request_authentication(client, PASSWORD, &sender));
        secret_file(&passwords, format!("*:*:*:*:{password}").as_bytes());
        let url = format!("postgres://u@{}/d?require_auth=password&passfile={}", server.address(), passwords.display());
        run(&url, &[]).says(77, &["it says '(words that contain the password)'"]);
        let answer = [b"p\0\0\0", &length[..], password.as_bytes(), b"\0"].concat();
        assert_eq!(receiver.recv_timeout(Duration::from_secs(20)), Ok(answer));
    }
}

/// Writes a file that only its owner can read.
fn secret_file(path: &Path, text: &[u8]) {
    fs::write(path, text).expect("a file");
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("the file belongs to the test");
}

/// Creates a home directory with a copy of this certificate as `~/.postgresql/root.crt`, and returns its path.
fn home_with_certificate(server: &Server, authority: &str) -> String {
    let home = server.path(&format!("home of {authority}"));
    fs::create_dir_all(home.join(".postgresql")).expect("a directory");
    fs::copy(server.path(authority), home.join(".postgresql/root.crt")).expect("a file");
    home.display().to_string()
}

#[test(all(postgres))]
fn certificates_are_checked_in_the_same_cases_as_by_libpq() {
    if !has_postgres() || !has("openssl") {
        return;
    }
    let server = strict();
    revoke(&server.path(""));
    let file = |name: &str| server.path(name).display().to_string();
    let (own, other) = (home_with_certificate(&server, "ca.pem"), home_with_certificate(&server, "other.pem"));
    let (ca, other_ca, revoked) = (file("ca.pem"), file("other.pem"), file("revoked.pem"));
    let (cert, key) = (file("client.pem"), file("client.key"));
    fs::set_permissions(&key, Permissions::from_mode(0o644)).expect("the file belongs to the test");
    let untrusted = Err((77, "not from a trusted authority"));
    let missing = Err((78, "with the authorities to trust"));
    for (query, variables, expected) in [
        ("sslmode=require", &[][..], Ok(())),
        ("sslmode=require", &[("HOME", &*own)], Ok(())),
        ("sslmode=require", &[("HOME", &other)], untrusted),
        ("ssl=true", &[("HOME", &other)], untrusted),
        ("", &[("HOME", &other), ("PGREQUIRESSL", "1")], untrusted),
        ("sslmode=require", &[("PGSSLROOTCERT", &other_ca)], untrusted),
        ("sslmode=require", &[("HOME", &other), ("PGSSLROOTCERT", &ca)], Ok(())),
        // The server also accepts this user without encryption.
        ("sslmode=prefer", &[("HOME", &other)], Ok(())),
        ("sslmode=verify-ca", &[], missing),
        ("sslmode=verify-full", &[], missing),
        ("sslmode=verify-full&sslrootcert=/nothing", &[], missing),
        ("sslmode=verify-full", &[("HOME", &own)], Ok(())),
        ("sslmode=verify-full", &[("HOME", &other)], untrusted),
        ("sslrootcert=system&sslmode=require", &[("SSL_CERT_FILE", &ca)], Err((78, "needs 'sslmode=verify-full'"))),
        ("sslrootcert=system", &[("SSL_CERT_FILE", &ca)], Ok(())),
        ("sslrootcert=system", &[("SSL_CERT_FILE", &other_ca)], untrusted),
        ("max_protocol_version=latest&min_protocol_version=3.0&oauth_scope=x", &[("PGREQUIREAUTH", "!oauth")], Ok(())),
        ("", &[("PGMINPROTOCOLVERSION", "3.2")], Err((78, "speaks version 3.0"))),
        ("gssencmode=require", &[], Err((78, "cannot encrypt with GSSAPI"))),
        ("", &[("PGGSSENCMODE", "require")], Err((78, "cannot encrypt with GSSAPI"))),
        ("sslmode=require", &[("HOME", &own), ("PGSSLCRL", &revoked)], Err((77, "Revoked"))),
        ("sslrootcert=system", &[("SSL_CERT_FILE", &ca), ("PGSSLCRL", &revoked)], Err((77, "Revoked"))),
        // A revocation list is ignored without authorities that could verify it.
        ("sslmode=require", &[("PGSSLCRL", &revoked)], Ok(())),
        ("sslmode=require", &[("HOME", &own), ("PGSSLCRLDIR", "/nothing")], Err((78, "no revocation list"))),
        ("sslmode=require", &[("PGSSLCERT", &cert), ("PGSSLKEY", &key)], Err((78, "others may read the key"))),
        ("sslmode=require&sslcertmode=disable", &[("PGSSLCERT", &cert), ("PGSSLKEY", &key)], Ok(())),
        ("sslmode=require&ssl_min_protocol_version=TLSv1.3", &[], Ok(())),
        // The certificate must match the host name, whatever the address is.
        ("host=localhost&sslmode=verify-full&hostaddr=ADDRESS", &[("HOME", &own)], Ok(())),
        ("host=127.0.0.1,%20ADDRESS&port=1,%206390&sslmode=require", &[], Ok(())),
        ("host=elsewhere&sslmode=verify-full&hostaddr=ADDRESS", &[("HOME", &own)], Err((77, "not valid for"))),
    ] {
        let url = format!("{}?{}", server.url(), query.replace("ADDRESS", &server.host));
        check(&run(&url, variables), expected, &format!("{query} {variables:?}"));
    }
    // libpq silently skips this check. dlock skips it as well, but prints a warning.
    let done = run(&format!("{}?sslmode=require&sslrootcert=/nothing", server.url()), &[]);
    assert!(done.status.success() && done.stderr.contains("is not checked"), "{done:#?}");
    // A single server often has a self-signed certificate, which is its own authority.
    let owner = fs::metadata(server.path("server.key")).expect("it is there");
    chown(server.path("ca.key"), Some(owner.uid()), Some(owner.gid())).expect("the file belongs to the test");
    for (name, file) in [("ssl_cert_file", &ca), ("ssl_key_file", &file("ca.key"))] {
        server.ask(&format!("ALTER SYSTEM SET {name} = '{file}'"));
    }
    server.ask("SELECT pg_reload_conf()");
    wait_for("the other certificate", || server.ask("SHOW ssl_cert_file") == ca);
    check(&run(&format!("{}?sslmode=require", server.url()), &[("HOME", &own)]), Ok(()), "its own authority");
    let foreign = Err((77, "its certificate is a CA certificate"));
    check(&run(&format!("{}?sslmode=require", server.url()), &[("HOME", &other)]), foreign, "another authority");
}

#[test(all(postgres))]
fn direct_tls_starts_without_an_ssl_request() {
    let (sender, receiver) = channel();
    let server = Fake::new(move |mut client| {
        let mut first = [0; 512];
        let read = client.read(&mut first).unwrap_or_default();
        let _ = sender.send(first[..read].to_vec());
    });
    let url = format!("postgres://u@{}/d?sslmode=require&sslnegotiation=direct", server.address());
    Store::new().at_url(&url).run(&["--store-timeout", "5s", "run", "k", "--", "true"]);
    let first = receiver.recv_timeout(Duration::from_secs(20)).expect("a client");
    // The client starts with a TLS handshake that offers the protocol by ALPN.
    assert!(first.starts_with(&[22, 3]) && first.windows(10).any(|words| words == b"postgresql"), "{first:?}");
}

#[test(all(postgres))]
fn a_socket_uses_the_password_for_its_path_and_checks_the_owner_of_the_server() {
    if !has_postgres() || !has("openssl") {
        return;
    }
    let server = strict();
    let folder = server.path("").display().to_string();
    let folder = folder.trim_end_matches('/');
    let owner = fs::metadata(server.path("data")).expect("it is there").uid();
    let owner = nix::unistd::User::from_uid(owner.into()).expect("a database").expect("the owner has a name").name;
    let url = format!("postgres://bob@/postgres?host={folder}&port=6390");
    let passwords = server.path("passwords");
    let secret = SECRET.replace(':', "\\:");
    let file = passwords.display().to_string();
    let with_file = [("PGPASSFILE", &*file)];
    for (text, expected) in [
        (format!("# caf\u{e9}\nlocalhost:*:*:*:no\n{folder}:6390:*:bob:{secret}:rest\r\n"), Ok(())),
        (format!("localhost:6390:postgres:bob:{secret}\n"), Err((77, "it wants a password"))),
    ] {
        // The file is encoded in Latin-1.
        let bytes: Vec<u8> = text.chars().filter_map(|letter| u8::try_from(u32::from(letter)).ok()).collect();
        secret_file(&passwords, &bytes);
        check(&run(&url, &with_file), expected, &text);
    }
    let url = format!("postgres://bob:{ENCODED}@/postgres?host={folder}&port=6390");
    check(&run(&url, &[("PGREQUIREPEER", &owner)]), Ok(()), "the owner");
    check(&run(&url, &[("PGREQUIREPEER", "daemon")]), Err((77, "'requirepeer' demands")), "somebody else");
}

#[test(all(postgres))]
fn a_service_is_read_from_the_same_file_as_by_psql() {
    if !has_postgres() {
        return;
    }
    let server = shared_server();
    let dir = tempfile::tempdir().expect("a directory");
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("the file belongs to the test");
    let good = format!("host={}\nport=6390\ndbname=postgres\nuser={ADMIN}\n", server.host).into_bytes();
    let bad = b"host=127.0.0.1\nport=1\nuser=u\n".to_vec();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let write = |name: &str, lines: &[&[u8]]| {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().expect("it has a folder")).expect("a directory");
        fs::write(&file, lines.concat()).expect("a file");
    };
    write("right/pg_service.conf", &[b"[prod]\n", &good]);
    write("wrong/pg_service.conf", &[b"[prod]\n", &bad]);
    write("comment/.pg_service.conf", &[b"[prod] # x\n", &good]);
    write("latin/.pg_service.conf", &[b"# caf\xe9\n[caf\xe9]\nhost=\xe9\n[prod]\n", &good]);
    write("other/.pg_service.conf", &[b"[other]\n", &bad]);
    write("damaged/.pg_service.conf", &[b"[prod]\ns3cr3t\n"]);
    write("unknown/.pg_service.conf", &[b"[prod]\ns3cr3t=s3cr3t\n"]);
    let [right, wrong, comment, latin, other, damaged, unknown] =
        ["right", "wrong", "comment", "latin", "other", "damaged", "unknown"].map(path);
    let (named, nothing) = (path("latin/.pg_service.conf"), path("nothing"));
    for (variables, expected) in [
        (&[("HOME", &*comment), ("PGSYSCONFDIR", &*wrong)][..], Ok(())),
        (&[("HOME", &latin), ("PGSYSCONFDIR", &wrong)], Ok(())),
        (&[("HOME", &other), ("PGSYSCONFDIR", &right)], Ok(())),
        (&[("HOME", &nothing), ("PGSYSCONFDIR", &right)], Ok(())),
        (&[("HOME", &other), ("PGSYSCONFDIR", &right), ("PGSERVICEFILE", &named)], Ok(())),
        (&[("HOME", &comment), ("PGSYSCONFDIR", &right), ("PGSERVICEFILE", &nothing)], Err((78, "cannot read"))),
        (&[("HOME", &damaged), ("PGSYSCONFDIR", &right)], Err((78, "line 2"))),
        (&[("HOME", &unknown), ("PGSYSCONFDIR", &right)], Err((78, "line 2"))),
        (&[("HOME", &other), ("PGSYSCONFDIR", &nothing)], Err((78, "there is no service 'prod'"))),
    ] {
        for (url, more) in [("postgres://?service=prod", None), ("postgres://", Some(("PGSERVICE", "prod")))] {
            let url = if more.is_none() { format!("{url}&prefix=services") } else { format!("{url}?prefix=services") };
            let variables: Vec<_> = variables.iter().copied().chain(more).collect();
            let done = run(&url, &variables);
            check(&done, expected, &format!("{url} {variables:?}"));
            assert!(!done.stderr.contains("s3cr3t"), "{done:#?}");
        }
    }
    if !is_root() {
        return;
    }
    // A service file without read permission is an error, and not ignored.
    fs::set_permissions(&named, Permissions::from_mode(0o0)).expect("the file belongs to the test");
    let binary = path("dlock");
    copy_dlock(binary.as_ref());
    let user = [format!("--reuid={ALICE}"), format!("--regid={ALICE}"), "--clear-groups".into()];
    let mut alice = command("setpriv");
    alice.args(user).args([&*binary, "-S", "postgres://?service=prod", "run", "k", "--", "true"]);
    let done = finish(alice.envs([("HOME", &latin), ("PGSYSCONFDIR", &right)]).current_dir("/"));
    done.says(78, &["cannot read the service file", "permission denied"]);
}

#[test(all(postgres))]
fn files_as_editors_write_them_provide_the_password_or_are_reported() {
    if !has_postgres() || !has("openssl") {
        return;
    }
    let server = strict();
    let (home, host) = (tempfile::tempdir().expect("a directory"), &server.host);
    let variables = [("HOME", home.path().to_str().expect("UTF-8"))];
    let service = format!("[s]\nhost = {host}\nport = 6390\ndbname = postgres\nuser = bob\n");
    let run_with = |services: &str| {
        secret_file(&home.path().join(".pg_service.conf"), services.as_bytes());
        run("postgres://?service=s", &variables)
    };
    check(&run_with(&format!("{service}password = {SECRET}\n")), Ok(()), "blanks");
    // libpq takes this blank for a part of the password.
    check(&run_with(&format!("{service}password= {SECRET}\n")), Err((77, "authentication failed")), "libpq");
    check(&run_with(&format!("\u{feff}{service}")), Err((78, "byte order mark")), "a mark");
    let line = format!("\u{feff}*:*:*:bob:{}\r\n", SECRET.replace(':', "\\:"));
    for bytes in [line.clone().into_bytes(), line.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
        secret_file(&home.path().join(".pgpass"), &bytes);
        check(&run_with(&service), Ok(()), "a password file with a mark");
    }
    let home = home_with_certificate(&server, "ca.pem");
    fs::write(format!("{home}/.postgresql/root.crl"), "damaged").expect("a file");
    let done = run(&format!("postgres://bob:{ENCODED}@{host}:6390/postgres"), &[("HOME", &home)]);
    done.says(0, &["revoked certificates are not recognized", "root.crl"]);
}

#[test(all(postgres))]
fn the_tls_parameters_of_drivers_keep_their_demands() {
    if !has_postgres() || !has("openssl") {
        return;
    }
    let server = strict();
    let [ca, other] = ["ca.pem", "other.pem"].map(|name| server.path(name).display().to_string());
    let untrusted = Err((77, "not from a trusted authority"));
    for (prefix, query, system, expected) in [
        ("", "sslaccept=strict", &ca, Ok(())),
        ("", "sslmode=require&sslaccept=strict", &other, untrusted),
        ("", "sslaccept=strict&sslcert=CA", &other, Ok(())),
        ("", "sslaccept=accept_invalid_certs&sslcert=OTHER", &other, Ok(())),
        ("", "ssl-ca=/nothing", &ca, Err((78, "with the authorities to trust"))),
        ("", "ssl-ca=CA", &other, Ok(())),
        ("", "ssl-ca=OTHER", &ca, untrusted),
        ("", "sslmode=no-verify", &other, Ok(())),
        ("", "sslmode=verify-full&ssl=true", &ca, Err((78, "with the authorities to trust"))),
        ("jdbc:", "ssl=true", &ca, Err((78, "with the authorities to trust"))),
        ("jdbc:", "ssl=true&sslrootcert=CA", &other, Ok(())),
        ("jdbc:", "ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory", &other, Ok(())),
        ("jdbc:", "ssl=true&sslfactory=org.postgresql.ssl.DefaultJavaSSLFactory", &other, untrusted),
    ] {
        let files = query.replace("=CA", &format!("={ca}")).replace("=OTHER", &format!("={other}"));
        check(&run(&format!("{prefix}{}?{files}", server.url()), &[("SSL_CERT_FILE", system)]), expected, query);
    }
}
