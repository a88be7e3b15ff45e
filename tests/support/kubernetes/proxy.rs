//! A proxy like `kubectl proxy`: it takes requests without TLS and without a login. It counts them, and can disturb them.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::{Api, PORT, TOKEN};
use crate::support::Store;
use crate::support::address::new_host;
use crate::support::relay::lock;

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Forward,
    Delay(Duration),
    /// The proxy answers with this status, and the server does not get the request.
    Refuse(u16),
    /// The server gets the request, but the proxy answers with this status.
    Replace(u16),
    /// The server gets the request, but the proxy closes the connection.
    LoseReply,
}

/// A function that gets the method of each request, or `WATCH`.
type Judge = Box<dyn FnMut(&str) -> Fate + Send>;

/// A running proxy. It stops on drop.
pub(crate) struct Proxy {
    host: String,
    /// The URL of the store through the proxy.
    pub(crate) url: String,
    shared: Arc<Shared>,
}

struct Shared {
    api: Api,
    judge: Mutex<Judge>,
    methods: Mutex<Vec<String>>,
    has_ended: AtomicBool,
}

impl Proxy {
    pub(crate) fn before(store: &Store, judge: impl FnMut(&str) -> Fate + Send + 'static) -> Self {
        let (host, place) = (new_host(), store.kubernetes());
        let url = place.url_with(&host, &json!({ "server": format!("http://{host}:{PORT}") }), &json!({}));
        let (api, judge) = (place.api.clone(), Mutex::new(Box::new(judge) as Judge));
        let shared = Arc::new(Shared { api, judge, methods: Mutex::default(), has_ended: AtomicBool::new(false) });
        let (listener, own) = (TcpListener::bind((&*host, PORT)).expect("the address is unused"), Arc::clone(&shared));
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !own.has_ended.load(Ordering::Relaxed)) {
                let own = Arc::clone(&own);
                thread::spawn(move || own.serve(&client));
            }
        });
        Self { host, url, shared }
    }

    /// Returns the methods of the requests since the last call.
    pub(crate) fn take_methods(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.shared.methods))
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
            let kind = if path.contains("watch=") { "WATCH" } else { method };
            lock(&self.methods).push(kind.to_owned());
            let fate = lock(&self.judge)(kind);
            match fate {
                Fate::Delay(delay) => thread::sleep(delay),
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
                Fate::Replace(status) => client.write_all(refusal(status).as_bytes())?,
                _ if kind == "WATCH" => {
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
