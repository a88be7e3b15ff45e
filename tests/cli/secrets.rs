//! Secrets never appear in the output of dlock, wherever the user put them.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::{fs, thread};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use nix::sys::signal::Signal;

use crate::support::{DLOCK, Done, Running, Store, child_of, finish, wait_for};

/// The secret of these tests. No output may contain it in any encoding.
const MARKER: &str = "Kq7mZt3vWx9pLr5";

/// Returns the marker in lower case, and in the encodings that programs use to print bytes.
fn encodings() -> Vec<String> {
    let each = |write: fn(&u8) -> String, between: &str| {
        MARKER.bytes().map(|byte| write(&byte)).collect::<Vec<_>>().join(between)
    };
    let mut all = vec![MARKER.to_lowercase(), each(|byte| format!("{byte:02x}"), "")];
    all.extend([each(|byte| format!("{byte:02x}"), " "), each(u8::to_string, ", "), each(u8::to_string, " ")]);
    // A text has one of three alignments in base64. Its ends depend on the neighbours and are cut off.
    all.extend((0..3).map(|shift| {
        let text = BASE64_STANDARD_NO_PAD.encode(format!("{}{MARKER}", "x".repeat(shift)));
        text[4..text.len() - 4].to_lowercase()
    }));
    all
}

/// Fails if a text contains the marker.
#[track_caller]
fn has_no_marker(source: &str, text: &str) {
    let text = text.to_lowercase();
    for encoding in encodings() {
        assert!(!text.contains(&encoding), "{source} has the secret as {encoding}: {text}");
    }
}

/// Runs dlock with these arguments and variables, and checks that neither its messages nor its report have the marker.
#[track_caller]
fn fails_without_marker(store: &Store, args: &[&str], set: &[(&str, &str)]) -> Done {
    let report = store.path("report.json");
    let _ = fs::remove_file(&report);
    let mut dlock = store.dlock(args);
    dlock.env_remove("DLOCK_STORE").env("HOME", store.dir.path()).envs(set.iter().copied());
    let done = finish(dlock.current_dir(store.dir.path()));
    let source = format!("{args:?} {set:?}");
    assert!(!done.status.success(), "{source} is accepted: {done:#?}");
    has_no_marker(&source, &done.stderr);
    has_no_marker(&source, &fs::read_to_string(&report).unwrap_or_default());
    done
}

#[test]
fn errors_do_not_repeat_a_misplaced_url_with_a_password() {
    let store = Store::new();
    let url = &*format!("redis://:{MARKER}@h");
    let words = &*format!("host=h user=u password={MARKER}");
    let run = ["run", "--report", "report.json", "--store-timeout", "100ms", "-n"];
    let args = |more: &[&'static str]| -> Vec<&str> { [&run[..], more].concat() };
    let key = args(&["k", "--", "true"]);
    for (name, value, hint) in [
        ("DLOCK_STORE", words, "postgres://"),
        ("DLOCK_STORE", MARKER, "not a store URL"),
        ("DLOCK_STORE", &*format!("'{url}'"), "a quote"),
        ("DLOCK_STORE", &*format!("export DLOCK_STORE={url}"), "belongs to a shell"),
        ("DLOCK_STORE", &*format!("{MARKER}:x"), "not a store URL"),
        ("DLOCK_STORE", &*format!("gopher://u:{MARKER}@h"), "unsupported scheme 'gopher:'"),
        ("DLOCK_STORE", &*format!("postgres://u:{MARKER}/x@h"), "%2F"),
        ("DLOCK_STORE", &*format!("etcd://u:{MARKER}@h:x"), "port"),
        ("DLOCK_STORE", &*format!("nats://{MARKER}@h?x=1"), "unknown parameter 'x'"),
        ("DLOCK_STORE_FILE", url, "DLOCK_STORE"),
        ("DLOCK_STORE_FILE", words, "DLOCK_STORE"),
        ("DLOCK_CONFIG", url, "--store"),
    ] {
        fails_without_marker(&store, &key, &[(name, value)]).says(78, &[hint]);
    }
    for (more, hint) in [
        (vec!["--config", url, "k"], "--store"),
        (vec!["--store-file", url, "k"], "--store"),
        (vec!["--ttl", url, "k"], "a span of time"),
        (vec!["--max-run", url, "k"], "a span of time"),
        (vec!["--slots", url, "k"], "--slots"),
        (vec!["--on-lost", url, "k"], "--on-lost"),
        (vec![url], "--store"),
        (vec![url, "k"], ""),
        (vec!["-S", url, "--store-file", "x", "k"], ""),
        (vec!["--sore", url, "k"], ""),
    ] {
        let args = [&run[..], &more, &["--", "true"]].concat();
        let done = fails_without_marker(&store, &args, &[]);
        assert!([64, 78].map(Some).contains(&done.status.code()) && done.stderr.contains(hint), "{args:?}: {done:#?}");
    }
    // A corrected command line in the message would repeat the password.
    fails_without_marker(&store, &["-S", url, "run", "k", "true"], &[]).says(64, &["'--' is missing"]);
    fails_without_marker(&store, &["-S", url, "run", "--", "true"], &[]).says(64, &["the key is missing"]);
    fails_without_marker(&store, &[url, "run", "k", "--", "true"], &[]);
    fails_without_marker(&store, &["status", url], &[]).says(64, &["--store"]);
}

#[test]
fn no_login_is_printed_whatever_the_name_of_the_scheme_is() {
    let store = Store::new();
    let schemes =
        ["mariadb", "MariaDB+pymysql", "trilogy", "postgis", "pgsql", "jdbc:mysql:replication", "redi", "tls"];
    let urls = schemes.map(|scheme| format!("{scheme}://{MARKER}@db/x"));
    for url in urls.iter().chain([&format!("u:{MARKER}@tcp(db)/x")]) {
        for args in [&[&**url][..], &["--config", url, "status"], &["run", "--slots", url, "k", "--", "true"]] {
            fails_without_marker(&store, args, &[]);
        }
    }
}

#[test]
fn a_short_token_is_not_revealed_by_hiding_other_words() {
    let store = Store::new();
    let done = store.run(&["run", "--note", "nats://p@h", "--slots", "dump@x", "k", "--", "true"]);
    assert!(done.stderr.contains("'dump@x'"), "{done:#?}");
}

#[test(all(redis, postgres, mysql, nats, etcd), crowd)]
#[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
fn a_refused_login_reads_the_same_with_a_short_or_ordinary_password() {
    use crate::support::{etcd, mysql, nats, postgres, redis};

    let compare = |url: &str| {
        let (scheme, rest) = url.split_once("://").expect("a URL");
        let place = rest.rsplit('@').next().expect("a host");
        let says = |password: &str| {
            let store = Store::new().at_url(&format!("{scheme}://robert:{password}@{place}"));
            let done = store.run(&["run", "k", "--", "true"]);
            done.says(77, &[]);
            done.stderr
        };
        let usual = says(MARKER);
        for password in ["p", "e", "1", "at", "it", "pass", "password", "user", "robert", "failed", "Violation"] {
            assert_eq!(says(password), usual, "{password}");
        }
    };
    redis::on_each(|program| compare(&redis::Server::start(program, &[]).url()));
    nats::on_both(|program| compare(&nats::Server::start(program, "authorization { user: a, password: b }").url()));
    etcd::on_both(|program| {
        let server = etcd::Server::start(program, &[]);
        server.enable_auth("s3cret");
        compare(&server.url());
    });
    if postgres::has_postgres() {
        compare(&postgres::shared_server().url());
    }
    if mysql::has_mysql() {
        let server = mysql::Server::start(&[]);
        server.try_ask("CREATE USER robert IDENTIFIED BY 's3cret'").expect("a user");
        compare(&server.url());
    }
}

#[test]
fn others_see_no_password_in_a_note() {
    let store = Store::new();
    let url = format!("redis://:{MARKER}@h");
    let show = format!("'{DLOCK}' status --json; '{DLOCK}' status; '{DLOCK}' history k");
    let by_option = store.run(&["run", "--note", &url, "k", "--", "sh", "-c", &show]);
    let by_variable = finish(store.dlock(&["run", "k", "--", "sh", "-c", &show]).env("DLOCK_NOTE", &url));
    for done in [by_option, by_variable] {
        assert!(done.status.success() && done.stdout.contains("(hidden)"), "{done:#?}");
        has_no_marker("a note", &done.stdout);
    }
}

#[test]
fn a_password_on_the_command_line_is_hidden_from_the_process_list() {
    let store = Store::new();
    let url = format!("file:{}?password={MARKER}", store.path("locks").display());
    fs::create_dir(url.strip_prefix("file:").expect("a directory")).expect("a directory of that name");
    let mut holder = Running::start(&mut store.dlock(&["-S", &url, "run", "k", "--", "sh", "-c", "echo ready; cat"]));
    holder.await_line("ready");
    let dlock = holder.pid().as_raw();
    for (pid, part) in [(dlock, "run\0k\0--"), (child_of(dlock), "guardian\0")] {
        let line = fs::read(format!("/proc/{pid}/cmdline")).expect("it lives");
        let line = String::from_utf8_lossy(&line).into_owned();
        assert!(line.contains(part), "{line}");
        has_no_marker("the list of processes", &line);
    }
    holder.finish().is(0, "", "");
}

#[test(calm)]
fn errors_do_not_quote_the_content_of_files() {
    let store = Store::new();
    let lines = |kind: &str, end: &str| format!("-----BEGIN {kind}-----{end}{MARKER}{end}-----END {kind}-----{end}");
    let files = [
        ("joined", lines("PRIVATE KEY", " ")),
        ("escaped", lines("PRIVATE KEY", r"\n")),
        ("unended", format!("-----BEGIN PRIVATE KEY-----\n{MARKER}\n")),
        ("damaged", lines("PRIVATE KEY", "\n")),
        ("other", lines("CERTIFICATE", "\n")),
        ("strange", lines(MARKER, "\n")),
        ("bare", format!("{MARKER}\n")),
        ("settings", format!("[{MARKER}\nstore = {MARKER}\n")),
        ("password", format!("redis://:{MARKER}@h\nredis://:{MARKER}@h\n")),
    ];
    for (name, text) in &files {
        fs::write(store.path(name), text).expect("a file");
        fs::write(
            store.path(&format!("{name}.utf16")),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
        )
        .expect("a file");
    }
    let key = ["run", "--report", "report.json", "--store-timeout", "100ms", "-n", "k", "--", "true"];
    for name in files.iter().flat_map(|(name, _)| [(*name).to_owned(), format!("{name}.utf16")]) {
        for variable in ["DLOCK_STORE_FILE", "DLOCK_CONFIG"] {
            fails_without_marker(&store, &key, &[(variable, &name)]);
        }
        for url in urls(&name) {
            let done = fails_without_marker(&store, &key, &[("DLOCK_STORE", &url)]);
            assert!(done.stderr.contains(&name), "it was not read: {url} {done:#?}");
        }
    }
}

#[test]
fn errors_do_not_repeat_a_password_from_any_other_place() {
    let store = Store::new();
    let at = silent_server();
    let (host, port) = at.split_once(':').expect("an address");
    let service = format!("[s]\nhost={host}\nport={port}\nuser=u\ndbname=d\npassword={MARKER}\n");
    for (name, text) in [(".pgpass", format!("*:*:*:*:{MARKER}\n")), (".pg_service.conf", service)] {
        fs::write(store.path(name), text).expect("a file");
        fs::set_permissions(store.path(name), fs::Permissions::from_mode(0o600)).expect("it is ours");
    }
    let key = ["run", "-v", "--report", "report.json", "--store-timeout", "300ms", "-n", "k", "--", "true"];
    for (url, set) in [
        (format!("postgres://u@{at}/d"), ("PGPASSWORD", MARKER)),
        (format!("postgres://u@{at}/d"), ("PGPASSFILE", &*store.path(".pgpass").to_string_lossy())),
        (format!("postgres://u@{at}/d?password={MARKER}"), ("LANG", "C")),
        ("postgres://?service=s".into(), ("LANG", "C")),
        (format!("redis+unix:///none?password={MARKER}"), ("LANG", "C")),
        (format!("redis+sentinel://{at}/m?sentinel_password={MARKER}"), ("LANG", "C")),
    ] {
        fails_without_marker(&store, &key, &[("DLOCK_STORE", &url), set]);
    }
}

#[test]
fn a_password_in_a_url_is_hidden_from_the_process_list_while_dlock_connects() {
    let store = Store::new();
    let at = silent_server();
    for url in [format!("redis://:{MARKER}@{at}"), format!("nats://{MARKER}@{at}"), format!("etcd://u:{MARKER}@{at}")] {
        let dlock = Running::start(&mut store.dlock(&["-S", &url, "run", "--store-timeout", "1h", "k", "--", "true"]));
        let line = || fs::read_to_string(format!("/proc/{}/cmdline", dlock.pid())).unwrap_or_default();
        wait_for("dlock to hide the password", || line().contains("run\0") && !line().contains(MARKER));
        has_no_marker("the list of processes", &line());
        dlock.signal(Signal::SIGKILL);
        dlock.finish();
    }
}

/// Returns the address of a server that accepts connections and never answers.
fn silent_server() -> String {
    let server = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = server.local_addr().expect("an address").to_string();
    thread::spawn(move || server.incoming().collect::<Vec<_>>());
    address
}

/// Returns URLs of the test's server that name `file` in each parameter that takes a file.
fn urls(file: &str) -> Vec<String> {
    #[cfg(not(any(feature = "etcd", feature = "redis")))]
    return vec![format!("file:{file}/x")];
    #[cfg(any(feature = "etcd", feature = "redis"))]
    {
        let at = server();
        let greeting = "tls_first=true";
        vec![
            format!("rediss://{at}?ca={file}"),
            format!("rediss://{at}?cert={file}&key={file}"),
            format!("etcds://{at}?ca={file}"),
            format!("etcds://{at}?cert={file}&key={file}"),
            format!("nats+tls://{at}?{greeting}&ca={file}"),
            format!("nats+tls://{at}?{greeting}&cert={file}&key={file}"),
            format!("nats://{at}?nkey={file}"),
            format!("nats://{at}?creds={file}"),
            format!("postgres://{at}/db?sslmode=verify-full&sslrootcert={file}"),
            format!("postgres://{at}/db?sslmode=require&sslcert={file}&sslkey={file}"),
        ]
    }
}

/// Returns the address of a fake server. It greets as NATS does, and accepts the TLS request of PostgreSQL clients.
#[cfg(any(feature = "etcd", feature = "redis"))]
fn server() -> &'static str {
    use std::io::{Read as _, Write as _};
    use std::sync::OnceLock;

    use crate::support::fake::Fake;

    static SERVER: OnceLock<String> = OnceLock::new();
    SERVER.get_or_init(|| {
        let server = Fake::new(|mut stream| {
            let _ = stream.set_read_timeout(Some(std::time::Duration::from_millis(50)));
            let mut asked = [0; 8];
            let answer: &[u8] = match stream.read(&mut asked) {
                Ok(8) if asked[4..] == [4, 210, 22, 47] => b"S",
                Ok(_) => b"",
                Err(_) => b"INFO {\"server_id\":\"x\",\"version\":\"2.10.0\",\"headers\":true,\"max_payload\":1048576,\"nonce\":\"abc\"}\r\n",
            };
            let _ = stream.write_all(answer);
            let _ = stream.read(&mut [0; 1024]);
        });
        server.address()
    })
}
