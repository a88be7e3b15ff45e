//! A minimal NATS client for requests by the test itself.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::PORT;

/// A connection to a server.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
}

/// The reply to a request.
#[derive(Debug)]
pub(crate) enum Reply {
    /// No service answers requests on this subject.
    NoResponders,
    Message(Vec<u8>),
}

impl Client {
    #[track_caller]
    pub(crate) fn to(host: &str, login: &str) -> Self {
        Self::try_to(host, login).unwrap_or_else(|error| panic!("cannot connect to {host}: {error}"))
    }

    /// Connects, with these additional fields in the CONNECT message.
    pub(crate) fn try_to(host: &str, login: &str) -> io::Result<Self> {
        let stream = TcpStream::connect((host, PORT))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.set_nodelay(true)?;
        let mut client = Self { stream: BufReader::new(stream) };
        let mut options = json!({ "headers": true, "no_responders": true, "verbose": false, "protocol": 1 });
        let login: Value = serde_json::from_str(login).expect("JSON");
        login.as_object().expect("an object").iter().for_each(|(name, value)| options[name] = value.clone());
        client.send(&format!("CONNECT {options}\r\nSUB _INBOX.test 1\r\nPING\r\n"))?;
        client.await_verb("PONG")?;
        Ok(client)
    }

    fn send(&mut self, words: &str) -> io::Result<()> {
        self.stream.get_mut().write_all(words.as_bytes())
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line.starts_with("PING") {
            self.send("PONG\r\n")?;
        }
        if line.starts_with("-ERR") {
            return Err(io::Error::other(line));
        }
        Ok(line)
    }

    fn await_verb(&mut self, verb: &str) -> io::Result<String> {
        loop {
            let line = self.line()?;
            if line.split_whitespace().next() == Some(verb) {
                return Ok(line);
            }
        }
    }

    /// Subscribes to a subject.
    pub(crate) fn subscribe(&mut self, subject: &str) {
        self.send(&format!("SUB {subject} 99\r\n")).expect("the server listens");
        self.received();
    }

    /// Returns the messages of [`Self::subscribe`] since the last call, as the server has sent them.
    pub(crate) fn received(&mut self) -> String {
        self.send("PING\r\n").expect("the server listens");
        let lines = std::iter::repeat_with(|| self.line().expect("the server answers"));
        lines.take_while(|line| !line.starts_with("PONG")).filter(|line| !line.starts_with("PING")).collect()
    }

    /// Sends a request, and waits for the reply.
    pub(crate) fn request(&mut self, subject: &str, headers: &str, payload: &[u8]) -> io::Result<Reply> {
        let head = if headers.is_empty() { String::new() } else { format!("NATS/1.0\r\n{headers}\r\n\r\n") };
        let (length, all) = (head.len(), head.len() + payload.len());
        self.send(&format!("HPUB {subject} _INBOX.test {length} {all}\r\n{head}"))?;
        self.stream.get_mut().write_all(payload)?;
        self.send("\r\n")?;
        loop {
            let line = self.line()?;
            let words: Vec<&str> = line.split_whitespace().collect();
            let headed = words[0] == "HMSG";
            if !headed && words[0] != "MSG" {
                continue;
            }
            let number = |from_end: usize| words[words.len() - from_end].parse::<usize>().expect("a number");
            let head = if headed { number(2) } else { 0 };
            let mut bytes = vec![0; number(1) + 2];
            self.stream.read_exact(&mut bytes)?;
            if bytes.starts_with(b"NATS/1.0 503") {
                return Ok(Reply::NoResponders);
            }
            return Ok(Reply::Message(bytes[head..bytes.len() - 2].to_vec()));
        }
    }

    /// Sends a request to the JetStream API. Returns `null` if JetStream does not answer.
    #[track_caller]
    pub(crate) fn api(&mut self, method: &str, ask: &Value) -> Value {
        match self.request(&format!("$JS.API.{method}"), "", ask.to_string().as_bytes()).expect("the server answers") {
            Reply::NoResponders => Value::Null,
            Reply::Message(bytes) => serde_json::from_slice(&bytes).expect("JSON"),
        }
    }

    /// Returns the last message of a stream on this subject.
    #[track_caller]
    pub(crate) fn last(&mut self, stream: &str, subject: &str) -> Option<Vec<u8>> {
        use base64::Engine as _;
        let found = self.api(&format!("STREAM.MSG.GET.{stream}"), &json!({ "last_by_subj": subject }));
        let message = found.get("message")?;
        let data = message["data"].as_str().unwrap_or_default();
        Some(base64::prelude::BASE64_STANDARD.decode(data).expect("base64"))
    }

    /// Publishes a message, and returns the acknowledgement by JetStream.
    #[track_caller]
    pub(crate) fn publish(&mut self, subject: &str, headers: &str, payload: &[u8]) -> Value {
        match self.request(subject, headers, payload).expect("the server answers") {
            Reply::NoResponders => Value::Null,
            Reply::Message(bytes) => serde_json::from_slice(&bytes).expect("JSON"),
        }
    }
}
