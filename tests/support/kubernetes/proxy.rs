//! A proxy like `kubectl proxy`: it takes requests without TLS and without a login.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::json;

use super::{Api, PORT, TOKEN};
use crate::support::address::new_host;
use crate::support::http_proxy::{Fate, Judge, Kind};

/// A running proxy. It stops on drop.
pub(super) struct Proxy {
    pub(super) host: String,
    shared: Arc<Shared>,
}

struct Shared {
    api: Api,
    judge: Judge,
    has_ended: AtomicBool,
}

impl Proxy {
    pub(super) fn start(api: Api, judge: Judge) -> Self {
        let (host, shared) = (new_host(), Arc::new(Shared { api, judge, has_ended: AtomicBool::new(false) }));
        let (listener, own) = (TcpListener::bind((&*host, PORT)).expect("the address is unused"), Arc::clone(&shared));
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !own.has_ended.load(Ordering::Relaxed)) {
                let own = Arc::clone(&own);
                thread::spawn(move || own.serve(&client));
            }
        });
        Self { host, shared }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Ordering::Relaxed);
        // A connection wakes the listener.
        let _ = TcpStream::connect((&*self.host, PORT));
    }
}

impl Shared {
    /// Answers the requests of a connection until either side closes it.
    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut requests = BufReader::new(client);
        loop {
            let head = read_head(&mut requests)?;
            let mut words = head[0].split(' ');
            let (method, path) = words.next().zip(words.next()).ok_or(io::ErrorKind::InvalidData)?;
            let mut body = vec![0; header(&head, "content-length").and_then(|text| text.parse().ok()).unwrap_or(0)];
            requests.read_exact(&mut body)?;
            let read = if path.contains("watch=") { Kind::Watch } else { Kind::Read };
            let kind = if method == "GET" { read } else { Kind::Write };
            let fate = (self.judge)(kind);
            match fate {
                Fate::Delay(delay) => thread::sleep(delay),
                Fate::SendTwice => drop(read_head(&mut BufReader::new(self.api.send(TOKEN, method, path, &body)?))?),
                Fate::RetryAfter(seconds) => {
                    client
                        .write_all(&crate::support::http_proxy::with_retry_after(refusal(429).as_bytes(), seconds))?;
                    continue;
                }
                Fate::Refuse(status) => {
                    client.write_all(refusal(status).as_bytes())?;
                    continue;
                }
                _ => {}
            }
            let mut reply = BufReader::new(self.api.send(TOKEN, method, path, &body)?);
            let head = read_head(&mut reply)?;
            let start =
                format!("HTTP/1.1 {}\r\nDate: {}\r\n", &head[0][9..], header(&head, "date").unwrap_or_default());
            match fate {
                Fate::LoseReply => return Ok(()),
                Fate::KeepReply => {}
                Fate::Replace(status) => client.write_all(refusal(status).as_bytes())?,
                _ if kind == Kind::Watch => {
                    client.write_all(format!("{start}Connection: close\r\n\r\n").as_bytes())?;
                    return io::copy(&mut reply, &mut client).map(drop);
                }
                _ => {
                    let body = io::read_to_string(reply)?;
                    client.write_all(format!("{start}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
                }
            }
        }
    }
}

/// Reads the lines before the body of a request or a reply.
fn read_head(stream: &mut impl BufRead) -> io::Result<Vec<String>> {
    let lines = stream.lines().take_while(|line| !matches!(line.as_deref(), Ok("")));
    let head = lines.collect::<io::Result<Vec<_>>>()?;
    if head.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(head) }
}

fn header<'a>(head: &'a [String], name: &str) -> Option<&'a str> {
    head.iter()
        .filter_map(|line| line.split_once(": "))
        .find(|(other, _)| other.eq_ignore_ascii_case(name))
        .map(|(_, value)| value)
}

fn refusal(status: u16) -> String {
    let body = json!({ "kind": "Status", "code": status, "message": "the proxy refuses" }).to_string();
    format!("HTTP/1.1 {status} Refused\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}
