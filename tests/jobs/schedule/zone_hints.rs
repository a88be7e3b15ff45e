//! The zone that dlock proposes for an unknown one has the offset that the user means.

use crate::support::{Done, Store};

fn dry_run(store: &Store, zone: &str) -> Done {
    store.run(&["run", "--dry-run", "--schedule", "0 3 * * *", &format!("--time-zone={zone}"), "k", "--", "true"])
}

#[test]
fn the_zone_that_is_proposed_for_an_offset_has_that_offset() {
    let store = Store::new();
    for (typed, offset) in [
        ("GMT+2", "+02:00"),
        ("UTC+2", "+02:00"),
        ("gmt-5", "-05:00"),
        ("+02:00", "+02:00"),
        ("-0800", "-08:00"),
        ("UTC + 14", "+14:00"),
        ("UTC\u{2212}12", "-12:00"),
        ("UTC+00:00", "+00:00"),
    ] {
        let refused = dry_run(&store, typed);
        refused.says(64, &["unknown time zone"]);
        let proposal = refused.stderr.split("did you mean '").nth(1).and_then(|rest| rest.split('\'').next());
        let accepted = dry_run(&store, proposal.unwrap_or_else(|| panic!("{refused:#?}")));
        assert!(accepted.stdout.contains(&format!("T03:00:00{offset}")), "{refused:#?} {accepted:#?}");
    }
}

#[test]
fn no_zone_is_proposed_that_only_looks_alike() {
    let store = Store::new();
    for typed in
        ["GMT+5:30", "UTC+15", "GMT-13", "GMT2", "CET+1", "Etc/GMT+02", "Etc/UTC+2", "Etc/GMT+13", "IST", "PST"]
    {
        dry_run(&store, typed).says(64, &["unknown time zone", "; use a name such as"]);
    }
}
