//! A pause does not keep a dead key alive in the stores that drop free keys by themselves.

use std::fs::File;
use std::time::{Duration, SystemTime};

use crate::support::wall_clock::WallClock;
use crate::support::{Store, finish};

const DAY: u32 = 86_400;

#[test]
fn a_directory_drops_a_key_400_days_after_its_last_run_unless_it_was_taken_out_of_a_pause() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let modified = |key| store.key_file(key).metadata().and_then(|file| file.modified()).ok();
    let keys = ["dead", "resumed"];
    let on = |day: u32, line: &str| {
        let before = keys.map(modified);
        let mut command = store.dlock(&line.split(' ').collect::<Vec<_>>());
        finish(clock.shift(&mut command, (day * DAY).into())).is(0, "", "");
        // The kernel has stamped the changed files with the true time.
        let changed =
            keys.iter().zip(before).filter(|(key, before)| modified(key).is_some_and(|at| Some(at) != *before));
        for path in changed.map(|(key, _)| store.key_file(key)).chain([store.path("locks")]) {
            let time = SystemTime::now() + Duration::from_secs((day * DAY).into());
            File::open(path).and_then(|file| file.set_modified(time)).expect("it is ours");
        }
    };
    let clean_up = |days: [u32; 3]| {
        for day in days {
            on(day, "run nightly -- true");
        }
        keys.map(|key| store.keeps(key))
    };
    for key in keys {
        on(0, &format!("run {key} -- true"));
    }
    on(390, "pause * --for 1h");
    on(390, "resume *");
    on(390, "pause res* --for 20d");
    on(390, "resume resumed");
    assert_eq!(clean_up([391, 392, 393]), [true, true]);
    assert_eq!(clean_up([402, 403, 404]), [false, true]);
    on(410, "resume res*");
    assert_eq!(clean_up([412, 413, 414]), [false, false]);
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn redis_drops_a_key_30_days_after_its_last_run_unless_it_was_taken_out_of_a_pause() {
    use dlock::model::{Key, LeaseId, OwnerInfo, Pause, Timestamp};
    use dlock::store::{Address, Cx, RedisStore, Store as _};

    use crate::support::calls::Calls as _;

    use crate::support::ask::ask;

    crate::support::redis::on_both(|store| {
        let long = Duration::from_secs(60);
        let redis = RedisStore::new(&Address::parse(store.url(), "/".as_ref()).expect("a URL"), long);
        let now = redis.clock(Cx::default()).expect("a time");
        let ago = |days: u32| Timestamp::from_micros(now.micros() - u64::from(days * DAY) * 1_000_000);
        let key = |name| Key::parse(name).expect("a key");
        let run = |name, at: Timestamp| {
            let lease = LeaseId::new([1; 16]);
            redis.set_clock(Some(at));
            redis.request(&key(name), &ask(lease, long), long).expect("it is free");
            redis.release(Cx::within(long), &key(name), lease, None).expect("it is held");
        };
        let days_left = |name| {
            let seconds: u32 = store.server().try_ask(&["TTL", &format!("dlock:{{{name}}}:record")]).expect("a TTL");
            (seconds + DAY / 2) / DAY
        };
        let names = ["dead", "resumed", "expired"];
        for name in names {
            run(name, ago(20));
        }
        store.run(&["pause", "dead", "de*", "--for", "25d"]).is(0, "", "");
        store.run(&["pause", "res*", "--for", "25d"]).is(0, "", "");
        store.run(&["resume", "de*", "dead", "resumed"]).is(0, "", "");
        let (since, info) = (ago(1), OwnerInfo::default());
        redis.set_clock(Some(since));
        let pause = Pause { lease: LeaseId::new([2; 16]), since, pattern: "e*".into(), left: long, info };
        redis.pause(&key("expired"), &pause, None).expect("it is written");
        // A run of any key gives a TTL to those whose pauses have run out.
        run("other", now);
        assert_eq!(names.map(days_left), [10, 25, 10]);
        // The index outlasts a record.
        store.server().ask(&["DEL", "dlock:{dead}:record"]);
        store.run(&["pause", "d*", "--for", "1h"]).is(0, "", "");
        assert!(store.server().record("dead").is_empty());
    });
}
