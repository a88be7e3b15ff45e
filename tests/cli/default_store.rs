//! The verbs and options that refuse the default directory, because they are meant for the store of many hosts.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::{env, fs};

use nix::unistd::geteuid;

use crate::stores::file::users::{ALICE, copy_dlock};
use crate::support::{Done, Store, command, finish};

/// A user who names no store. It is never root, whose default directory is that of the machine.
struct User(Store);

impl User {
    fn new() -> Self {
        let store = Store::new();
        copy_dlock(&store.path("dlock"));
        fs::set_permissions(store.dir.path(), Permissions::from_mode(0o777)).expect("it is ours");
        Self(store)
    }

    fn run(&self, script: &str) -> Done {
        let home = self.0.dir.path();
        let mut shell = command("setpriv");
        if geteuid().is_root() {
            shell.args([format!("--reuid={ALICE}"), format!("--regid={ALICE}"), "--clear-groups".into()]);
        }
        shell.args(["sh", "-c", script]).current_dir(home).env("HOME", home).env_remove("XDG_STATE_HOME");
        finish(shell.env("PATH", format!("{}:{}", home.display(), env::var("PATH").expect("it is set"))))
    }

    /// Returns the option that names the default directory.
    fn option(&self) -> String {
        format!("-S file:{}", self.0.path(".local/state/dlock").display())
    }

    #[track_caller]
    fn is_refused(&self, script: &str, problem: &str) {
        self.run(script).says(78, &["no store is named", problem, &format!("'{}'", self.option())]);
    }
}

#[test]
fn pause_and_overdue_fail_if_they_find_no_key_and_no_store_is_named() {
    let user = User::new();
    user.is_refused("dlock pause '*' --for 1h --wait 1m", "no key '*'");
    user.is_refused("dlock overdue", "no job '*'");
    user.is_refused("dlock run deploy --also db -- dlock pause '*' --for 1h", "no key '*'");
    user.is_refused("dlock run --schedule @yearly check -- dlock overdue", "no job '*'");
    user.is_refused("dlock pause 'shop-*' import --for 1h", "no key 'shop-*' or 'import'");
    user.run("dlock run -n import -- true").is(0, "", "");
    // A pause is no use of a key.
    user.run(&format!("dlock {} pause new --for 1h", user.option())).is(0, "", "");
    user.is_refused("dlock pause new --for 1h", "no key 'new'");

    user.run("dlock run --schedule @yearly job -- true && dlock overdue job").is(0, "", "");
    user.run("dlock run deploy -- dlock pause import unused --for 1h").is(0, "", "");
    user.run("dlock run -n unused -- true").says(75, &["is paused"]);
}

#[test]
fn the_keys_of_earlier_deploys_are_no_reason_for_a_pause() {
    let user = User::new();
    for application in ["shop", "blog", "shop"] {
        user.is_refused(
            &format!("dlock run --ignore-pause deploy-{application} -- dlock pause '*' --for 1h"),
            "no key '*'",
        );
    }
    user.run("dlock run k -- true && dlock run --ignore-pause k -- true && dlock pause '*' --for 1h").is(0, "", "");
}

#[test]
fn a_ci_job_with_a_build_number_or_an_owner_has_to_name_its_store() {
    let user = User::new();
    for (line, option) in [
        ("dlock run --sequence 7 -E 0 k -- true", "--sequence"),
        ("dlock run outer -- dlock run --sequence 7 k -- true", "--sequence"),
        ("dlock acquire --owner pr k", "--owner"),
        ("dlock release --owner pr k", "--owner"),
        ("DLOCK_OWNER=pr dlock run k -- true", "DLOCK_OWNER"),
        ("DLOCK_OWNER=pr dlock check k", "DLOCK_OWNER"),
    ] {
        user.is_refused(&format!("export CI=true; {line}"), option);
    }
    user.run("dlock run --sequence 7 k -- true && CI=true dlock run k -- true").is(0, "", "");
    user.run(&format!("CI=true dlock {} run --sequence 8 k -- dlock run --sequence 8 other -- true", user.option()))
        .is(0, "", "");
    // The resource of a guard is always on this machine.
    user.run("CI=true DLOCK_OWNER=pr dlock guard --fence 7 db -- true").is(0, "", "");
}
