//! The tests work with a space in the path of the clone, and refuse a `TMPDIR` that they cannot use.

use crate::support::{command, finish};

#[test]
fn format_strings_put_the_path_of_the_binary_in_quotes() {
    let mut grep = command("grep");
    grep.args(["-rnE", "--include=*.rs", r"(^|[^'])\{(DYNAMIC_)?DLOCK\}|\{(DYNAMIC_)?DLOCK\}([^']|$)", "tests"]);
    finish(grep.current_dir(env!("CARGO_MANIFEST_DIR"))).is(1, "", "");
}

#[test]
fn a_space_in_tmpdir_is_refused_in_one_line() {
    let this = std::env::current_exe().expect("it runs");
    let done = finish(command(this.to_str().expect("its path is UTF-8")).arg("--list").env("TMPDIR", "/tmp/a b"));
    done.is(1, "", "the tests cannot run: TMPDIR has a space or a quote; name another directory there\n");
}
