//! Finds out from the kernel whether a process waits for data on a connection.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use nix::libc;

use super::tcp::{connections, socket_inode};

/// Returns whether a thread of a process is blocked until one of these hosts sends data, with no request unanswered.
///
/// A request is unanswered if the process sent data after it last received some. But a client of HTTP/2 also confirms what it
/// has received.
pub(crate) fn listens(pid: i32, hosts: &[String]) -> bool {
    let connections = connections();
    let is_idle = |inode: u64| {
        connections
            .get(&inode)
            .is_some_and(|connection| hosts.contains(&connection.peer.to_string()) && connection.is_idle())
    };
    blocking_descriptors(pid).into_iter().filter_map(|fd| inode(pid, fd)).any(is_idle)
}

/// Returns the file descriptors that the threads of a process are blocked on.
fn blocking_descriptors(pid: i32) -> Vec<i32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().filter_map(Result::ok);
    let mut found = Vec::new();
    for task in tasks {
        let Ok(line) = fs::read_to_string(task.path().join("syscall")) else { continue };
        let number = |word: &str| i64::from_str_radix(word.trim_start_matches("0x"), 16).ok();
        let mut words = line.split_whitespace();
        // A running thread has no system call to report.
        let Some(call) = words.next().and_then(|call| call.parse::<i64>().ok()) else { continue };
        let args: Vec<i64> = words.filter_map(number).collect();
        if [libc::SYS_read, libc::SYS_recvfrom].contains(&call) {
            found.extend(i32::try_from(args[0]));
        } else if [libc::SYS_poll, libc::SYS_ppoll].contains(&call) {
            found.extend(poll_descriptors(pid, args[0], args[1]));
        }
    }
    found
}

/// Reads the file descriptors of a poll(2) call from the process's memory.
fn poll_descriptors(pid: i32, address: i64, count: i64) -> Vec<i32> {
    let Ok(memory) = File::open(format!("/proc/{pid}/mem")) else { return Vec::new() };
    let descriptor = |number: i64| {
        let mut bytes = [0; 4];
        let place = u64::try_from(address + 8 * number).ok()?;
        memory.read_exact_at(&mut bytes, place).ok()?;
        Some(i32::from_ne_bytes(bytes))
    };
    (0..count).filter_map(descriptor).collect()
}

/// Returns the inode of the socket behind a file descriptor.
fn inode(pid: i32, fd: i32) -> Option<u64> {
    let target = fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok()?;
    socket_inode(target.to_str()?)
}
