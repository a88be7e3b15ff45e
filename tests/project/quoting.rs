//! The tests run in a clone whose path has a space.

use crate::support::{command, finish};

#[test]
fn shell_scripts_in_tests_quote_the_path_of_the_binary() {
    let mut grep = command("grep");
    grep.args(["-rnE", "--include=*.rs", r"(^|[^'])\{(DYNAMIC_)?DLOCK\}", "tests"]);
    finish(grep.current_dir(env!("CARGO_MANIFEST_DIR"))).is(1, "", "");
}
