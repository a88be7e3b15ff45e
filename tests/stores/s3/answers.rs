//! Answers and policies that AWS and proxies have, and the test servers do not.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use super::Fronted;
use crate::stores::common::doctor::read;
use crate::support::s3::KMS_KEY;
use crate::support::s3::front::{Request, answer, error};
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, finish};

/// Returns an answer whose `Date` is so many seconds later.
fn dated(answer: &[u8], seconds: i64) -> Vec<u8> {
    let date = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds);
    let date = format!("\r\nDate: {}\r\nOld-Date:", date.strftime("%a, %d %b %Y %H:%M:%S GMT"));
    String::from_utf8_lossy(answer).replacen("\r\nDate:", &date, 1).into_bytes()
}

fn is_write_of_record(request: &Request) -> bool {
    request.head.starts_with("PUT") && request.target().contains("/keys/")
}

#[test(ci(s3))]
fn the_date_of_an_error_shortens_no_lease_and_lowers_no_fence() {
    for may_list in [true, false] {
        let Some(it) = Fronted::new(move |request, host| {
            let is_refused = !may_list && request.target().contains("list-type");
            let answer = if is_refused { error(403, "AccessDenied") } else { request.forward(host) };
            if answer.starts_with(b"HTTP/1.1 200") { answer } else { dated(&answer, -100) }
        }) else {
            return;
        };
        // The first key finds a new store, and the second one the result of the check.
        for key in ["first", "second"] {
            let before = SystemTime::now() - Duration::from_secs(1);
            assert!(it.store.run(&["acquire", key, "--ttl", "1h"]).status.success());
            let holder = &it.store.status(key)["holders"][0];
            let until = humantime::parse_rfc3339(holder["until"].as_str().expect("a time")).expect("RFC 3339");
            let fence = SystemTime::UNIX_EPOCH + Duration::from_micros(holder["fence"].as_u64().expect("a number"));
            assert!(until >= before + Duration::from_secs(3600) && fence >= before, "{holder}");
        }
    }
}

#[test(ci(s3))]
fn a_write_counts_only_with_an_etag_or_if_the_object_shows_it() {
    for false_success in [error(200, "InternalError"), answer(200, "")] {
        let is_first = AtomicBool::new(true);
        let Some(it) = Fronted::new(move |request, host| {
            let is_hit = is_write_of_record(request) && is_first.swap(false, Ordering::Relaxed);
            if is_hit { false_success.clone() } else { request.forward(host) }
        }) else {
            return;
        };
        let holder = it.store.hold("k");
        it.store.run(&["run", "-n", "k", "--", "true"]).says(75, &["is held"]);
        holder.finish().is(0, "", "");
    }
}

#[test(all(s3))]
fn a_bucket_may_demand_conditions_a_checksum_and_encryption() {
    let Some(it) = Fronted::new(|request, host| {
        let has = |name| request.header(name).is_some();
        let obeys =
            (has("if-match") || has("if-none-match")) && has("content-md5") && has("x-amz-server-side-encryption");
        if request.head.starts_with("PUT") && !obeys { error(403, "AccessDenied") } else { request.forward(host) }
    }) else {
        return;
    };
    let with = |parameters: &str, args: &[&str]| {
        finish(it.store.dlock(args).env("DLOCK_STORE", format!("{}&{parameters}", it.store.url())))
    };
    let run = ["run", "k", "--", "true"];
    it.store.run(&run).says(77, &["s3:PutObject", "?sse="]);
    for (parameters, header) in [("sse=AES256", "AES256"), (&format!("kms_key={KMS_KEY}"), KMS_KEY)] {
        with(parameters, &run).is(0, "", "");
        assert_eq!(with(parameters, &["doctor"]).status.code(), Some(0));
        assert!(it.store.s3().ask(&["-i"], "keys/k.json").contains(header));
    }
    for (key, resource) in [
        ("12ab", "arn:aws:kms:us-east-1:*:key/12ab"),
        ("arn:aws:kms:eu-west-1:1:key/12ab", "arn:aws:kms:eu-west-1:1:key/12ab"),
        ("alias/state", "arn:aws:kms:us-east-1:*:key/*"),
    ] {
        let policy = with(&format!("sse=aws:kms&kms_key={key}"), &["setup", "--print"]).stdout;
        let statement = &serde_json::from_str::<serde_json::Value>(&policy).expect("JSON")["Statement"][2];
        assert_eq!(
            (&statement["Resource"], statement["Condition"].is_object()),
            (&resource.into(), key == "alias/state")
        );
    }
    with("sse=yes", &run).says(78, &["'sse' is AES256 or aws:kms"]);
    with("sse=AES256&kms_key=k", &run).says(78, &["needs 'sse=aws:kms'"]);
    with("kms_key=a%0Ab", &run).says(78, &["'kms_key' is the id"]);
}

#[test(all(s3))]
fn the_doctor_finds_a_proxy_that_writes_the_date_of_a_wrong_clock() {
    for (seconds, words) in [(40, Some("ahead of")), (-40, Some("behind")), (0, None)] {
        let Some(it) = Fronted::new(move |request, host| dated(&request.forward(host), seconds)) else { return };
        let report = read(&it.store.run(&["doctor", "--json"]));
        let mut findings = report["findings"].as_array().expect("a list").iter();
        let what =
            findings.find(|finding| finding["id"] == "clocks-apart").and_then(|finding| finding["what"].as_str());
        assert_eq!(what.map(|what| what.contains(words.unwrap_or_default())), words.map(|_| true), "{report:#}");
        assert!(report["facts"]["time"].to_string().contains("proxy"));
    }
}

#[test(all(s3))]
fn a_nested_run_keeps_the_server_unless_a_flag_names_the_store_anew() {
    let Some(it) = Fronted::new(Request::forward) else { return };
    let url = it.store.url().split('&').next().expect("a URL");
    fs::write(it.store.path("url"), url).expect("a file");
    let nested = |option: &str| {
        let script = format!("AWS_ENDPOINT_URL=$1 AWS_REGION=eu-west-1 \"$0\" run {option} -n k -- echo in");
        let mut outer = it.store.dlock(&["run", "k", "--", "sh", "-c", &script, DLOCK.path(), &it.server.endpoint()]);
        outer.env_remove("DLOCK_STORE").env("DLOCK_STORE_FILE", it.store.path("url"));
        finish(outer.env("AWS_ENDPOINT_URL", it.front.endpoint()))
    };
    nested("").is(0, "in\n", "");
    // A run on another store in between passes the place on. A variable that is not valid does not count either.
    let elsewhere = format!("-S file:{} j -- env -u DLOCK_STORE", it.store.path("elsewhere").display());
    nested(&format!("{elsewhere} DLOCK_STORE_FILE=$DLOCK_STORE_FILE AWS_ENDPOINT_URL=none \"$0\" run"))
        .is(0, "in\n", "");
    // Under its other name, the server is another store, in which the outer run is a stranger.
    nested(&format!("-S '{url}'")).says(75, &["is held"]);
}

#[test(ci(s3))]
fn a_list_is_read_to_its_last_page_and_fails_if_a_page_is_cut_off() {
    let first_page = "<ListBucketResult><NextContinuationToken>a&amp;b</NextContinuationToken></ListBucketResult>";
    let is_cut_off = Arc::new(AtomicBool::new(false));
    let cuts = Arc::clone(&is_cut_off);
    let Some(it) = Fronted::new(move |request, host| {
        let Some((_, prefix)) = request.target().split_once("prefix=").filter(|(_, prefix)| prefix.contains("keys"))
        else {
            return request.forward(host);
        };
        if !request.target().contains("continuation-token=a%26b&") {
            return answer(200, first_page);
        }
        let end = if cuts.load(Ordering::Relaxed) { "" } else { "</ListBucketResult>" };
        let name = format!("{}k.json", prefix.replace("%2F", "/"));
        answer(200, &format!("<ListBucketResult><Contents><Key>{name}</Key></Contents>{end}"))
    }) else {
        return;
    };
    it.store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let listed = it.store.run(&["status", "--all", "--json"]).stdout;
    assert_eq!(assert_schema("status", &listed)["keys"][0]["key"], "k");
    is_cut_off.store(true, Ordering::Relaxed);
    let cut_off = it.store.run(&["status", "--all", "--store-timeout", "100ms"]);
    assert_eq!((cut_off.status.code(), cut_off.stdout.as_str()), (Some(69), ""), "{cut_off:?}");
}
