//! The bytes of a record, compared with those of version 0.7.0.
//!
//! Versions share a store, and both the script of Redis and the partial parsers search the text. So the order of the fields
//! counts, too. The files in `tests/model/samples` have one record in each line:
//!
//! - `binary.jsonl` comes from the binary of 0.7.0. It has facts that the dumps in `tests/released/data` lack.
//! - `model.jsonl` comes from [`job`] and [`pipeline`], compiled with the model of 0.7.0.

use std::time::Duration;

use serde_json::Value;

use super::{
    AcquireRequest, CommandExit, EarlierSchedule, EventBatch, Fence, FirstTime, Forgotten, HostReport, JobNote,
    KeeperProcesses, Key, LeaseId, Limits, MarkName, MissedTimes, Mode, Neighbours, Occurrence, OwnerInfo, Pause,
    Periods, Record, RefusedRun, Schedule, Starts, Terms, Timestamp, WaitMode,
};

const DUMP: &str = include_str!("../../tests/released/data/0.7.0/file.json");
const OF_BINARY: &str = include_str!("../../tests/model/samples/binary.jsonl");
const OF_MODEL: &str = include_str!("../../tests/model/samples/model.jsonl");

fn key(name: &str) -> Key {
    Key::parse(name).expect("a key")
}

fn lease(number: u8) -> LeaseId {
    LeaseId::new([number; 16])
}

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros(1_800_000_000_000_000).after(Duration::from_secs(seconds))
}

fn occurrence() -> Occurrence {
    Occurrence { time: at(0), next: at(3600) }
}

fn user() -> OwnerInfo {
    OwnerInfo {
        host: "web3".into(),
        pid: 4121,
        user: "root".into(),
        sudo_user: Some("alice".into()),
        program: Some("rsync".into()),
        note: Some("déjà \"vu\"".into()),
        process: Some("boot/4121/7".into()),
        ..OwnerInfo::default()
    }
}

fn user_with(terms: Terms) -> OwnerInfo {
    OwnerInfo { terms, ..user() }
}

fn scheduled_run() -> OwnerInfo {
    OwnerInfo { is_scheduled: true, ..user() }
}

fn user_with_all_facts() -> OwnerInfo {
    let terms = Terms {
        sequence: Some(u64::MAX),
        tentative: true,
        owner: Some("pr é".into()),
        ttl_ms: Some(30_000),
        first: true,
        ignore_pause: true,
        replace: true,
        spares_since: Some(at(1)),
        ..Terms::default()
    };
    let report = HostReport {
        group: key("web"),
        minimum: 2,
        version: "0.7.0".into(),
        since: at(2),
        checksum: 513,
        is_broken: true,
        is_ending: false,
        own_jobs: Vec::new(),
        unknown: serde_json::Map::new(),
    };
    let processes =
        KeeperProcesses { keeper: "boot/9/1".into(), guarded: "boot/8/1".into(), unknown: serde_json::Map::new() };
    OwnerInfo {
        terms,
        is_scheduled: true,
        is_resource: true,
        busy_key: Some(key("busy")),
        job_of: Some(key("job")),
        build_of: Some((key("main"), 7)),
        next_key: Some(key("next")),
        has_keeper: true,
        keeper_processes: Some(Box::new(processes)),
        is_unfinished_pause: true,
        is_exemption: true,
        paths: Some(65_535),
        host_report: Some(Box::new(report)),
        ..user()
    }
}

fn scheduled_success() -> CommandExit {
    let scheduled = Some(occurrence().into());
    CommandExit { exit: Some(0), once_per: true, pauses_seen: true, scheduled, ..CommandExit::default() }
}

fn exit_with_all_facts() -> CommandExit {
    CommandExit {
        exit: Some(76),
        signal: Some(15),
        stopped: true,
        also: true,
        is_not_started: true,
        has_run_on: true,
        ..scheduled_success()
    }
}

fn request(number: u8, info: OwnerInfo) -> AcquireRequest {
    AcquireRequest {
        lease: lease(number),
        level: lease(number),
        mode: Mode::Exclusive,
        ttl: Some(Duration::from_secs(300)),
        wait_mode: WaitMode::SignOfLife(Duration::from_secs(240)),
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 4,
        attended: true,
        info,
    }
}

fn schedule() -> Schedule {
    let earlier = EarlierSchedule {
        expression: "@daily".into(),
        zone: "UTC".into(),
        utc_offset: 0,
        first: at(0),
        last: occurrence(),
        until: at(1),
    };
    Schedule {
        expression: "0 * * * *".into(),
        zone: "America/Lima".into(),
        utc_offset: -18_000,
        due: at(0),
        from: Some(FirstTime { time: at(0), at: at(1) }),
        at: at(1),
        host: "web3".into(),
        by_hand_at: Some(at(1)),
        earlier: Some(Box::new(earlier)),
        limits: Limits { attempts: Some(3), start_within_ms: Some(60_000) },
        crontab: None,
        unknown: serde_json::Map::new(),
    }
}

fn starts(fence: Fence) -> Starts {
    Starts {
        time: at(0),
        between: Some(Neighbours { previous: Timestamp::default(), occurrence: occurrence() }),
        count: 2,
        fence,
        max_run_ms: Some(1000),
        programs: Some(7),
        passed_over: 1,
        missed: 5,
        missed_times: Some(MissedTimes { until: at(0), periods: Periods::new(at(0), "") }),
        was_overdue: true,
        unknown: serde_json::Map::new(),
    }
}

/// Returns the record of a job that has succeeded, failed, lost a lease, and been dismissed and paused.
fn job() -> Record {
    let mut record = Record::new(key("job"));
    record.forget(&at(0), Forgotten { fence: Fence(1), at: at(0) });
    record.set_schedule(&schedule());
    record.acquire(&at(2), &request(1, scheduled_run()));
    record.note_job(&at(2), &JobNote::Start { level: lease(1), starts: starts(record.fence) });
    record.note_refusal(&at(3), &RefusedRun::new("held", &user_with_all_facts(), Some(&scheduled_run())));
    record.release(&at(4), lease(1), Some(scheduled_success()));
    record.acquire(&at(5), &request(2, scheduled_run()));
    record.release(&at(6), lease(2), Some(CommandExit { signal: Some(9), ..CommandExit::default() }));
    record.acquire(&at(7), &AcquireRequest { mode: Mode::Shared, ..request(3, user()) });
    record.release(&at(8), lease(3), Some(scheduled_success()));
    record.acquire(&at(9), &request(4, scheduled_run()));
    record.note_job(&at(400), &JobNote::Mark(MarkName::AlarmFor.at(at(0).micros())));
    let dismissed = record.further_dismissal(at(0), at(401), &user());
    record.note_job(&at(401), &JobNote::Dismiss(dismissed));
    let left = Duration::from_hours(1);
    let pause = Pause { lease: lease(5), since: at(402), pattern: "j*".into(), left, info: user_with_all_facts() };
    record.pause(&at(402), &pause, None);
    record
}

/// Returns the record of a key with builds, a step inside a lease, an unlock, and waiters.
fn pipeline() -> Record {
    let mut record = Record::new(key("pipeline"));
    let slots = Mode::Slots(2.try_into().expect("not 0"));
    let build = |number| Terms { sequence: Some(number), owner: Some("a".into()), ..Terms::default() };
    let owner = request(1, user_with(Terms { ttl_ms: Some(300_000), ..build(1) }));
    record.acquire(&at(0), &AcquireRequest { mode: slots, attended: false, ..owner });
    record.acquire(&at(1), &AcquireRequest { lease: lease(1), mode: slots, ..request(2, user_with(build(2))) });
    record.pass(lease(1), Fence(12));
    let outer = AcquireRequest { mode: slots, min_hold: Duration::from_secs(60), ..request(3, user()) };
    record.acquire(&at(2), &outer);
    record.acquire(&at(3), &AcquireRequest { level: lease(4), ..outer });
    record.release(&at(4), lease(3), Some(exit_with_all_facts()));
    record.unlock(&at(5), &[lease(3)], false, &user_with_all_facts());
    record.acquire(&at(6), &request(5, user()));
    record.acquire(&at(7), &request(6, user()));
    record.remove_waiter(&at(8), lease(6), &user());
    record.acquire(&at(9), &request(7, user_with_all_facts()));

    // The stores set these fields.
    record.queue[1].reads_offer = true;
    record.queue[1].offered_at = Some(at(10));
    record.has_overflow = true;
    record.overflow_start = 17;
    record.silent_at = Some(at(11));
    record.told_at = Some(at(12));
    record.event_batch = Some(EventBatch { grants: 1, size: 2 });
    record
}

fn text_of(record: &Record) -> String {
    String::from_utf8(record.encode()).expect("JSON")
}

/// Parses all parts of a record, so that none is written from the text that was read.
fn parse_fully(text: &str) -> Record {
    let mut record: Record = serde_json::from_str(text).expect("a record");
    record.events = record.events.iter().cloned().collect::<std::collections::VecDeque<_>>().into();
    record.tally = record.tally.as_deref().map(|tally| tally.clone().into());
    for waiter in &mut record.queue {
        waiter.info = OwnerInfo::clone(&waiter.info).into();
    }
    record
}

#[test]
fn a_record_of_0_7_0_is_written_as_it_was_read() {
    let dump: Value = serde_json::from_str(DUMP).expect("JSON");
    let files = dump["kept"].as_array().expect("a list of files");
    let dumped: Vec<&str> = files.iter().filter_map(|file| file["record"].as_str()).collect();
    assert!(dumped.len() > 30, "{}", dumped.len());
    for text in OF_BINARY.lines().chain(OF_MODEL.lines()).chain(dumped) {
        let record = parse_fully(text);
        assert_eq!(text_of(&record), text);
        assert!(!format!("{record:?}").contains("unknown: {\""), "a fact is no field: {record:?}");
    }
}

#[test]
fn the_same_operations_give_the_bytes_of_0_7_0() {
    let mut pipeline = pipeline();
    // Version 0.7.0 notes neither of these.
    pipeline.owners.clear();
    pipeline.holders.iter_mut().flat_map(|holder| &mut holder.levels).for_each(|level| level.run = None);
    assert_eq!([text_of(&job()), text_of(&pipeline)], *OF_MODEL.lines().collect::<Vec<_>>());
}

#[test]
fn the_terms_of_a_nested_run_are_sorted_among_the_others() {
    let terms = Terms { sequence: Some(1), first: true, nested: true, inside: vec![lease(1)], ..Terms::default() };
    let text = serde_json::to_string(&user_with(terms)).expect("JSON");
    let end = r#","terms":{"first":true,"inside":["01010101010101010101010101010101"],"nested":true,"sequence":"1"}}"#;
    assert!(text.ends_with(end), "{text}");
}

#[test]
fn a_change_of_one_fact_keeps_what_a_newer_version_has_added_to_others() {
    let stored = concat!(
        r#"{"host":"h","pid":1,"user":"u","host_report":{"checksum":1,"group":"g","is_broken":false,"is_ending":false,"#,
        r#""load":3,"minimum":1,"since":1,"version":"v"},"keeper_processes":{"guarded":"g","job":2,"keeper":"k"},"#,
        r#""terms":{"first":true,"rank":5,"replace":true},"unfinished":true,"newer":[1]}"#
    );
    let info: OwnerInfo = serde_json::from_str(stored).expect("JSON");
    let changed = OwnerInfo { is_unfinished_pause: false, ..info };
    assert_eq!(serde_json::to_string(&changed).expect("JSON"), stored.replace(r#""unfinished":true,"#, ""));

    let stored = r#"{"exit":127,"not_started":true,"scheduled":{"next":2,"offset":5,"time":1},"newer":[1]}"#;
    let exit: CommandExit = serde_json::from_str(stored).expect("JSON");
    assert_eq!(serde_json::to_string(&exit).expect("JSON"), stored);
}

#[test]
fn the_terms_of_a_newer_version_count_as_terms() {
    let info: OwnerInfo = serde_json::from_str(r#"{"host":"h","pid":1,"user":"u","terms":{"rank":5}}"#).expect("JSON");
    assert!(!info.terms.is_empty());
}

#[test]
fn a_flag_is_set_whatever_its_value_is() {
    let stored = r#"{"host":"h","pid":1,"user":"u","scheduled":{"until":7}}"#;
    assert!(serde_json::from_str::<OwnerInfo>(stored).expect("JSON").is_scheduled);
}

#[test]
fn a_damaged_fact_counts_as_missing_and_hides_no_other() {
    let plain = OwnerInfo { host: "h".into(), pid: 1, user: "u".into(), is_resource: true, ..OwnerInfo::default() };
    for name in ["build_of", "busy_key", "host_report", "job_of", "keeper_processes", "next_key", "paths", "terms"] {
        for damaged in [r#""""#, "-1", "null", r#"{"first":7}"#] {
            let stored = format!(r#"{{"host":"h","pid":1,"user":"u","{name}":{damaged},"resource":true}}"#);
            assert_eq!(serde_json::from_str::<OwnerInfo>(&stored).expect("JSON"), plain, "{stored}");
        }
    }
    let exit: CommandExit = serde_json::from_str(r#"{"exit":0,"scheduled":{"time":"noon"}}"#).expect("JSON");
    assert_eq!(exit, CommandExit { exit: Some(0), ..CommandExit::default() });
}
