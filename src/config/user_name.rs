//! Finds the name of a user, for display.

use std::fs::File;
use std::io::{BufRead, BufReader};

use nix::unistd::{Uid, User};

/// Returns the name of a user, or `None` if the user has none.
///
/// The C library also knows the users of directories such as LDAP. But it needs more time to find a local user.
pub(super) fn user_name(uid: Uid) -> Option<String> {
    let local = File::open("/etc/passwd").ok().and_then(|file| find(BufReader::with_capacity(2048, file), uid));
    local.or_else(|| Some(User::from_uid(uid).ok()??.name))
}

/// Returns the first name for `uid` in a file with the format of passwd(5).
fn find(accounts: impl BufRead, uid: Uid) -> Option<String> {
    accounts.lines().map_while(Result::ok).find_map(|line| {
        let mut fields = line.trim_start().split(':');
        // Such lines are comments, or refer to users of NIS.
        let name = fields.next().filter(|name| !name.starts_with(['#', '+', '-']))?;
        (fields.nth(1)?.parse() == Ok(uid.as_raw())).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::{Uid, User, find, user_name};

    #[test]
    fn the_first_account_with_an_id_gives_the_name() {
        let accounts = " #old:x:7:7::/:\n\n+nis::7:7:::\nbroken\nother:x:70:7::/:\nfirst:x:7:8::/:\nsecond:x:7:7::/:";
        let name = |uid| find(accounts.as_bytes(), Uid::from_raw(uid));
        assert_eq!((name(7).as_deref(), name(8)), (Some("first"), None));
    }

    #[test]
    fn the_name_is_the_one_that_the_c_library_finds() {
        for uid in [0, 1, 33, 1000, 54321, 65534].map(Uid::from_raw) {
            assert_eq!(user_name(uid), User::from_uid(uid).ok().flatten().map(|user| user.name));
        }
    }
}
