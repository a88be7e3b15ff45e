//! Each input has a limit: with little memory, an endless or huge input gets one line and an exit code.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::Command;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::support::fake::Fake;
use crate::support::{DLOCK, Done, Store, command, finish};

/// Returns a dlock command with 400 MB of address space, whose home is the directory of the store.
fn confined(store: &Store, args: &[&str]) -> Command {
    let mut dlock = command("prlimit");
    dlock.args(["--as=400000000", "--core=0", DLOCK.path()]).args(args);
    dlock.env("DLOCK_STORE", store.url()).env("HOME", store.dir.path()).current_dir(store.dir.path());
    dlock.env_remove("SSL_CERT_FILE").env_remove("SSL_CERT_DIR").env_remove("TZDIR");
    dlock
}

/// Tries a run on the store at `url`, with these variables. The run must end by itself.
///
/// The time to read a large file counts for `--store-timeout`, so a short timeout would come first on a busy machine.
fn run_at(store: &Store, url: &str, variables: &[(&str, &str)]) -> Done {
    let mut dlock = confined(store, &["run", "-S", url, "--store-timeout", "60s", "k", "--", "true"]);
    finish(dlock.envs(variables.iter().copied()))
}

/// Returns a server of another kind than dlock expects.
fn stranger() -> Fake {
    Fake::answering(b"SSH-2.0-Stranger\r\n")
}

fn write(store: &Store, name: &str, text: &str) {
    fs::write(store.path(name), text).expect("it can be written");
}

/// Makes a file of 4 GiB that takes no space.
fn make_huge(store: &Store, name: &str) {
    File::create(store.path(name)).and_then(|file| file.set_len(4 << 30)).expect("it can be written");
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (0..count).map(|number| line(number) + "\n").collect()
}

#[test]
fn a_device_a_pipe_or_a_huge_file_is_not_read_as_a_time_zone() {
    let store = Store::new();
    make_huge(&store, "huge");
    mkfifo(&store.path("pipe"), Mode::S_IRWXU).expect("it can be made");
    fs::create_dir(store.path("zones")).expect("it can be made");
    symlink("/dev/zero", store.path("zones/Home")).expect("it can be made");
    let job = ["run", "--schedule", "@daily", "k", "--", "true"];
    for (zone, why) in [(":/dev/zero", "not a regular file"), ("pipe", "not a regular file"), ("huge", "1 MiB")] {
        finish(confined(&store, &job).env("TZ", zone)).says(78, &[why, "'--time-zone'"]);
    }
    let in_zone = |zone: &str| finish(confined(&store, &job).env("TZ", zone).env("TZDIR", "zones"));
    in_zone("Home").says(78, &["'zones/Home' is not a regular file", "unset TZDIR"]);
    // Another file of the directory does not matter.
    in_zone("UTC").is(0, "", "");
    store.run(&["forget", "k", "--yes"]).is(0, "", "");
    finish(confined(&store, &job).env("TZ", "Asia/Tokyo").env("TZDIR", "/usr/share/zoneinfo")).is(0, "", "");
}

#[test]
fn a_view_shows_utc_if_the_local_zone_is_a_pipe() {
    let store = Store::new();
    mkfifo(&store.path("pipe"), Mode::S_IRWXU).expect("it can be made");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    for zone in [store.path("pipe"), "pipe".into()] {
        let history = finish(confined(&store, &["history", "k"]).env("TZ", zone).env("TZDIR", store.dir.path()));
        assert!(history.status.success() && history.stdout.contains("+00"), "{history:#?}");
    }
}

#[test]
fn a_stored_zone_whose_file_is_a_device_counts_as_unknown() {
    let store = Store::new();
    fs::create_dir_all(store.path("zones/Asia")).expect("it can be made");
    symlink("/dev/zero", store.path("zones/Asia/Tokyo")).expect("it can be made");
    store.run(&["run", "--schedule", "@yearly", "--time-zone", "Asia/Tokyo", "k", "--", "true"]).is(0, "", "");
    let next_time = || {
        let jobs = finish(confined(&store, &["jobs", "--json"]).env("TZDIR", "zones"));
        assert!(jobs.status.success() && jobs.stdout.contains("12-31T15:00:00"), "{jobs:#?}");
    };
    next_time();
    mkfifo(&store.path("pipe"), Mode::S_IRWXU).expect("it can be made");
    fs::rename(store.path("pipe"), store.path("zones/Asia/Tokyo")).expect("it can be moved");
    next_time();
    let job = ["run", "--schedule", "@yearly", "--time-zone", "UTC", "k", "--", "true"];
    let run = finish(confined(&store, &job).env("TZDIR", "zones"));
    assert!(run.status.code() == Some(75) && run.stderr.contains("has succeeded"), "{run:#?}");
}

#[test(quick, crowd)]
fn the_authorities_in_the_variables_of_openssl_have_a_limit() {
    let (store, server) = (Store::new(), stranger());
    let url = format!("rediss://{}", server.address());
    fs::create_dir(store.path("certs")).expect("it can be made");
    make_huge(&store, "certs/huge");
    mkfifo(&store.path("certs/pipe"), Mode::S_IRWXU).expect("it can be made");
    for (name, path) in [("SSL_CERT_FILE", "/dev/zero"), ("SSL_CERT_FILE", "certs/huge"), ("SSL_CERT_DIR", "certs")] {
        run_at(&store, &url, &[(name, path)]).says(78, &[name, path, "longer than 64 MiB"]);
    }
}

/// The image of a container may set the variable, and lack the package.
#[test(quick, crowd)]
fn a_variable_that_names_no_authorities_gets_all_remedies() {
    let (store, server) = (Store::new(), stranger());
    run_at(&store, &format!("rediss://{}", server.address()), &[("SSL_CERT_FILE", "none")])
        .says(78, &["'none' (SSL_CERT_FILE)", "correct the variable", "install the package ca-certificates", "?ca="]);
}

#[test(quick, crowd)]
fn a_kubeconfig_that_grows_when_it_is_parsed_is_refused() {
    let store = Store::new();
    let doubled = lines(30, |level| format!("l{}: &l{} [*l{level}, *l{level}]", level + 1, level + 1));
    let aliases = format!("l0: &l0 {}\n{doubled}", "x".repeat(10_000));
    let long_key = format!("? {}\n: [{}]", "k".repeat(100_000), "1,".repeat(10_000));
    for text in [aliases, long_key, format!("[{}]", "1,".repeat(4 << 20))] {
        write(&store, "config", &text);
        run_at(&store, "kubernetes://n", &[("KUBECONFIG", "config")]).says(78, &["config' needs more than 64 MiB"]);
    }
}

#[test(quick, crowd)]
fn a_program_that_prints_too_much_in_place_of_credentials_is_named() {
    let (store, server) = (Store::new(), stranger());
    let address = server.address();
    let kubeconfig = format!(
        "current-context: c\ncontexts: [{{name: c, context: {{cluster: c, user: u}}}}]\n\
         clusters: [{{name: c, cluster: {{server: 'https://{address}'}}}}]\n\
         users: [{{name: u, user: {{exec: {{command: 'yes'}}}}}}]\n"
    );
    write(&store, "kube", &kubeconfig);
    write(&store, "aws", "[default]\ncredential_process = yes\n");
    for url in ["kubernetes://n", &format!("s3://b/p?region=r&endpoint=http://{address}")] {
        let done = run_at(&store, url, &[("KUBECONFIG", "kube"), ("AWS_CONFIG_FILE", "aws")]);
        done.says(77, &["'yes'", "has printed more than 1 MiB"]);
    }
}

#[test(quick, crowd)]
fn the_files_of_aws_have_limits() {
    let (store, server) = (Store::new(), stranger());
    let url = format!("s3://b/p?region=r&endpoint=http://{}", server.address());
    let sections = |count| lines(count, |number| format!("[12:00:{number}] started"));
    let defaults = lines(5000, |number| format!("key{number} = 1"));
    let chain = lines(100, |number| format!("[profile {number}]\nrole_arn = r\nsource_profile = {}", number + 1));
    for (text, why) in [
        (sections(300_000), "needs more than 64 MiB"),
        (format!("[default]\nerror: it failed\n{}", "  at a place\n".repeat(500_000)), "needs more than 64 MiB"),
        (format!("[DEFAULT]\n{defaults}{}", sections(5000)), "needs more than 64 MiB"),
        (format!("[default]\nrole_arn = r\nsource_profile = 0\n{chain}"), "more than 32 roles"),
        ("[default]\nrole_arn = r\nweb_identity_token_file = /dev/zero\n".into(), "longer than 1 MiB"),
    ] {
        write(&store, "config", &text);
        let sts = format!("http://{}", server.address());
        let done = run_at(&store, &url, &[("AWS_CONFIG_FILE", "config"), ("AWS_ENDPOINT_URL", &sts)]);
        assert!([Some(77), Some(78)].contains(&done.status.code()) && done.stderr.contains(why), "{done:#?}");
    }
}

#[test(quick, crowd)]
fn option_files_that_include_each_other_in_all_orders_are_refused() {
    let (store, server) = (Store::new(), stranger());
    fs::create_dir(store.path("more")).expect("it can be made");
    for name in (0..12).map(|number| format!("more/{number}.cnf")).chain([".my.cnf".into()]) {
        write(&store, &name, "!includedir ~/more\n");
    }
    let done = run_at(&store, &format!("mysql://u@{}/d", server.address()), &[]);
    assert!(done.status.code() == Some(78) && done.stderr.contains("with its included files needs more"), "{done:#?}");
}

#[test(quick, crowd)]
fn a_length_or_an_endless_answer_of_a_server_does_not_exhaust_the_memory() {
    let store = Store::new();
    let login = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";
    let row = [&b"D\0\x01\0\x0a\0\x01\0\x01\0\0"[..], &vec![b'x'; 1 << 16]].concat();
    let settings_and_headers = b"\0\0\0\x04\0\0\0\0\0\0\0\x01\x01\0\0\0\0\x01\x88";
    let more_headers = |flags: u8| [&[0, 0x40, 0, 9, flags, 0, 0, 0, 1][..], &[0x88; 0x4000]].concat();
    let many_headers = [settings_and_headers.to_vec(), more_headers(0).repeat(600), more_headers(4)].concat();
    for (url, server) in [
        ("postgres://u@HOST/d?sslmode=disable", stranger()),
        ("postgres://u@HOST/d?sslmode=disable", Fake::without_end(login, &row)),
        ("postgres://u@HOST/d?sslmode=disable", Fake::without_end(login, b"I\0\0\0\x04")),
        ("etcd://HOST", Fake::answering(&many_headers)),
    ] {
        let url = url.replace("HOST", &server.address());
        finish(&mut confined(&store, &["run", "-S", &url, "--store-timeout", "2s", "k", "--", "true"]))
            .says(69, &["gave up"]);
    }
}

#[test(quick, crowd)]
fn a_long_text_is_cut_and_shows_no_secret() {
    let store = Store::new();
    for piece in ["a://", "pwd=Q", "redis://:Q@h ", "://"] {
        let text = piece.repeat(120_000 / piece.len()) + ":Q@h";
        assert!(finish(&mut confined(&store, &["acquire", "--ttl=30s", "-s", "k", "--note", &text])).status.success());
        let done = finish(&mut confined(&store, &["run", "--slots", &text, "k", "--", "true"]));
        done.says(64, &["--slots"]);
        assert!(!done.stderr.contains('Q') && !store.status("k").to_string().contains('Q'), "{done:#?}");
    }
    run_at(&store, &format!("redis://h/0?{}", "a=1&".repeat(10_000)), &[]).says(78, &["longer than 32 KiB"]);
    let zone = "x".repeat(120_000);
    let done = finish(&mut confined(&store, &["run", "--schedule", "@daily", "--time-zone", &zone, "k", "--", "true"]));
    done.says(64, &["unknown time zone 'xxx", "x…x", "use a name such as"]);
    assert!(done.stderr.len() < 9000);
}

#[test(quick, crowd)]
fn the_settings_of_a_large_company_are_within_the_limits() {
    let store = Store::new();
    // The refusal shows that dlock has read all settings. A timeout would not show that.
    let server = Fake::answering(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    let address = server.address();
    let profile = |number| format!("[profile p{number}]\nregion = r\naws_access_key_id = a\naws_secret_access_key = b");
    write(&store, "aws", &lines(10_000, profile));
    let cluster = |number| {
        let settings = format!("server: http://{address}\n    certificate-authority-data: {}", "QUJD".repeat(500));
        format!("- name: arn:aws:eks:r:1:cluster/{number}\n  cluster:\n    {settings}")
    };
    let context = "current-context: c\ncontexts: [{name: c, context: {cluster: 'arn:aws:eks:r:1:cluster/999'}}]";
    write(&store, "kube", &format!("{context}\nclusters:\n{}", lines(1000, cluster)));
    for url in ["kubernetes://n", &format!("s3://b/p?endpoint=http://{address}")] {
        let done = run_at(&store, url, &[("KUBECONFIG", "kube"), ("AWS_CONFIG_FILE", "aws"), ("AWS_PROFILE", "p9999")]);
        done.says(77, &[&address]);
    }
}

#[test]
fn the_long_name_of_a_program_does_not_fill_the_record() {
    let store = Store::new();
    for _ in 0..6 {
        assert_eq!(store.run(&["run", "k", "--", &"x".repeat(120_000)]).status.code(), Some(126));
    }
    assert!(store.run(&["history", "k"]).stdout.len() < 5000);
}
