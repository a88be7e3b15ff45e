//! The `dlock` program: runs the command line and exits with its result.
//!
//! Only `os/forced_exit.rs` ends this process in another way: after a signal that dlock does not react to in time.
#![no_main]
#![expect(unsafe_code, reason = "the C library calls `main` and passes pointers")]

use std::ffi::{c_char, c_int};

use dlock::exit::ExitStatus;

/// The allocator of musl maps and unmaps memory a hundred times in a short run.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

/// Runs dlock with `count` arguments.
///
/// The C library calls this function in place of the runtime of the standard library. That would first read
/// `/proc/self/maps`, which takes several percent of the time that a short command needs.
// SAFETY: no other function has this name, and the signature is the one that the C library expects.
#[unsafe(no_mangle)]
extern "C" fn main(count: c_int, arguments: *mut *mut c_char) -> c_int {
    // SAFETY: these are the arguments of the process, and no thread has been started.
    let args = unsafe { dlock::os::sys::start(count, arguments) };
    match dlock::command::main(&args) {
        ExitStatus::Code(code) => code.into(),
        ExitStatus::Signal(number) => {
            dlock::os::sys::die_of(number);
            // The process survives the signal if it has the id 1 in a namespace. Exit with the code that a shell would
            // show.
            128 + number
        }
    }
}
