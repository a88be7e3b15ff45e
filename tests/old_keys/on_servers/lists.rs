//! Lists of many keys: their pages, their retries and their memory.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use super::{MODEL, add_old_keys, bucket_of, old_key, relayed};
use crate::old_keys::use_key;
use crate::support::relay::Verdict;
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, finish, nats};

fn json_of(store: &Store, args: &[&str]) -> Value {
    let done = store.run(&[args, &["--json"]].concat());
    serde_json::from_str(&done.stdout).unwrap_or_else(|_| panic!("{done:#?}"))
}

#[test(ci(postgres), all(mysql, etcd), crowd)]
fn a_list_goes_on_where_it_has_failed_and_exact_names_need_none(store: &Store) {
    use_key(store, MODEL);
    add_old_keys(store, 1..=20_000);
    store.run(&["run", "z-job", "--schedule", "@yearly", "--", "true"]).is(0, "", "");
    let holder = store.hold("z-held");
    let received = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&received);
    // No connection lasts for half of the list.
    let (flaky, _relay) = relayed(store, move || {
        let (counter, mut bytes) = (Arc::clone(&counter), 0);
        let replies = move |reply: &mut [u8]| {
            counter.fetch_add(reply.len(), Ordering::Relaxed);
            bytes += reply.len();
            if bytes > 480_000 { Verdict::Close } else { Verdict::Forward }
        };
        [Box::new(|_| Verdict::Forward), Box::new(replies)]
    });
    assert_eq!(json_of(&flaky, &["status"])["keys"][0]["key"], "z-held");
    assert_eq!(json_of(&flaky, &["overdue", "z*"])["unknown"], json!([]));
    received.store(0, Ordering::Relaxed);
    for line in [
        "overdue z-job",
        "jobs z-job z-held",
        "history z-job --timeline",
        "status z-held z-job",
        "wait z-job",
        "pause z-job --for 1h",
        "resume z-job",
        "prune z-job --unused-for 1d --yes",
    ] {
        let done = flaky.run(&line.split(' ').collect::<Vec<_>>());
        assert!(done.status.success() && received.swap(0, Ordering::Relaxed) < 50_000, "{line}: {done:#?}");
    }
    let mut watch = Running::start(&mut flaky.dlock(&["status", "--watch", "--json", "z-held"]));
    watch.read_line();
    assert!(received.load(Ordering::Relaxed) < 50_000);
    let mut watch = Running::start(&mut store.dlock(&["status", "--watch", "--json"]));
    watch.read_line();
    holder.finish().is(0, "", "");
    assert!(watch.read_line().is_some_and(|line| line.contains("z-held")));
}

#[test(all(postgres, mysql, etcd), crowd)]
fn doctor_notes_more_than_10000_old_keys_and_prune_deletes_them(store: &Store) {
    let note = || {
        let findings = json_of(store, &["doctor"])["findings"].take();
        findings.as_array().expect("a list").iter().find(|finding| finding["id"] == "old-keys").cloned()
    };
    use_key(store, MODEL);
    add_old_keys(store, 1..=10_000);
    assert_eq!(note(), None);
    add_old_keys(store, 10_001..=10_001);
    let found = note().expect("a note");
    assert!(found["severity"] == "note" && found["do"].to_string().contains("dlock prune"), "{found}");
    let report = json_of(store, &["prune", "*", "--unused-for", "30d", "--yes"]);
    assert_eq!(report["deleted"], json!((1..=10_001).map(old_key).collect::<Vec<_>>()));
    assert_eq!((note(), json_of(store, &["status", "--all"])["keys"].as_array().map(Vec::len)), (None, Some(1)));
}

#[test(all(postgres), crowd)]
fn the_memory_of_a_view_does_not_grow_with_the_histories_of_its_keys(store: &Store) {
    const MEASURE: &str = "import resource, subprocess, sys
subprocess.run(sys.argv[1:], stdout=subprocess.DEVNULL)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)";
    let views = ["jobs", "jobs --json", "jobs --html", "metrics", "history --timeline --since 200d", "status --all"];
    let kibibytes = |view: &str| {
        let mut python = store.dlock_of("python3", &["-c", MEASURE, DLOCK.path()]);
        finish(python.args(view.split(' '))).stdout.trim().parse::<usize>().expect("a number")
    };
    (0..16).for_each(|_| use_key(store, MODEL));
    add_old_keys(store, 1..=2000);
    let few = views.map(kibibytes);
    add_old_keys(store, 2001..=6000);
    for (view, few) in views.into_iter().zip(few) {
        // A record has 8 KiB.
        let many = kibibytes(view);
        assert!(many < few + 4000 * 3, "{view}: {few} KiB, then {many} KiB");
    }
}

#[test(all(postgres, etcd), crowd)]
fn a_long_list_shows_its_progress_only_at_a_terminal(store: &Store) {
    use_key(store, MODEL);
    add_old_keys(store, 1..=12_000);
    let (slow, _relay) = relayed(store, || {
        let delay = |_: &mut [u8]| {
            thread::sleep(Duration::from_millis(400));
            Verdict::Forward
        };
        [Box::new(delay), Box::new(|_| Verdict::Forward)]
    });
    let mut terminal = Terminal::start(&slow, &mut slow.dlock(&["status", "--prefix", "other"]));
    terminal.await_screen(|screen| screen.ends_with("000 keys"));
    terminal.ends();
    assert!(!terminal.screen().contains("000 keys"));
    slow.run(&["status"]).is(1, "", "");
}

#[test(all(nats), crowd)]
fn a_deletion_between_two_pages_of_a_bucket_hides_no_key() {
    nats::on_both(|program| {
        let store = Store::on_own_nats(nats::Server::start(program, ""));
        let holder = store.hold("b-held");
        let (mut client, subjects) = bucket_of(&store);
        // The first page ends before the held key.
        for name in
            (0..100_000).map(|n| format!("a{}.{n}", u8::from(n >= 5000))).chain((0..10).map(|n| format!("c{n}")))
        {
            client.publish(&format!("{subjects}.key.{name}"), "", b"");
        }
        let (client, purged) = (Arc::new(std::sync::Mutex::new(client)), Arc::new(Once::new()));
        let has_purged = Arc::clone(&purged);
        let (behind, _relay) = relayed(&store, move || {
            let (client, purged, filter) = (Arc::clone(&client), Arc::clone(&purged), format!("{subjects}.key.a0.*"));
            let requests = move |request: &mut [u8]| {
                let text = String::from_utf8_lossy(request);
                if text.contains("\"offset\":") && !text.contains("\"offset\":0") {
                    let mut client = client.lock().expect("no thread has failed");
                    purged.call_once(|| drop(client.api("STREAM.PURGE.KV_dlock", &json!({ "filter": filter }))));
                }
                Verdict::Forward
            };
            [Box::new(requests), Box::new(|_| Verdict::Forward)]
        });
        assert_eq!(json_of(&behind, &["status", "-q", "--store-timeout", "60", "b-*"])["keys"][0]["key"], "b-held");
        assert!(has_purged.is_completed());
        holder.finish().is(0, "", "");
    });
}

#[test(all(kubernetes), calm)]
fn a_holder_on_a_late_page_of_leases_does_not_seem_to_have_expired(store: &Store) {
    use crate::support::http_proxy::{Fate, Proxy};

    let names: Vec<String> = (0..201).map(|number| format!("k{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    store.run(&[&["pause", "--for", "1ms"], &names[..]].concat()).is(0, "", "");
    let holder = store.holding("z", &["--ttl", "2"], "echo ready; cat >/dev/null");
    let mut requests = 0;
    // The second page comes after the lease that it shows has run out.
    let proxy = Proxy::before(store, move |_| {
        requests += 1;
        if requests == 2 { Fate::Delay(Duration::from_millis(4500)) } else { Fate::Forward }
    });
    assert_eq!(json_of(store, &["status", "-S", &proxy.url])["keys"][0]["key"], "z");
    holder.finish().is(0, "", "");
}
