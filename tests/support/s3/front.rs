//! An HTTP server whose answers a test decides. It stands in for a service, or before an S3 server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::address::{PORT, new_host};

/// A server that answers one request on each connection. It stops on drop.
pub(crate) struct Front {
    host: String,
    is_closed: Arc<AtomicBool>,
}

/// A request of a client.
pub(crate) struct Request {
    /// The first line and the headers, without the empty line.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
    pub(crate) client: TcpStream,
}

impl Front {
    /// Starts a server that sends what `answer` returns. An empty answer closes the connection.
    pub(crate) fn start(answer: impl Fn(&Request) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let front = Self { host: new_host(), is_closed: Arc::default() };
        let listener = TcpListener::bind((&*front.host, PORT)).expect("the address is free");
        let (answer, is_closed) = (Arc::new(answer), Arc::clone(&front.is_closed));
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_closed.load(Ordering::Relaxed)) {
                let answer = Arc::clone(&answer);
                thread::spawn(move || {
                    Request::read(client).map(|request| (&request.client).write_all(&answer(&request)))
                });
            }
        });
        front
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}:{PORT}", self.host)
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect((&*self.host, PORT));
    }
}

impl Request {
    fn read(client: TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(client.try_clone().ok()?);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|length| *length > 0)?;
        }
        head.truncate(head.len() - 2);
        let mut request = Self { head, body: Vec::new(), client };
        request.body.resize(request.header("content-length").map_or(Ok(0), str::parse).ok()?, 0);
        reader.read_exact(&mut request.body).ok()?;
        Some(request)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub(crate) fn target(&self) -> &str {
        self.head.split(' ').nth(1).unwrap_or_default()
    }

    /// Sends the request to a server, and returns its answer.
    pub(crate) fn forward(&self, host: &str) -> Vec<u8> {
        let mut answer = Vec::new();
        let request = [self.head.as_bytes(), b"connection: close\r\n\r\n", &self.body].concat();
        // Without an answer, the client's connection is closed.
        let _ = TcpStream::connect((host, PORT))
            .and_then(|mut server| server.write_all(&request).and_then(|()| server.read_to_end(&mut answer)));
        answer
    }
}

/// Returns an answer with this status and body.
pub(crate) fn answer(status: u16, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} Test\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Returns an error of S3.
pub(crate) fn error(status: u16, code: &str) -> Vec<u8> {
    answer(status, &format!("<Error><Code>{code}</Code></Error>"))
}
