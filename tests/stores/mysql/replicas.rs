//! A replica that becomes the primary, with or without the latest lock.

use super::{BOUNDED, findings, lease_end, runs_on};
use crate::support::mysql::{LOG, Server, has_mysql, is_mariadb};
use crate::support::{Running, Store, wait_for};

/// The record of the key `k`.
const RECORD: &str = "SELECT record FROM $T WHERE name = 'k'";

/// Returns a store on a primary, one on its replica, and one that names both servers.
fn with_replica() -> [Store; 3] {
    let primary = Store::on_own_mysql(Server::start(&LOG));
    primary.run(&["run", "k", "--", "true"]).is(0, "", "");
    let replica = Store::on_own_mysql(primary.mysql().replica());
    let (first, second) = (&primary.mysql().host, &replica.mysql().host);
    let both = Store::new().at_url(&primary.url().replace(first.as_str(), &format!("{second}:6390,{first}")));
    await_copy(&primary, &replica);
    [primary, replica, both]
}

/// Waits until the replica has the current record of the key.
fn await_copy(primary: &Store, replica: &Store) {
    let record = primary.mysql_sql(RECORD);
    let copy = RECORD.replace("$T", "dlock");
    wait_for("the replica to have the record", || replica.mysql().try_ask(&copy).is_ok_and(|copy| copy == record));
}

/// Ends the replication.
fn detach(replica: &Store) {
    replica.mysql_sql(if is_mariadb() { "STOP SLAVE" } else { "STOP REPLICA" });
}

#[test(ci(mysql), calm)]
fn a_promoted_replica_with_the_lock_continues_the_run() {
    if !has_mysql() {
        return;
    }
    let [mut primary, replica, both] = with_replica();
    let mut holder = both.holding("k", &["--ttl", "12"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null; exit 7");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    let waiter = both.waiting("k", &BOUNDED, "echo $DLOCK_FENCE");
    await_copy(&primary, &replica);
    primary.mysql_mut().kill();
    detach(&replica);
    let end = lease_end(&replica);
    replica.mysql_sql("SET GLOBAL read_only = OFF");
    wait_for("a renewal", || lease_end(&replica) > end);
    holder.finish().is(7, "", "");
    let next: u64 = waiter.finish().stdout.trim().parse().expect("a fence");
    assert_rule!(next > fence, "{next} follows {fence}");
}

#[test(ci(mysql), calm)]
fn a_promoted_replica_without_the_lock_ends_the_run() {
    if !has_mysql() {
        return;
    }
    let [mut primary, replica, both] = with_replica();
    detach(&replica);
    let mut holder =
        both.holding("k", &["--ttl", "9", "--max-run", "40s"], "echo ready; echo $DLOCK_FENCE; cat >/dev/null");
    let fence: u64 = holder.read_line().and_then(|line| line.parse().ok()).expect("a fence");
    primary.mysql_mut().kill();
    replica.mysql_sql("SET GLOBAL read_only = OFF");
    assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
    holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
    let next: u64 =
        both.run(&["run", "-n", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]).stdout.trim().parse().expect("a fence");
    assert_rule!(next > fence, "{next} follows {fence}");
}

#[test(all(mysql), calm)]
fn a_holder_leaves_a_crowded_host_for_a_promoted_replica_with_its_lease() {
    if !has_mysql() {
        return;
    }
    let [primary, replica, _] = with_replica();
    let (first, second) = (&primary.mysql().host, &replica.mysql().host);
    let url = primary.url().replace(first.as_str(), &format!("{first}:6390,{second}"));
    let mut holder = primary.holding("k", &["-S", &url, "--ttl", "12"], "echo ready; cat");
    await_copy(&primary, &replica);
    detach(&replica);
    let end = lease_end(&replica);
    replica.mysql_sql("SET GLOBAL read_only = OFF");
    // The first server then has no room for the user.
    primary.mysql_sql("ALTER USER dlock WITH MAX_CONNECTIONS_PER_HOUR 1");
    primary.run(&["status", "--store-timeout", "0.1"]);
    for session in primary.mysql_sql("SELECT id FROM information_schema.processlist WHERE user = 'dlock'").lines() {
        // The session may have ended.
        let _ = primary.mysql().try_ask(&format!("KILL {session}"));
    }
    wait_for("a renewal on the promoted server", || holder.has_ended() || lease_end(&replica) > end);
    primary.run(&["run", "-S", &url, "-w", "1s", "other", "--", "true"]).says(69, &["was passed over"]);
    holder.finish().is(0, "", "");
    assert_eq!(replica.status("k")["held"], false);
}

#[test(all(mysql))]
fn doctor_finds_an_asynchronous_replica_with_and_without_further_rights() {
    if !has_mysql() {
        return;
    }
    let primary = Store::on_own_mysql(Server::start(&LOG));
    let as_admin = |store: &Store| Store::new().at_url(&store.url().replace("dlock:pass%20word", "admin:admin"));
    primary.run(&["setup"]).store_id();
    assert_eq!([findings(&primary), findings(&as_admin(&primary))], [[""; 0]; 2], "a binary log alone is no finding");
    primary.run(&["run", "k", "--", "true"]).is(0, "", "");
    let replica = Store::on_own_mysql(primary.mysql().replica());
    await_copy(&primary, &replica);
    assert_eq!([findings(&primary), findings(&as_admin(&primary))], [["unconfirmed-replicas"]; 2]);
    replica.mysql_sql("SET GLOBAL read_only = OFF");
    assert_eq!([findings(&replica), findings(&as_admin(&replica))], [["replica"]; 2]);
    detach(&replica);
    assert_eq!([findings(&replica), findings(&as_admin(&replica))], [[""; 0]; 2], "it is the primary now");
}

#[test(all(mysql), calm)]
fn a_reader_with_read_only_files_is_passed_over() {
    if !has_mysql() {
        return;
    }
    let [mut reader, writer] = [(); 2].map(|()| Store::on_own_mysql(Server::start(&[])));
    reader.run(&["run", "k", "--", "true"]).is(0, "", "");
    reader.mysql_mut().restart_with(&["innodb-read-only=1"]);
    let (first, second) = (&reader.mysql().host, &writer.mysql().host);
    let both = Store::new().at_url(&writer.url().replace(second.as_str(), &format!("{first}:6390,{second}")));
    both.run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    assert!(writer.keeps("k"));
    assert_eq!(findings(&both), [""; 0]);
    for store in [&reader, &Store::new().at_url(&format!("{}?prefix=new", reader.url()))] {
        store.run(&["run", "--store-timeout", "2s", "k", "--", "true"]).says(69, &["read-only"]);
    }
    assert_eq!(findings(&reader), ["replica"]);
}

#[test(ci(mysql), calm)]
fn no_command_starts_while_the_primary_waits_for_a_replica() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&LOG));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let source = if is_mariadb() { "rpl_semi_sync_master" } else { "rpl_semi_sync_source" };
    if !is_mariadb() {
        store.mysql_sql("INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'");
    }
    store.mysql_sql(&format!("SET GLOBAL {source}_timeout = 600000, GLOBAL {source}_enabled = ON"));
    for (key, kill) in [("k", "KILL CONNECTION"), ("j", "KILL QUERY")] {
        let run = Running::start(&mut store.dlock(&["run", "--store-timeout", "3s", key, "--", "echo", "in"]));
        let mut session = String::new();
        wait_for("a commit that waits", || {
            session = store.mysql_sql(
                "SELECT id FROM information_schema.processlist WHERE state LIKE '%semi-sync%' AND info = 'COMMIT' \
                 ORDER BY id DESC LIMIT 1",
            );
            !session.is_empty()
        });
        store.mysql_sql(&format!("{kill} {session}"));
        let done = run.finish();
        assert_eq!((done.status.code(), &*done.stdout), (Some(69), ""), "{kill}: {done:#?}");
    }
}

#[test(all(mysql))]
fn runs_take_turns_on_a_primary_with_a_semi_synchronous_replica_and_after_its_timeout() {
    if !runs_on("MariaDB") {
        return;
    }
    let [primary, replica, _] = with_replica();
    primary.mysql_sql("SET GLOBAL rpl_semi_sync_master_timeout = 1000, GLOBAL rpl_semi_sync_master_enabled = ON");
    replica.mysql_sql("STOP SLAVE; SET GLOBAL rpl_semi_sync_slave_enabled = ON; START SLAVE");
    wait_for("the replica", || primary.mysql_sql("SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'").ends_with('1'));
    for job in ["with", "without"] {
        let holder = primary.hold("k");
        let waiter = primary.waiting("k", &BOUNDED, "echo in");
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        let run = || primary.run(&["run", "--once-per", "1h", job, "--", "echo", "in"]).stdout;
        assert_eq!([run(), run()], ["in\n", ""]);
        detach(&replica);
    }
}

#[test(ci(mysql), calm)]
fn a_privileged_user_writes_nothing_on_a_former_primary() {
    if !has_mysql() {
        return;
    }
    let [primary, replica, both] = with_replica();
    let as_admin = |url: &str| Store::new().at_url(&url.replace("dlock:pass%20word", "admin:admin"));
    let both = as_admin(both.url());
    primary.mysql_sql("DELETE FROM $T");
    let holder = both.holding("k", &["--ttl", "5m", "--once-per", "1h"], "echo ready; cat");
    primary.mysql_sql("SET GLOBAL read_only = ON");
    await_copy(&primary, &replica);
    detach(&replica);
    replica.mysql_sql("SET GLOBAL read_only = OFF");
    let state = || primary.mysql_sql(&format!("{RECORD}; SHOW TABLES"));
    let before = state();
    holder.finish().is(0, "", "");
    both.run(&["run", "-n", "--once-per", "1h", "k", "--", "true"]).says(75, &["has succeeded"]);
    let new_tables = as_admin(&format!("{}?prefix=new", primary.url()));
    for verb in [&["setup"][..], &["run", "k", "--", "true"]] {
        new_tables.run(&[&["--store-timeout", "2s"], verb].concat()).says(69, &["read-only"]);
    }
    assert_eq!(state(), before);
}

#[test(all(mysql), calm)]
fn doctor_finds_filters_that_leave_out_the_locks_and_passes_over_a_silent_replica() {
    if !has_mysql() {
        return;
    }
    let primary = Store::on_own_mysql(Server::start(&[&LOG[..], &["binlog-do-db=shop"]].concat()));
    let replica = Server::start(&["server-id=2", "read-only=ON", "replicate-wild-ignore-table=%.dlock%"]);
    let host = &primary.mysql().host;
    let url = primary.url().replace(host, &format!("{host}:6390,{}", replica.host));
    let both = Store::new().at_url(&url.replace("dlock:pass%20word", "admin:admin"));
    both.run(&["setup"]).store_id();
    let report = both.run(&["doctor"]).stdout;
    assert!(report.contains(&format!("binlog_do_db on {host}")), "{report}");
    // MySQL shows the filters of a replica only together with a source.
    assert!(!is_mariadb() || report.contains(&format!("replicate_wild_ignore_table on {}", replica.host)), "{report}");
    replica.freeze();
    assert_eq!(findings(&both), ["no-replica"]);
}
