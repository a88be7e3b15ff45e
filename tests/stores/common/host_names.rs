//! Servers that are found by name. A static binary has a resolver of its own.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use crate::stores::file::directory::with_mounts;
use crate::support::address::new_host;
use crate::support::{Done, Store, skipped};

const NAME: &str = "store.dlock.test";

/// Runs a job in the store at `url`, without `/etc/hosts`, and with a name server that has `address` for all names.
fn run_with_dns(store: &Store, url: &str, address: Option<Ipv4Addr>) -> Option<Done> {
    let host = new_host();
    let Ok(socket) = UdpSocket::bind((&*host, 53)) else {
        skipped("only root can start a name server");
        return None;
    };
    socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
    fs::write(store.path("resolv.conf"), format!("nameserver {host}\n")).expect("a file");
    let script = format!(
        "mount --bind resolv.conf /etc/resolv.conf && mount --bind /dev/null /etc/hosts &&
        exec \"$1\" run -S '{url}' k -- echo ran"
    );
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut query = [0; 512];
            while !has_ended.load(Ordering::Relaxed) {
                if let Ok((length, client)) = socket.recv_from(&mut query) {
                    socket.send_to(&answer(&query[..length], address), client).expect("the answer is sent");
                }
            }
        });
        let done = scope.spawn(|| with_mounts(store, &script)).join();
        has_ended.store(true, Ordering::Relaxed);
        done.expect("the job has ended")
    })
}

/// Returns the answer to a query with one question, as RFC 1035 defines both.
fn answer(query: &[u8], address: Option<Ipv4Addr>) -> Vec<u8> {
    let address = address.filter(|_| query.ends_with(&[0, 1, 0, 1]));
    let header = [query[0], query[1], 0x81, 0x80, 0, 1, 0, address.is_some().into(), 0, 0, 0, 0];
    let record = address.map(|address| [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4][..], &address.octets()].concat());
    [&header, &query[12..], &record.unwrap_or_default()].concat()
}

#[test(quick(redis), ci(redis), all(postgres, mysql, nats, etcd, s3))]
fn a_server_is_found_in_dns(store: &Store) {
    let mut words = store.url().split(|c: char| !c.is_ascii_digit() && c != '.');
    let address: Ipv4Addr = words.find_map(|word| word.parse().ok()).expect("the URL has an address");
    if let Some(done) = run_with_dns(store, &store.url().replace(&address.to_string(), NAME), Some(address)) {
        done.is(0, "ran\n", "");
    }
}

#[test(quick(redis), ci(redis))]
#[cfg(feature = "redis")]
fn a_name_from_dns_is_checked_against_the_certificate_of_redis() {
    use crate::support::redis::{self, tls};
    let Some(program) = tls::with_tls().pop().filter(|_| crate::support::has("openssl")) else { return };
    let (store, host, port) = (Store::new(), new_host(), tls::PORT.to_string());
    crate::support::certificates::certify(store.dir.path(), &format!("DNS:{NAME}"));
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| store.path(name).display().to_string());
    let options = ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
    let _server = redis::Server::start_at(program, &host, &options);
    let run = |name: &str| run_with_dns(&store, &format!("rediss://{name}:{port}?ca={ca}"), host.parse().ok());
    let Some(done) = run(NAME) else { return };
    done.is(0, "ran\n", "");
    run("other.dlock.test").expect("it has worked before").says(77, &["not valid for"]);
}

#[test(quick, ci)]
#[cfg(feature = "redis")]
fn localhost_is_found_without_a_file_of_hosts() {
    let store = Store::new();
    let server = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("redis://localhost:{}", server.local_addr().expect("an address").port());
    let Some(done) = run_with_dns(&store, &url, None) else { return };
    // The port accepts connections, and is silent.
    done.says(69, &["did not answer in time"]);
}
