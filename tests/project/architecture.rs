//! The architecture: which module may import which. `src/lib.rs` describes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules that every other module except `model` may import.
const FOUNDATIONS: &[&str] = &["codes", "damaged_input", "events", "os", "secret", "url_scheme"];

/// The modules that each module may import besides itself and the foundations.
const ALLOWED_IMPORTS: &[(&str, &[&str])] = &[
    ("model", &[]),
    ("job", &["model"]),
    ("crontab", &["job"]),
    ("exit", &[]),
    ("output", &["exit"]),
    ("store", &["model"]),
    ("holder", &["store", "model"]),
    ("child", &[]),
    ("cli", &["exit"]),
    ("config", &["cli", "child", "exit", "holder", "job", "model", "output", "store"]),
    ("keeper", &["config", "child", "exit", "holder", "model", "store"]),
    ("connect", &["config", "exit", "holder", "model", "store"]),
    ("view", &["cli", "config", "connect", "exit", "holder", "job", "model", "output", "store"]),
    (
        "run",
        &["child", "cli", "config", "connect", "exit", "holder", "job", "keeper", "model", "output", "store", "view"],
    ),
    (
        "scheduler",
        &[
            "child", "cli", "config", "connect", "crontab", "exit", "holder", "job", "model", "output", "run", "store",
            "view",
        ],
    ),
    (
        "command",
        &[
            "child",
            "cli",
            "config",
            "connect",
            "exit",
            "holder",
            "job",
            "keeper",
            "model",
            "output",
            "run",
            "scheduler",
            "store",
            "view",
        ],
    ),
];

/// The types of each backend, which no other backend may use.
const BACKENDS: [(&str, &str); 9] = [
    ("etcd", "EtcdBackend"),
    ("file", "FileBackend"),
    ("kubernetes", "KubernetesBackend"),
    ("mysql", "MysqlBackend"),
    ("nats", "NatsBackend"),
    ("nfs", "NfsBackend"),
    ("postgres", "PostgresBackend"),
    ("redis", "RedisStore"),
    ("s3", "S3Backend"),
];

/// A source file: its path below `src`, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Returns the top-level module that the file belongs to.
    fn module(&self) -> &str {
        self.path.split('/').next().unwrap_or_default().trim_end_matches(".rs")
    }
}

/// Reads all source files below `src`.
fn sources() -> Vec<Source> {
    fn collect(src: &Path, folder: &Path, found: &mut Vec<Source>) {
        for entry in fs::read_dir(folder).expect("the folder can be listed") {
            let path = entry.expect("the folder can be listed").path();
            if path.is_dir() {
                collect(src, &path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("the file is text");
                let path = path.strip_prefix(src).expect("the file is below src").to_string_lossy().into_owned();
                found.push(Source { path, text });
            }
        }
    }
    let src = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = Vec::new();
    collect(&src, &src, &mut found);
    found
}

/// Returns the modules that a text names as `crate::module`, without comments.
fn imports(text: &str) -> BTreeSet<String> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code: Vec<&str> = text.lines().filter(is_code).collect();
    let code = code.join("\n");
    let after = code.split("crate::").skip(1);
    let name = |rest: &str| rest.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect::<String>();
    after.map(name).filter(|name| !name.is_empty()).collect()
}

#[test]
fn modules_import_only_what_the_architecture_allows() {
    for source in sources() {
        let module = source.module();
        if ["main", "lib"].contains(&module) {
            continue;
        }
        let row = ALLOWED_IMPORTS.iter().find(|(name, _)| *name == module);
        assert!(FOUNDATIONS.contains(&module) || row.is_some(), "'{module}' is unknown: add it to src/lib.rs");
        for import in imports(&source.text) {
            let is_foundation = FOUNDATIONS.contains(&&*import) && module != "model";
            let is_allowed = import == module || is_foundation || row.is_some_and(|(_, may)| may.contains(&&*import));
            // The simulation is a test, and runs the wait and the renewals on the engine.
            let is_simulated = source.path.starts_with("store/engine/simulation/") && import == "holder";
            assert!(is_allowed || is_simulated, "{} imports {import}", source.path);
        }
    }
}

#[test]
fn the_rules_of_a_job_read_no_clock_and_print_nothing() {
    for Source { path, text } in sources().into_iter().filter(|source| source.module() == "job") {
        assert!(imports(&text).iter().all(|import| ["job", "model"].contains(&&**import)), "{path} imports more");
        for effect in ["::now()", ".elapsed()", "log::", "println!", "std::env", "std::fs", "std::io"] {
            let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            // The path of a backlog is no use of the crate `log`.
            assert!(
                !code.any(|line| line.replace("backlog", "").replace("Backlog", "").contains(effect)),
                "{path} has '{effect}'"
            );
        }
    }
}

#[test]
fn backends_do_not_know_each_other() {
    for source in sources() {
        let Some((_, own)) = BACKENDS.iter().find(|(name, _)| source.path.starts_with(&format!("store/{name}/")))
        else {
            continue;
        };
        for (_, other) in BACKENDS.iter().filter(|(_, other)| other != own) {
            assert!(!source.text.contains(other), "{} uses {other}", source.path);
        }
        assert!(!source.text.contains("RefreshingStore"), "{} uses the layer above it", source.path);
    }
}

#[test]
fn the_files_of_the_loop_do_not_import_each_other_in_a_circle() {
    let mut files = BTreeMap::new();
    for Source { path, text } in sources() {
        let Some(name) = path.strip_prefix("scheduler/").and_then(|name| name.strip_suffix(".rs")) else { continue };
        let is_word = |c: char| c.is_ascii_lowercase() || c == '_';
        let names_after = |rest: &str| -> Vec<String> {
            let list = rest.strip_prefix('{').and_then(|list| list.split('}').next());
            let first = rest.split(|c| !is_word(c)).next();
            list.or(first).unwrap_or_default().split(',').map(|name| name.trim().to_owned()).collect()
        };
        // The unit tests of a file use that file by this name.
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let used: BTreeSet<String> = code.split("super::").skip(1).flat_map(names_after).collect();
        files.insert(name.to_owned(), used);
    }
    files.remove("mod").expect("the folder has that file");
    let names: BTreeSet<String> = files.keys().cloned().collect();
    assert!(files.values().all(|used| used.is_subset(&names)), "a file uses an item of mod.rs: {files:#?}");
    while let Some(leaf) = files.iter().find(|(_, used)| !used.iter().any(|name| files.contains_key(name))) {
        files.remove(&leaf.0.clone());
    }
    assert!(files.is_empty(), "these files are in a circle, or use one: {files:#?}");
}

#[test]
fn every_message_has_a_code() {
    for Source { path, text } in sources() {
        for level in ["error", "warn", "info", "log"] {
            for arguments in text.split(&format!("log::{level}!(")).skip(1) {
                let has_code = arguments.split(';').next().is_some_and(|first| first.contains("code = "));
                assert!(has_code, "{path}: 'log::{level}!' without a code; see src/codes/message_code.rs");
            }
        }
    }
}

#[test]
fn files_begin_with_their_purpose() {
    for Source { path, text } in sources() {
        assert!(text.starts_with("//!"), "{path} does not begin with its purpose");
    }
}
