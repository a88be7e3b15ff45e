//! Executes the examples in README.md and in the manual, and checks their links and tables.

mod conversion;
mod hosts;
mod recipes;
mod transcripts;

use std::fs;
use std::path::{Path, PathBuf};

use crate::jobs::crontab::{self, Loop};
use crate::jobs::schedule::{has_zones, yearly};
use crate::support::{DLOCK, Store, command, finish, has, skipped, wait_for};

/// A page of the manual.
struct Page {
    /// Its path from the top of the repository.
    path: String,
    text: String,
}

fn root(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the text of a page, such as `guide`.
pub(crate) fn page(name: &str) -> String {
    fs::read_to_string(root(&format!("man/{name}.md"))).expect("the page is there")
}

/// Returns the paths of the pages in a folder and below it.
fn paths_below(folder: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(root(folder)).expect("the folder can be listed") {
        let path = format!("{folder}/{}", entry.expect("a file").file_name().display());
        if root(&path).is_dir() {
            paths.extend(paths_below(&path));
        } else if Path::new(&path).extension().is_some_and(|extension| extension == "md") {
            paths.push(path);
        }
    }
    paths
}

/// Returns README.md and all pages of the manual.
fn pages() -> Vec<Page> {
    let mut paths = paths_below("man");
    paths.sort_unstable();
    paths.insert(0, "README.md".to_owned());
    let read = |path: String| Page { text: fs::read_to_string(root(&path)).expect("the page is text"), path };
    paths.into_iter().map(read).collect()
}

/// Returns the code blocks of a text in this language.
pub(crate) fn blocks_in(text: &str, language: &str) -> Vec<String> {
    let fence = format!("\n```{language}\n");
    text.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap_or_default().to_owned()).collect()
}

/// Returns the code blocks of the whole manual in this language.
fn blocks(language: &str) -> Vec<String> {
    pages().iter().flat_map(|page| blocks_in(&page.text, language)).collect()
}

/// Runs a shell script in the test's directory, with `dlock` and the jobs of the examples in its `PATH`.
pub(crate) fn run(store: &Store, script: &str) -> crate::support::Done {
    let bin = store.path("bin");
    fs::create_dir_all(&bin).expect("a folder for programs");
    let link = bin.join("dlock");
    if !link.exists() {
        std::os::unix::fs::symlink(DLOCK.path(), link).expect("a link to dlock");
    }
    for job in ["nightly-report", "nightly-import", "report", "fetch"] {
        fs::write(bin.join(job), "#!/bin/sh\necho ran\n").expect("a job");
        finish(command("chmod").arg("+x").arg(bin.join(job))).is(0, "", "");
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let mut shell = command("sh");
    shell.args(["-euc", script]).current_dir(store.dir.path());
    shell.env("PATH", format!("{}:{path}", bin.display())).env("HOME", store.dir.path());
    shell.env("DLOCK_STORE", store.url());
    finish(&mut shell)
}

#[test]
fn the_shell_examples_succeed() {
    for Page { path, text } in pages() {
        for block in blocks_in(&text, "sh") {
            let done = run(&Store::new(), &block);
            assert!(done.status.success(), "{path}:\n{block}\n{done:#?}");
        }
    }
}

#[test]
fn the_steps_of_a_bash_function_run_under_the_lock() {
    if !has("bash") {
        return;
    }
    let blocks = blocks_in(&page("scripts"), "bash");
    let [block] = &blocks[..] else { panic!("one script, and not {}", blocks.len()) };
    let store = Store::new();
    fs::write(store.path("script"), block.replace("step two", "$DLOCK_KEY")).expect("a script");
    let done = run(&store, "bash script");
    assert!(done.stdout.starts_with("step one of 20") && done.stdout.ends_with("\nreport\n"), "{done:#?}");
    done.is(0, &done.stdout, "");
}

/// Returns whether a crontab is for `dlock cron`, and not for cron.
fn has_names(crontab: &str) -> bool {
    crontab.contains("# dlock: ")
}

#[test]
fn the_crontabs_for_dlock_pass_its_check() {
    if !has_zones() {
        return;
    }
    let crontabs: Vec<String> = blocks("crontab").into_iter().filter(|crontab| has_names(crontab)).collect();
    assert_eq!(crontabs.len(), 9);
    for crontab in crontabs {
        let store = Store::new();
        let crontab = crontab.replace("redis://redis.example", store.url()).replace("/srv/app", "./bin");
        fs::write(store.path("crontab"), &crontab).expect("a file");
        let programs = "for job in import sync logrotate curl mail borg poll; do cp bin/report bin/$job; done";
        let done = run(&store, &format!("{programs}; dlock cron crontab --dry-run"));
        assert!(done.status.success() && done.stderr.is_empty(), "{crontab}\n{done:#?}");
        for comment in crontab.lines().filter_map(|line| line.strip_prefix("# dlock: ")) {
            let name = comment.split([' ', '%']).next().expect("a name");
            assert!(done.stdout.contains(&format!("\n{name}")), "{name}\n{done:#?}");
        }
    }
}

/// Returns the commands of all lines for cron in a text.
fn crontab_jobs(text: &str) -> Vec<String> {
    let crontab: String = blocks_in(text, "crontab").into_iter().filter(|crontab| !has_names(crontab)).collect();
    assert!(!crontab.contains('%'), "cron ends a command at a '%'");
    // A line that sets a variable has no five fields.
    crontab.lines().filter_map(|line| line.splitn(6, ' ').nth(5)).map(String::from).collect()
}

#[test]
fn the_crontab_lines_run_if_the_key_is_free_and_are_silent_if_it_is_busy() {
    if !has_zones() {
        return;
    }
    let jobs: Vec<String> = pages().iter().flat_map(|page| crontab_jobs(&page.text)).collect();
    assert_eq!(jobs.len(), 5);
    // The test runs at any time of the day, and the job must not become due meanwhile.
    let hour = jiff::tz::TimeZone::UTC.to_datetime(jiff::Timestamp::now()).hour();
    let schedule = format!("--schedule '0 {} * * *'", (hour + 12) % 24);
    for job in jobs.iter().filter(|job| job.contains("dlock run")) {
        let store = Store::new();
        let job = job.replace("--schedule '0 3 * * *'", &schedule);
        let job = &job.replace("--start-within 3h", "--start-within 26h").replace(" >/srv/report.txt", "");
        run(&store, job).is(0, "ran\n", "");
        let _holder = store.hold("nightly");
        run(&store, job).is(0, "", "");
    }
}

#[test]
fn the_collector_crontab_line_replaces_its_file_only_as_a_whole() {
    let job = &crontab_jobs(&page("monitoring"))[0];
    let store = Store::new();
    let folder = store.path("collected");
    fs::create_dir(&folder).expect("a folder");
    let job = job.replace("/var/lib/prometheus/node-exporter", folder.to_str().expect("a path in UTF-8"));
    store.run(&["run", "deploy/prod", "--", "true"]).is(0, "", "");
    run(&store, &job).is(0, "", "");
    let collected = || fs::read_to_string(folder.join("dlock.prom")).expect("the collector's file");
    let first = collected();
    assert!(first.contains("dlock_held_seconds{key=\"deploy/prod\"} 0") && first.ends_with("# EOF\n"), "{first}");
    fs::remove_dir_all(store.path("locks")).and_then(|()| fs::write(store.path("locks"), "")).expect("no store");
    run(&store, &job).says(73, &["locks"]);
    assert_eq!(collected(), first);
}

#[test]
fn the_alert_rules_use_existing_metrics() {
    let store = Store::new();
    store.run(&["run", "k", &yearly(), "--", "true"]).is(0, "", "");
    crontab::write(&store, "DLOCK_HOSTS=shop 1\n# dlock: other\n0 3 1 1 * true\n");
    let _running = Loop::of(&store, "loop", store.dlock(&["cron", "crontab"]).current_dir(store.dir.path()));
    wait_for("the report", || !store.run(&["hosts"]).stdout.is_empty());
    let metrics = store.run(&["metrics"]).stdout;
    let rules = blocks("yaml").concat();
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let named: Vec<&str> = rules.split(|c| !word(c)).filter(|name| name.starts_with("dlock_")).collect();
    assert!(named.len() >= 2, "the manual has lost its rules");
    for name in named {
        let label = if name.starts_with("dlock_hosts") { "group" } else { "key" };
        assert!(metrics.contains(&format!("\n{name}{{{label}=")), "there is no {name}");
    }
}

#[test]
fn the_example_config_file_is_valid() {
    let store = Store::new();
    let blocks = blocks("toml");
    assert_eq!(blocks.len(), 1);
    let example = blocks[0].replace("lab.example", &crate::support::address::new_host());
    fs::write(store.path("config.toml"), example).expect("a config file");
    fs::write(store.path("prod.url"), store.url()).expect("a URL file");
    let mut dlock = command(DLOCK.path());
    dlock.args(["run", "k", "--", "echo", "in"]).env("DLOCK_CONFIG", store.path("config.toml"));
    finish(&mut dlock).is(0, "in\n", "");
    assert!(store.keeps("k"));
    // The server in the example does not exist.
    let mut dlock = command(DLOCK.path());
    dlock.args(["-S", "lab", "--store-timeout", "0.1", "fence", "k"]).env("DLOCK_CONFIG", store.path("config.toml"));
    finish(&mut dlock).says(if cfg!(feature = "redis") { 69 } else { 78 }, &["redis"]);
}

#[cfg(feature = "redis")]
#[test(quick(redis), calm)]
fn the_redis_examples_succeed() {
    use crate::support::redis::{REDIS, on_a_server};
    on_a_server(REDIS, |store| {
        let (sentinels, quorum) = (Store::on_sentinels(), Store::on_quorum());
        let blocks = blocks("bash");
        assert_eq!(blocks.len(), 6);
        for block in blocks.into_iter().filter(|block| block.contains("redis")) {
            let (servers, _) = sentinels.url().split_once('?').expect("it has a prefix");
            let script = block
                .replace("redis://redis.example", store.url())
                .replace("redis+sentinel://s1.example,s2.example,s3.example/locks", servers)
                .replace("redis+quorum://r1.example,r2.example,r3.example", quorum.url())
                .replace("./deploy", "true");
            assert_ne!(script, block, "it names the server");
            let done = run(store, &script);
            assert!(done.status.success(), "{block}\n{done:#?}");
            if block.contains("-STOP") {
                assert!(done.stdout == "newer\n" && done.stderr.contains("is stale"), "{done:#?}");
            }
        }
    });
}

/// Returns the SQL in the manual that contains these words.
#[cfg(any(feature = "mysql", feature = "postgres"))]
fn sql(words: &str) -> String {
    blocks("sql").into_iter().find(|block| block.contains(words)).expect("there is one")
}

#[cfg(all(feature = "mysql", feature = "postgres"))]
#[test]
fn the_printed_setups_match_the_manual() {
    for (scheme, table) in [("postgres://", "\"dlock\""), ("mysql://", "`dlock`")] {
        let block = blocks("bash").into_iter().find(|block| block.contains(scheme)).expect("there is one");
        let done = run(&Store::new(), &block);
        assert!(done.status.success() && done.stdout.contains(&sql(table)), "{done:#?}");
    }
}

#[cfg(feature = "postgres")]
#[test(all(postgres))]
fn the_example_query_on_the_table_returns_the_holder() {
    use crate::support::postgres::has_postgres;
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    let _holder = store.hold("k");
    let question = sql("json_array_length").replace("FROM dlock", "FROM TABLE");
    assert_eq!(store.sql(&question), format!("k|{}", crate::support::host_name()));
}

#[cfg(feature = "mysql")]
#[test(all(mysql))]
fn the_example_query_on_the_table_of_mysql_returns_the_holder() {
    if !crate::support::mysql::has_mysql() {
        return;
    }
    let store = Store::on_mysql();
    let _holder = store.hold("k");
    let question = sql("JSON_LENGTH").replace("FROM dlock", "FROM $T");
    assert_eq!(store.mysql_sql(&question), format!("k\t{}", crate::support::host_name()));
}

#[cfg(feature = "redis")]
#[test]
fn the_documented_redis_acl_rules_are_the_tested_ones() {
    let mut blocks = blocks("acl");
    let expected = format!("ACL SETUSER dlock on >PASSWORD {}\n", crate::stores::redis::access::RULE);
    let more = [
        crate::stores::redis::acl::WITH_SENTINELS,
        crate::stores::redis::acl::IN_A_CLUSTER,
        crate::stores::redis::access::EXAMINE,
    ];
    let more = more.map(|rule| format!("ACL SETUSER dlock {rule}\n"));
    let mut expected = [&[expected], &more[..]].concat();
    blocks.sort_unstable();
    expected.sort_unstable();
    assert_eq!(blocks, expected);
}

/// Checks that the table below a heading of a page explains exactly these ids.
#[track_caller]
fn assert_explained(name: &str, heading: &str, known: &[&str]) {
    let text = format!("\n{}", page(name));
    let (_, table) = text.split_once(&format!("\n{heading}\n")).expect("the page has the heading");
    let table = table.split_once("\n#").map_or(table, |(table, _)| table);
    let rows = table.lines().filter_map(|line| line.strip_prefix("| `")?.strip_suffix(" |")?.split_once("` | "));
    let mut documented: Vec<&str> = rows.filter(|(_, meaning)| !meaning.is_empty()).map(|(id, _)| id).collect();
    let mut known = known.to_vec();
    documented.sort_unstable();
    known.sort_unstable();
    assert_eq!(documented, known);
}

/// Returns the texts in a list of `src/codes/`. The public enums lack those of this version.
pub(crate) fn stable_ids(source: &str) -> Vec<&str> {
    let (_, list) = source.split_once("stable_ids! {").expect("the file has a list");
    let lines = list.lines().take_while(|line| *line != "}");
    lines.filter_map(|line| Some(line.strip_suffix('"')?.split_once(" \"")?.1)).collect()
}

#[test]
fn all_findings_and_message_codes_are_explained() {
    assert_explained(
        "reference/doctor",
        "## Ids of findings",
        &stable_ids(include_str!("../../../src/codes/finding_id.rs")),
    );
    assert_explained(
        "reference/messages",
        "# Codes of messages",
        &stable_ids(include_str!("../../../src/codes/message_code.rs")),
    );
}

/// A new symbol may need a newer glibc than that of the servers on which users copy the binary.
#[test]
fn a_build_needs_the_glibc_that_the_manual_names() {
    let system = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let is_named = system.contains("ID=debian") && system.contains("VERSION_ID=\"12\"") && cfg!(target_arch = "x86_64");
    if !is_named {
        skipped("the manual names the glibc only for Debian 12 on x86-64");
        return;
    }
    if !has("objdump") {
        return;
    }
    let symbols = finish(command("objdump").args(["-T", crate::support::DYNAMIC_DLOCK.path()])).stdout;
    let versions = symbols.split("GLIBC_2.").skip(1).filter_map(|rest| rest.split(')').next()?.parse::<u32>().ok());
    let newest = versions.max().expect("it is linked with glibc");
    let named = format!("A build on Debian 12 (x86-64) needs glibc 2.{newest}.");
    assert!(page("install").contains(&named), "{named}");
}

#[test]
fn exactly_two_commands_set_everything_up() {
    let text = fs::read_to_string(root("README.md")).expect("README.md is there");
    let setup: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert_eq!(setup, ["cargo run -- run hello -- echo \"the lock is mine\"", "tests/run"]);
    let ci = fs::read_to_string(root(".ci/run")).expect(".ci/run is there");
    for command in setup {
        assert!(ci.lines().any(|line| line == command), ".ci/run does not run {command}");
    }
}

/// Returns the names of tests in a text. `module::name::{file,redis}` stands for two tests.
fn tests_named_in(text: &str) -> Vec<String> {
    let spans = text.split('`').skip(1).step_by(2).filter(|span| span.contains("::"));
    let names = spans.flat_map(|span| match span.strip_suffix('}').and_then(|span| span.split_once('{')) {
        Some((name, arms)) => arms.split(',').map(|arm| format!("{name}{arm}")).collect(),
        None => vec![span.to_owned()],
    });
    names.collect()
}

#[test]
fn every_test_named_in_the_table_of_promises_exists() {
    if !cfg!(all(
        feature = "etcd",
        feature = "kubernetes",
        feature = "mysql",
        feature = "nats",
        feature = "postgres",
        feature = "redis",
        feature = "s3"
    )) {
        skipped("a build without a kind of store lacks its tests");
        return;
    }
    let tests = crate::support::runner::all_tests();
    let is_there = |name: &String| tests.iter().any(|test| test.name == *name);
    let text = page("contributing/promises");
    let (introduction, tables) = text.split_once("\n\n**").expect("tables follow");
    assert!(introduction.contains("`lock::crash::name::{file,etcd}`"), "how a name is read");
    let named = tests_named_in(tables);
    let missing: Vec<_> = named.iter().filter(|name| !is_there(name)).collect();
    assert!(named.len() > 80 && missing.is_empty(), "{} are named, and there are no {missing:#?}", named.len());
    let rows = tables.split("|---|\n").skip(1).flat_map(|rows| rows.lines().take_while(|line| line.starts_with('|')));
    for row in rows {
        let has_reason = ["not tested: ", "none is needed"].iter().any(|words| row.contains(words));
        assert!(has_reason || !tests_named_in(row).is_empty(), "neither a test nor why there is none: {row}");
    }
}

/// Returns the anchor of a heading, as GitHub makes it.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn all_links_lead_to_a_file_and_a_heading() {
    let changelog = Page { path: "CHANGELOG.md".into(), text: include_str!("../../../CHANGELOG.md").into() };
    for Page { path, text } in pages().into_iter().chain([changelog]) {
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (file, heading) = link.split_once('#').map_or((link, None), |(file, heading)| (file, Some(heading)));
            let folder = root(&path).parent().expect("the page is in a folder").to_owned();
            let target = if file.is_empty() { root(&path) } else { folder.join(file) };
            assert!(target.exists(), "{path} links to {link}, which does not exist");
            let is_packaged = ["md", "svg", "png"].iter().any(|known| target.extension() == Some(known.as_ref()));
            assert!(is_packaged, "{path} links to {link}, which the packages lack");
            let Some(heading) = heading else { continue };
            let target = fs::read_to_string(target).expect("a page with headings is text");
            let mut headings = target.lines().filter(|line| line.starts_with('#'));
            let is_there = headings.any(|line| anchor(line.trim_start_matches('#').trim()) == heading);
            assert!(is_there, "{path} links to {link}, and there is no such heading");
        }
    }
}

#[test]
fn the_index_lists_all_pages() {
    let index = page("README");
    for path in paths_below("man").iter().filter_map(|path| path.strip_prefix("man/")) {
        assert!(path == "README.md" || index.contains(&format!("]({path})")), "man/README.md has no link to {path}");
    }
}
