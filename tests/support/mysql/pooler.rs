//! A proxy that gives each transaction to another session of the server, as `ProxySQL` may do.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use super::{DATABASE, Server};
use crate::support::address::{PORT, new_host};
use crate::support::relay::lock;

/// The number of sessions that all clients share.
const SESSIONS: usize = 12;

/// The features of the proxy's own greeting: all that dlock asks for, but no TLS.
const FEATURES: u32 = 0x002b_a20b;

/// The command that ends a session. The server must not get it.
const QUIT: u8 = 1;

/// The flags in the status of a result.
const IN_TRANSACTION: u8 = 1;
const MORE_RESULTS: u8 = 8;

type Sessions = Arc<Mutex<VecDeque<TcpStream>>>;

/// A running proxy. It serves until the process ends.
pub(crate) struct Pooler {
    pub(crate) host: String,
}

impl Pooler {
    /// Starts a proxy. With a `refusal`, it answers each request for a named lock with the error of that number.
    pub(crate) fn before(server: &Server, refusal: Option<u16>) -> Self {
        let host = new_host();
        let sessions: VecDeque<TcpStream> = (0..SESSIONS).map(|_| log_in(&server.host).expect("a session")).collect();
        let sessions: Sessions = Arc::new(Mutex::new(sessions));
        let listener = TcpListener::bind((&*host, PORT)).expect("the address is free");
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let sessions = Arc::clone(&sessions);
                // A client that disconnects ends its thread.
                thread::spawn(move || serve(client, &sessions, refusal));
            }
        });
        Self { host }
    }
}

/// Reads a packet with its head.
fn read_packet(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; 4];
    from.read_exact(&mut packet)?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize;
    packet.resize(4 + length, 0);
    from.read_exact(&mut packet[4..])?;
    Ok(packet)
}

fn write_packet(to: &mut TcpStream, number: u8, data: &[u8]) -> io::Result<()> {
    let length = u32::try_from(data.len()).expect("it is short").to_le_bytes();
    to.write_all(&[&length[..3], &[number], data].concat())
}

/// Opens a session for a user without a password.
fn log_in(host: &str) -> io::Result<TcpStream> {
    let mut server = TcpStream::connect((host, PORT))?;
    server.set_nodelay(true)?;
    read_packet(&mut server)?;
    let head = [&FEATURES.to_le_bytes()[..], &[0, 0, 0, 64, 45], &[0; 23]].concat();
    let login = format!("shared\0\0{DATABASE}\0mysql_native_password\0");
    write_packet(&mut server, 1, &[&head, login.as_bytes()].concat())?;
    let mut answer = read_packet(&mut server)?;
    if answer[4] == 0xfe {
        // Another login method. Without a password, the answer is empty.
        write_packet(&mut server, answer[3] + 1, &[])?;
        answer = read_packet(&mut server)?;
    }
    assert_eq!(answer[4], 0, "{}", String::from_utf8_lossy(&answer));
    Ok(server)
}

fn serve(mut client: TcpStream, sessions: &Sessions, refusal: Option<u16>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let features = FEATURES.to_le_bytes();
    let greeting = [
        b"\x0a8.0.0-shared\0\xff\xff\xff\x7f12345678\0",
        &features[..2],
        &[45, 2, 0],
        &features[2..],
        &[21],
        &[0; 10],
        b"123456789012\0mysql_native_password\0",
    ];
    write_packet(&mut client, 0, &greeting.concat())?;
    read_packet(&mut client)?;
    write_packet(&mut client, 2, &[0, 0, 0, 2, 0, 0, 0])?;
    let mut own: Option<TcpStream> = None;
    loop {
        let request = read_packet(&mut client)?;
        if request[4] == QUIT {
            return Ok(());
        }
        if let Some(code) = refusal.filter(|_| String::from_utf8_lossy(&request).contains("_LOCK(")) {
            write_packet(&mut client, 1, &[&[0xff][..], &code.to_le_bytes(), b"#HY000no GET_LOCK here"].concat())?;
            continue;
        }
        let mut session = match own.take() {
            Some(session) => session,
            None => lock(sessions).pop_front().expect("more sessions than clients"),
        };
        session.write_all(&request)?;
        if relay_answer(&mut session, &mut client)? & IN_TRANSACTION == 0 {
            lock(sessions).push_back(session);
        } else {
            own = Some(session);
        }
    }
}

/// Forwards all results of a request. Returns the last status of the server.
fn relay_answer(server: &mut TcpStream, client: &mut TcpStream) -> io::Result<u8> {
    let mut relay = || -> io::Result<Vec<u8>> {
        let packet = read_packet(server)?;
        client.write_all(&packet)?;
        Ok(packet[4..].to_vec())
    };
    let mut status = 0;
    loop {
        let first = relay()?;
        match first[0] {
            0xff => return Ok(status),
            // The counters before the status are below 251 here.
            0 => status = first[3],
            columns => {
                (0..=columns).try_for_each(|_| relay().map(drop))?;
                status = loop {
                    let row = relay()?;
                    match row[0] {
                        0xff => return Ok(status),
                        0xfe if row.len() < 9 => break row[3],
                        _ => {}
                    }
                };
            }
        }
        if status & MORE_RESULTS == 0 {
            return Ok(status);
        }
    }
}
