//! The lock script stays within the limits of Lua.

use crate::support::redis::{REDIS, Server};

/// How many of Lua's 200 local names have to stay free.
const SPARE_NAMES: usize = 50;

#[test(quick(redis))]
fn the_lock_script_has_room_for_further_local_names() {
    let script = include_str!("../../../src/store/redis/lock.lua");
    let longer = format!("{}{script}", "local spare\n".repeat(SPARE_NAMES));
    let loaded = Server::start(REDIS, &[]).try_ask::<String>(&["SCRIPT", "LOAD", &longer]);
    assert!(loaded.is_ok(), "move names into the block of their section: {loaded:?}");
}
