//! dlock logs in where the tool of a server's maker does, and as the same user, or refuses. See `makers/compare.py`.

use crate::support::schema::has_module;
use crate::support::{DLOCK, command, finish, has, postgres, skipped};

/// The number of configs of each test. Each tool has four tests.
const CONFIGS: u64 = 125;

/// Compares dlock with a tool on the configs of one part.
fn compare(tool: &str, part: u64) {
    if !finish(command("unshare").args(["-rmn", "true"])).status.success() {
        skipped("this user may create no namespaces");
        return;
    }
    let first = (harness::seed() % (1 << 32) + part * CONFIGS).to_string();
    let mut python = command("unshare");
    python.args([
        "-rmn",
        "python3",
        "-B",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stores/common/makers/compare.py"),
    ]);
    python.envs(std::env::var_os("PYTHONPATH").map(|path| ("PYTHONPATH", path)));
    let done = python.args([tool, DLOCK.path(), &first, &CONFIGS.to_string()]).output().expect("Python starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&[done.stdout, done.stderr].concat()));
}

macro_rules! in_four_parts {
    ($(#[$test:meta] $name:ident: $tool:literal if $is_installed:expr;)+) => {$(
        mod $name {
            use super::*;
            in_four_parts!(@parts $test, $tool, $is_installed, first 0 second 1 third 2 fourth 3);
        }
    )+};
    (@parts $test:meta, $tool:literal, $is_installed:expr, $($part:ident $number:literal)+) => {$(
        #[$test]
        fn $part() {
            if $is_installed {
                compare($tool, $number);
            }
        }
    )+};
}

in_four_parts! {
    #[test(all(s3), crowd)]
    s3_agrees_with_botocore: "botocore" if has_module("botocore");
    #[test(all(kubernetes), crowd)]
    kubernetes_agrees_with_kubectl: "kubectl" if has("kubectl") && has("openssl") && has_module("yaml");
    #[test(all(postgres), crowd)]
    postgres_agrees_with_psql: "psql" if postgres::has_postgres();
    #[test(all(mysql), crowd)]
    mysql_agrees_with_mariadb: "mariadb" if has("mariadb");
}
