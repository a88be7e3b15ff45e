//! The NFS server of Linux with several clients, in a guest. `guest/scenarios.sh` has the steps.

use crate::stores::file::users::is_root;
use crate::support::{DLOCK, Running, command, has};

const V3: &str = "vers=3,nolock,tcp";
const V4: &str = "vers=4.2";

/// The time stamps of the server, as the size of its inodes. With whole seconds, nearly each cached listing is stale.
#[derive(Clone, Copy)]
enum Stamps {
    WholeSeconds = 128,
    Fine = 256,
}

fn run_in_guest(stamps: Stamps, lines: &str) {
    if !is_root() || !["linux.uml", "rpc.nfsd", "modprobe", "ip", "mkfs.ext4", "pkill"].into_iter().all(has) {
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let mut boot = command(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stores/nfs/guest/boot"));
    let mut guest =
        Running::start(boot.arg(folder.path()).args([&(stamps as u16).to_string(), lines]).env("DLOCK", DLOCK.path()));
    let mut console = Vec::new();
    while let Some(line) = guest.read_line() {
        if line.trim_end() == "progress" {
            harness::finish_round();
        } else {
            console.push(line);
        }
    }
    let done = guest.finish();
    assert!(done.status.success(), "{}\n{}", console.join("\n"), done.stderr);
}

#[test(ci(nfs), alone)]
fn clients_exclude_each_other_despite_stale_caches_lost_replies_and_a_cut() {
    // The proxy also counts a repeated rename. So a single client loses the replies to grants and to releases in turn.
    let lines = format!(
        "start_lossy_proxy 4; mount_clients 2 {V3},port=2050; add_client 3 {V4}; add_client 4 {V4}
        increment 3 1; see_each_change 1 2; see_each_change 3 4
        increment 4 1 2 3 4 server; grep -q lost lost
        lose_the_server 3 4; lose_the_server 1 2"
    );
    run_in_guest(Stamps::WholeSeconds, &lines);
}

fn count_to_400(options: &str) {
    run_in_guest(Stamps::Fine, &format!("mount_clients 8 {options}; increment 50 {{1..8}}"));
}

fn count_to_400_with_lost_replies(options: &str) {
    let lines = format!("start_lossy_proxy 20; mount_clients 8 {options},port=2050; increment 50 {{1..8}}");
    run_in_guest(Stamps::Fine, &format!("{lines}; (($(grep -c lost lost) >= 40))"));
}

#[test(all(nfs), alone)]
fn eight_clients_lose_no_increment_on_version_3() {
    count_to_400(V3);
}

#[test(all(nfs), alone)]
fn eight_clients_lose_no_increment_on_version_4() {
    count_to_400(V4);
}

#[test(all(nfs), alone)]
fn lost_replies_lose_no_increment_on_version_3() {
    count_to_400_with_lost_replies(V3);
}

#[test(all(nfs), alone)]
fn lost_replies_lose_no_increment_on_version_4() {
    count_to_400_with_lost_replies(V4);
}

#[test(all(nfs), alone)]
fn no_commands_overlap_under_faults_on_version_3() {
    run_in_guest(Stamps::Fine, &format!("mount_clients 4 {V3}; suffer_faults"));
}

#[test(all(nfs), alone)]
fn no_commands_overlap_under_faults_on_version_4() {
    run_in_guest(Stamps::Fine, &format!("mount_clients 4 {V4}; suffer_faults"));
}

#[test(all(nfs), alone)]
fn the_delegation_of_a_host_that_is_cut_off_delays_no_holder() {
    for options in [V3, V4] {
        run_in_guest(Stamps::Fine, &format!("mount_clients 1 {options}; add_client 2 {V4}; keep_a_delegation"));
    }
}

#[test(all(nfs), alone)]
fn jobs_with_open_files_on_a_silent_server_stop_in_time() {
    for options in [V3, V4] {
        run_in_guest(Stamps::Fine, &format!("mount_clients 2 {options}; hang_on_own_files"));
    }
}

#[test(all(nfs), alone)]
fn wrong_mounts_exports_and_urls_are_explained() {
    for options in [V3, V4].into_iter().filter(|_| has("bindfs")) {
        run_in_guest(Stamps::Fine, &format!("refuse_mistakes {options}"));
    }
}

#[test(all(nfs), alone)]
fn clients_follow_moves_and_new_exports_and_share_a_sticky_directory() {
    for options in [V3, V4] {
        run_in_guest(Stamps::Fine, &format!("mount_clients 4 {options}; follow_the_administrator; race_as_users"));
    }
}

#[test(all(nfs), alone)]
fn a_server_may_map_all_users_to_one() {
    for options in [V3, V4] {
        run_in_guest(Stamps::Fine, &format!("map_all_users {options}"));
    }
}

#[test(all(nfs), alone)]
fn doctor_warns_of_directory_delegations() {
    run_in_guest(Stamps::Fine, &format!("add_client 1 {V4}; add_client 2 {V3}; turn_on_directory_delegations"));
}

#[test(all(nfs), alone)]
fn runs_race_with_the_deletion_of_their_keys_while_replies_are_lost() {
    let Some(old) = crate::released::released() else { return };
    let mounts = [
        format!("start_lossy_proxy 20; mount_clients 3 {V3},port=2050"),
        format!("start_lossy_proxy 20; mount_clients 3 {V4},port=2050"),
    ];
    for mount in mounts {
        run_in_guest(Stamps::Fine, &format!("{mount}; race_with_prune '{old}'; grep -q lost lost"));
    }
}
