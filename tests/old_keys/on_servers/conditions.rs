//! A deletion removes only the version that it has read, and no client can write that version back.

use std::cell::RefCell;
use std::fs;
use std::time::Duration;

use dlock::model::{Fence, Key, Record};
use dlock::store::{self, Cx, OpenMode, StoreUrl, Transact as _};

use super::{bucket_of, stream_info};
use crate::old_keys::{allow_deletion, await_unused, prune, prune_args, use_key};
use crate::support::nfs::names;
use crate::support::{DLOCK, Running, Store, has, nats, wait_for};

/// Returns whether the key `k` is gone after a deletion that calls `meanwhile` between its read and its write.
fn delete_with(store: &Store, meanwhile: &dyn Fn()) -> bool {
    let url = StoreUrl::parse(store.url(), "/".as_ref()).expect("a URL");
    let opened = store::open(&url, OpenMode::Look, Duration::from_secs(60)).expect("a store");
    let is_unused = |_: &Record| {
        meanwhile();
        true
    };
    opened.delete_if(Cx::default(), &Key::parse("k").expect("a key"), &is_unused).expect("it answers")
}

#[test(ci(redis, postgres, mysql, nats, etcd, kubernetes), all(valkey, sentinel, cluster, ring, pooler, seaweedfs))]
fn a_key_that_changes_between_the_read_and_the_deletion_stays(store: &Store) {
    allow_deletion(store);
    use_key(store, "k");
    let holder = RefCell::new(None);
    assert!(!delete_with(store, &|| drop(holder.replace(Some(store.hold("k"))))));
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["held"]);
    holder.take().expect("a holder").finish().is(0, "", "");
    assert!(!delete_with(store, &|| store.run(&["pause", "k", "--for", "1ms"]).is(0, "", "")));
    let renew = || {
        assert!(delete_with(store, &|| ()));
        use_key(store, "k");
    };
    assert!(!delete_with(store, &renew));
    assert!(store.keeps("k"));
}

#[test(all(nats))]
fn a_purged_record_cannot_be_written_back_and_leaves_no_message() {
    nats::on_both(|program| {
        let store = Store::on_nats(program);
        let holder = store.hold("k");
        let waiters: Vec<Running> = (0..20).map(|_| store.waiting("k", &[], "false")).collect();
        let (mut client, subjects) = bucket_of(&store);
        client.publish(&format!("{subjects}.life.k"), "", b"{}");
        assert!(stream_info(&store)["state"]["subjects"].to_string().contains(".more.k."));
        holder.finish().is(0, "", "");
        for waiter in waiters {
            waiter.finish().is(1, "", "");
        }
        let (backend, mut seen) = (crate::stores::nats::ledger(store.url()), Vec::new());
        let change = |record: &mut Record, _: &dyn dlock::model::Clock| {
            seen.push(record.fence);
            if seen.len() == 1 {
                assert!(delete_with(&store, &|| ()));
                record.last_ticket += 1;
            }
        };
        backend.transact(&Key::parse("k").expect("a key"), None, change).expect("it answers");
        assert_eq!(seen[1..], [Fence::default()]);
        let left = stream_info(&store)["state"]["subjects"].take();
        assert!(left.as_object().is_none_or(|left| left.keys().all(|name| name.ends_with("clock"))), "{left}");
    });
}

#[test(ci(nfs), calm)]
fn a_key_that_is_acquired_before_the_rename_of_its_head_stays(store: &Store) {
    if !has("strace") {
        return;
    }
    use_key(store, "k");
    await_unused(store, "k");
    let log = store.path("calls");
    let mut strace = store.dlock_of("strace", &["-f", "-etrace=/^rename", "-einject=/^rename:delay_enter=2s", "-o"]);
    let pruning = Running::start(strace.arg(&log).arg(DLOCK.path()).args(prune_args("k", &["--yes"])));
    wait_for("the rename", || fs::read_to_string(&log).is_ok_and(|calls| calls.contains("rename")));
    let holder = store.hold("k");
    let used = "1 used in the last 0s; a shorter --unused-for deletes such keys";
    pruning.finish().is(0, &format!("deleted 0 keys, and spared 1:\n  {used}\n"), "");
    store.run(&["run", "-n", "k", "--", "true"]).says(75, &["held"]);
    holder.finish().is(0, "", "");
}

#[test(ci(nfs))]
fn the_next_client_finishes_a_deletion_whose_process_has_died(store: &Store) {
    let folder = store.key_file("k");
    for (has_record, args) in [(true, &["run", "k", "--", "true"][..]), (false, &["fence", "k"]), (true, &["jobs"])] {
        use_key(store, "k");
        wait_for("the end of the sweep", || names(&folder).len() == 2);
        let [record, head] = &names(&folder)[..] else { panic!("a record and a head") };
        fs::rename(folder.join(head), folder.join(head.replacen('h', "x", 1))).expect("it is ours");
        // A slow writer has added a record that will never be valid.
        fs::write(folder.join("d.99.0000000000000000"), "{}").expect("a file");
        if !has_record {
            fs::remove_file(folder.join(record)).expect("it is ours");
        }
        assert!(store.run(args).status.success());
        assert_eq!(folder.exists(), args[0] == "run");
    }
    prune(store, "*", &["--yes", "-q"]).is(0, "", "");
}
