//! The words that scripts and alerts match still exist: the codes of messages, the ids of findings, and the exit codes.

use dlock::exit::Code;

use crate::project::manual::stable_ids;

/// The codes of `--log-format json` in versions 0.3.0 and 0.4.0. They have all those of earlier versions.
const MESSAGE_CODES: &str = "\
    usage unreachable bug system-error cannot-create busy lost refused config max-run cannot-execute not-found \
    waiting done acquired released not-released revoked killed guardian-killed not-stopped renewal-failed retry \
    ttl-raised reentry-refused fence-changed stale-fence clock-off report-not-written nothing-to-show question \
    holder was-free other-lease unlocked paused resumed not-paused script-goes-on still-held ready keys-held \
    unknown-finding not-acceptable unknown-variable ambiguous-duration note-cut odd-directory odd-key \
    unreadable-config readable-secret useless-setting passfile-ignored not-encrypted \
    certificate-not-checked damaged-record unreadable-record foreign-entry not-notified node-closed \
    superseded removed other-schedule forgotten";

/// The ids of the findings of `dlock doctor` in versions 0.3.0 and 0.4.0. They have all those of earlier versions.
const FINDING_IDS: &str = "\
    unreachable held-up refused not-set-up unfit untrusted system-error unread-config hidden-store state-home \
    clock-off clock-differs slow-answers unreadable-records old-version untested-version not-encrypted almost-full \
    in-memory silent-node replica no-replica unconfirmed-replicas read-only no-directory cannot-make-directory \
    cannot-write-directory private-directory shared-by-group foreign-owner unusable-key-files no-password not-told \
    loading cluster-node evicts-keys evicts-free-keys unbound-scripts not-persistent no-sync sync-every-second \
    cannot-write-disk late-failover unseen-replica replica-clock replica-refuses silent-sentinel unknown-master \
    sentinel-not-told sentinels-disagree one-sentinel-in-url few-sentinels quorum-of-one quorum-too-large \
    few-masters unserved-slots cluster-down full-coverage clocks-apart same-server not-in-ring other-ring \
    late-commit unsafe-writes few-connections no-table no-schema table-rights cannot-make-table pooler \
    several-primaries statement-log slow-compare one-copy lost-copies late-sync unknown-sync no-bucket no-users \
    several-clusters database-full alarm faulty-version few-members one-host-in-url never-compacted table-engine";

/// The codes and the ids that version 0.5.0 has added.
const MESSAGE_CODES_0_5_0: &str = "just-failed window-closed history-cut advice";
const FINDING_IDS_0_5_0: &str = "grace-period mixed-directory";

/// The codes and the ids that version 0.6.0 has added.
const MESSAGE_CODES_0_6_0: &str = "\
    kill-after shared-file-system odd-url odd-command odd-zone unknown-job loaded odd-line job-started job-output \
    job-succeeded job-failed job-removed alarm-sent alarm-failed record-lost store-back stopping";
const FINDING_IDS_0_6_0: &str = "old-keys shared-file-system foreign-keys directory-delegations";

/// The codes that version 0.7.0 has added.
const MESSAGE_CODES_0_7_0: &str = "job-runs-on left-out head-start dismissed starts-again other-command not-reported";

/// Checks that each of the `released` words is among the `known` ones.
#[track_caller]
fn assert_all_known(released: &str, known: &[&str]) {
    let missing: Vec<&str> = released.split(' ').filter(|word| !known.contains(word)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn all_released_message_codes_still_exist() {
    let defined = stable_ids(include_str!("../../src/codes/message_code.rs"));
    for released in [MESSAGE_CODES, MESSAGE_CODES_0_5_0, MESSAGE_CODES_0_6_0, MESSAGE_CODES_0_7_0] {
        assert_all_known(released, &defined);
    }
}

#[test]
fn all_released_ids_of_findings_still_exist() {
    let defined = stable_ids(include_str!("../../src/codes/finding_id.rs"));
    for released in [FINDING_IDS, FINDING_IDS_0_5_0, FINDING_IDS_0_6_0] {
        assert_all_known(released, &defined);
    }
}

/// Other tests cause the remaining exit codes with command lines.
#[test]
fn the_exit_codes_of_rare_errors_keep_their_numbers() {
    assert_eq!([Code::Bug, Code::Os, Code::Refused].map(Code::number), [70, 71, 77]);
}
