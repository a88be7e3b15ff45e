//! Stores that are full, that cannot delete safely, or whose user may not delete.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use serde_json::json;

use super::{MODEL, aged, bucket_of, stream_info};
use crate::old_keys::{await_unused, prune, prune_args, use_key};
use crate::support::http_proxy::{Fate, Proxy};
use crate::support::nfs::names;
use crate::support::relay::lock;
use crate::support::s3::front::{Front, answer};
use crate::support::{Store, finish, nats, s3};

#[test(ci(nats))]
fn a_full_bucket_works_again() {
    nats::on_both(|program| {
        let store = Store::on_nats(program);
        store.run(&["run", "model", "--", "true"]).is(0, "", "");
        let record = aged(&String::from_utf8(store.bucket().value("key.model").expect("a record")).expect("text"));
        let (mut client, subjects) = bucket_of(&store);
        let mut config = stream_info(&store)["config"].take();
        config["max_bytes"] = json!(300_000);
        client.api(&format!("STREAM.UPDATE.{}", store.bucket().stream()), &config);
        let mut add = |key: &str| {
            let reply = client.publish(&format!("{subjects}.key.{key}"), "", record.replace("model", key).as_bytes());
            reply["error"].is_null()
        };
        assert!((0..1000).take_while(|number| add(&format!("pr-{number}"))).count() < 1000);
        // The record of this run is larger than the rest of the space.
        let run =
            |note: &str| store.run(&["run", "--store-timeout", "1", "--note", note, &MODEL.repeat(4), "--", "true"]);
        run(&"n".repeat(200)).says(69, &["the bucket is full", "'dlock prune'"]);
        store.run(&["prune", "pr-*", "--unused-for", "30d", "--yes", "-q"]).is(0, "", "");
        run(&"n".repeat(200)).is(0, "", "");
        assert!(stream_info(&store)["state"]["bytes"].as_u64() < Some(10_000));
    });
}

#[test(ci(quorum))]
fn a_quorum_refuses_to_delete(store: &Store) {
    use_key(store, "k");
    for option in ["--yes", "--dry-run"] {
        prune(store, "*", &[option]).says(78, &["a quorum cannot delete", "30 days"]);
    }
    assert!(store.keeps("k"));
}

#[test(ci(s3))]
fn an_s3_server_that_ignores_the_condition_of_a_deletion_is_refused() {
    let Some(server) = s3::Server::start(s3::MINIO) else { return };
    let store = Store::on_s3(&server);
    use_key(&store, "k");
    prune(&store, "*", &["--yes"]).says(78, &["ignores the condition of a deletion"]);
    let [key, secret, token] = s3::session(&server, &store.run(&["setup", "--print"]).stdout);
    let mut least = store.dlock(&prune_args("*", &["--yes"]));
    least.env("DLOCK_STORE", format!("s3://locks/{}?endpoint={}", store.s3().path, server.endpoint()));
    least.envs([("AWS_ACCESS_KEY_ID", key), ("AWS_SECRET_ACCESS_KEY", secret), ("AWS_SESSION_TOKEN", token)]);
    finish(&mut least).says(77, &["may not delete keys", "s3:DeleteObject"]);
    assert!(store.keeps("k") && !store.s3().objects("checks").concat().contains("deletion"));
}

#[test(all(s3))]
fn an_s3_server_that_lets_a_deleted_object_be_written_back_is_refused() {
    let Some(server) = s3::shared_server().filter(|_| std::env::var_os("DLOCK_TEST_S3").is_none()) else { return };
    // With this, MinIO seems to obey the condition of a deletion, but still not that of a write after one.
    let front = Front::start(|request| {
        let is_wrong = request.head.starts_with("DELETE")
            && request.header("if-match").is_some_and(|etag| etag.contains("0123456789"));
        if is_wrong { answer(412, "") } else { request.forward(&server.host) }
    });
    let store = Store::on_s3_through(server, &front.endpoint());
    prune(&store, "*", &["--yes"]).says(78, &["a write to a deleted object"]);
    assert!(!store.s3().objects("checks").concat().contains("deletion"));
}

#[test(all(postgres, mysql, kubernetes))]
fn the_printed_rights_allow_no_deletion_and_the_message_names_the_missing_one(store: &Store) {
    use_key(store, "k");
    let (scheme, rest) = store.url().split_once("://").unwrap_or(("kubernetes", ""));
    let name = match scheme {
        "postgres" => store.prefix_of_tables(),
        "mysql" => store.mysql_table(),
        _ => "",
    };
    let url = rest.split_once('@').map_or(store.url().into(), |(_, place)| format!("{scheme}://{name}@{place}"));
    let user = Store::new().at_url(&url);
    let script = user.run(&["setup", "--print"]).stdout;
    let grants = script.lines().filter(|line| line.starts_with("GRANT")).collect::<String>();
    match scheme {
        "postgres" => drop(store.sql(&format!("CREATE ROLE {name} LOGIN; {grants}"))),
        "mysql" => drop(store.mysql_sql(&format!("CREATE USER {name}; {grants}"))),
        _ => {}
    }
    assert!(!user.run(&["doctor"]).stdout.to_lowercase().contains("right"));
    await_unused(&user, "k");
    let right =
        if name.is_empty() { "the verb 'delete' for leases".into() } else { format!("DELETE on the table '{name}'") };
    prune(&user, "*", &["--yes"]).says(77, &["may not delete keys", &right, "1 old key could not be deleted"]);
    assert!(store.keeps("k"));
}

#[test(all(nats))]
fn a_user_of_nats_needs_the_permission_to_purge() {
    nats::on_both(|program| {
        let users = "authorization { users: [ { user: a, password: a, permissions: { publish: { deny: \"$JS.API.STREAM.PURGE.>\" } } } ] }";
        let server = nats::Server::start(program, users);
        let store = Store::new().at_url(&server.url().replace("//", "//a:a@"));
        use_key(&store, "k");
        await_unused(&store, "k");
        prune(&store, "*", &["--yes"]).says(77, &["may not delete keys", "'$JS.API.STREAM.PURGE.KV_dlock'"]);
    });
}

#[test(all(postgres))]
fn a_deletion_that_the_server_silently_skips_is_an_error(store: &Store) {
    use_key(store, "k");
    store.sql("CREATE RULE keep AS ON DELETE TO TABLE DO INSTEAD NOTHING");
    prune(store, "*", &["--yes"]).says(78, &["has not deleted 'k'"]);
}

#[test(all(kubernetes))]
fn a_lease_with_a_finalizer_is_not_deleted(store: &Store) {
    store.kubernetes().allow_deletion();
    use_key(store, "k");
    let patch = json!({ "metadata": { "finalizers": ["example.org/keep"] } }).to_string();
    let name = store.kubernetes().leases()[0]["metadata"]["name"].take();
    let name = name.as_str().expect("a name");
    assert!(finish(&mut store.kubernetes().kubectl(&["patch", "lease", name, "-p", &patch])).status.success());
    await_unused(store, "k");
    prune(store, "*", &["--yes"]).says(78, &["has a finalizer"]);
    assert!(store.kubernetes().leases()[0]["metadata"]["deletionTimestamp"].is_null());
}

#[test(all(nats))]
fn a_cluster_that_repeats_a_purge_without_its_filter_is_refused() {
    nats::on_both(|program| {
        let store = Store::on_nats_cluster(nats::shared_cluster(program));
        use_key(&store, "k");
        await_unused(&store, "k");
        if program == nats::NATS_2_9 {
            prune(&store, "*", &["--yes"]).says(78, &["before 2.10", "upgrade"]);
        } else {
            prune(&store, "*", &["--yes", "-q"]).is(0, "", "");
        }
        assert_eq!(store.keeps("k"), program == nats::NATS_2_9);
    });
}

#[test(all(nfs))]
fn a_key_with_a_directory_of_another_program_stays_whole(store: &Store) {
    let folder = store.key_file("k");
    use_key(store, "k");
    fs::create_dir(folder.join("@eaDir")).expect("a directory");
    await_unused(store, "k");
    prune(store, "*", &["--yes"]).says(78, &["another program has made a directory"]);
    use_key(store, "k");
    // If it has appeared during the deletion, only this key is affected.
    let head = names(&folder).into_iter().find(|name| name.starts_with("h.")).expect("a head");
    fs::rename(folder.join(&head), folder.join(head.replacen('h', "x", 1))).expect("it is ours");
    let holder = store.hold("other");
    store.run(&["status"]).says(0, &["another program has made a directory"]);
    holder.finish().is(0, "", "");
    fs::remove_dir(folder.join("@eaDir")).expect("it is empty");
    use_key(store, "k");
}

#[test(all(seaweedfs))]
fn a_server_that_is_slow_to_delete_a_missing_object_is_not_refused(store: &Store) {
    let host = store.s3().endpoint.split(['/', ':']).nth(3).expect("a host").to_owned();
    let written = Mutex::new(HashSet::new());
    let front = Front::start(move |request| {
        if request.head.starts_with("PUT") {
            lock(&written).insert(request.target().to_owned());
        } else if request.head.starts_with("DELETE") && !lock(&written).contains(request.target()) {
            thread::sleep(Duration::from_secs(13));
        }
        request.forward(&host)
    });
    let url = store.url().replace(&store.s3().endpoint, &front.endpoint());
    prune(store, "*", &["--yes", "-q", "-S", &url]).is(0, "", "");
}

#[test(all(seaweedfs))]
fn each_step_of_the_probe_has_its_own_time_for_a_reply_that_never_comes(store: &Store) {
    let mut requests = 0;
    let proxy = Proxy::before(store, move |_| {
        requests += 1;
        if [6, 16, 26].contains(&requests) { Fate::Delay(Duration::from_secs(6)) } else { Fate::Forward }
    });
    prune(store, "*", &["--yes", "-q", "-S", &proxy.url]).is(0, "", "");
}
