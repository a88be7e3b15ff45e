//! Certificates and PEM files as people have them, on all stores. `mysql::options` has the cases for `MySQL`.

use std::fs;

use crate::support::address::new_host;
use crate::support::certificates::{SelfSigned, openssl};
use crate::support::{Done, Store, etcd, has, nats, postgres, redis, wait_for};

const KINDS: [SelfSigned; 4] =
    [SelfSigned::WithAltName, SelfSigned::WithCommonName, SelfSigned::Version1, SelfSigned::Expired];

fn run(url: &str) -> Done {
    Store::new().at_url(url).run(&["run", "k", "--", "true"])
}

/// Checks a server for each kind of self-signed certificate.
///
/// `start` gets the host, the certificate and the key. It returns the server, and its URL up to the name of the authority.
fn trusts_only_the_named_certificate<S>(start: impl Fn(&str, &str, &str) -> (S, String)) {
    if !has("openssl") {
        return;
    }
    for (kind, is_for_host) in
        KINDS.map(|kind| (kind, true)).into_iter().chain(KINDS[..3].iter().map(|kind| (*kind, false)))
    {
        let (files, host) = (Store::new(), new_host());
        let file = |name: &str| files.path(name).display().to_string();
        kind.create(files.dir.path(), "own", &if is_for_host { host.clone() } else { new_host() });
        kind.create(files.dir.path(), "other", &host);
        let (_server, url) = start(&host, &file("own.pem"), &file("own.key"));
        let with = |name: &str| run(&format!("{url}{}", file(name)));
        with("other.pem").says(77, &["its certificate"]);
        match kind {
            SelfSigned::Expired => with("own.pem").says(77, &["has expired"]),
            _ if !is_for_host => with("own.pem").says(77, &["not valid for"]),
            _ => {
                with("own.pem").is(0, "", "");
                let [own, other] = ["own.pem", "other.pem"].map(|name| fs::read(file(name)).expect("a file"));
                let parts = [&b"# Z\xfcrich\n"[..], &other, b"\0\xef\xbb\xbf", &own, b"\0"];
                fs::write(file("joined.pem"), parts.concat()).expect("a file");
                with("joined.pem").is(0, "", "");
            }
        }
    }
}

#[test(quick(redis))]
fn redis_may_show_a_self_signed_certificate() {
    let Some(program) = redis::tls::with_tls().pop() else { return };
    trusts_only_the_named_certificate(|host, cert, key| {
        let port = redis::tls::PORT.to_string();
        let options = ["--tls-port", &port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no"];
        (redis::Server::start_at(program, host, &options), format!("rediss://{host}:{port}?ca="))
    });
}

#[test(quick(redis))]
fn redis_may_not_show_a_self_signed_certificate_for_clients() {
    let Some(program) = redis::tls::with_tls().pop().filter(|_| has("openssl")) else { return };
    for (purposes, code) in [("clientAuth", 77), ("clientAuth,serverAuth", 0)] {
        let (files, host, port) = (Store::new(), new_host(), redis::tls::PORT.to_string());
        let extensions = format!("-addext subjectAltName=IP:{host} -addext extendedKeyUsage={purposes}");
        openssl(
            files.dir.path(),
            &format!("req -x509 -newkey rsa:2048 -nodes -keyout k -out c -subj /CN=s {extensions}"),
        );
        let [cert, key] = ["c", "k"].map(|name| files.path(name).display().to_string());
        let options =
            ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
        let _server = redis::Server::start_at(program, &host, &options);
        assert_eq!(run(&format!("rediss://{host}:{port}?ca={cert}")).status.code(), Some(code), "{purposes}");
    }
}

#[test(all(nats))]
fn nats_may_show_a_self_signed_certificate() {
    if has(nats::usual_nats()) {
        trusts_only_the_named_certificate(|host, cert, key| {
            let settings = format!("tls {{ cert_file: \"{cert}\", key_file: \"{key}\" }}");
            let server = nats::Server::start_at(nats::usual_nats(), host, &settings);
            let url = server.url().replace("nats:", "nats+tls:") + "?ca=";
            (server, url)
        });
    }
}

#[test(all(etcd))]
fn etcd_may_show_a_self_signed_certificate() {
    if has(etcd::usual_etcd()) {
        trusts_only_the_named_certificate(|host, cert, key| {
            let server = etcd::Server::start_at(etcd::usual_etcd(), host, &["--cert-file", cert, "--key-file", key]);
            let url = server.url().replace("etcd:", "etcds:") + "?ca=";
            (server, url)
        });
    }
}

#[test(all(postgres))]
fn postgres_may_show_a_self_signed_certificate() {
    if !postgres::has_postgres() || !has("openssl") {
        return;
    }
    let server = postgres::Server::start(&[]);
    // This creates the files with the permissions that the server demands.
    postgres::certify(&server, "DNS:unused");
    trusts_only_the_named_certificate(|host, cert, key| {
        for (from, name, setting) in [(cert, "server.pem", "ssl_cert_file"), (key, "server.key", "ssl_key_file")] {
            fs::write(server.path(name), fs::read(from).expect("a file")).expect("a file");
            server.ask(&format!("ALTER SYSTEM SET {setting} = '{}'", server.path(name).display()));
        }
        server.ask("ALTER SYSTEM SET ssl = on");
        let loaded = || server.ask("SELECT pg_conf_load_time()");
        let before = loaded();
        server.ask("SELECT pg_reload_conf()");
        wait_for("the new certificate", || loaded() != before);
        run(&format!("{}?sslmode=require", server.url())).is(0, "", "");
        ((), format!("{}?host={host}&hostaddr={}&sslmode=verify-full&sslrootcert=", server.url(), server.host))
    });
}
