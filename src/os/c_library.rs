//! Makes a program behave alike with glibc and musl, and if it is linked statically.
#![expect(unsafe_code, reason = "this goes below the safe functions; each block says why it is sound")]

use nix::sys::signal::SigSet;

/// Returns the set of all signals that programs send. That of musl lacks number 34, which is `SIGRTMIN` with glibc.
pub(crate) fn all_signals() -> SigSet {
    let mut set = *SigSet::all().as_ref();
    // SAFETY: a set begins with a word that has bit N - 1 for signal N. It stays initialised.
    unsafe {
        *(&raw mut set).cast::<u64>() |= 1 << 33;
        SigSet::from_sigset_t_unchecked(set)
    }
}

/// Makes a statically linked program find hosts and users by what it contains: files and DNS.
///
/// Otherwise it would load the plugins of the machine's C library, which crash it unless both have the same version.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
pub(super) fn look_up_names_without_plugins() {
    use nix::libc;
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
    }
    for (database, services) in [(c"passwd", c"files"), (c"group", c"files"), (c"hosts", c"files dns")] {
        // SAFETY: the function is part of glibc, and both strings end with a zero. No other thread looks up names.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
