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
    ("view", &["config", "connect", "exit", "holder", "job", "model", "output", "store"]),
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

/// The folders whose files import neither each other in a circle, nor an item that their `mod.rs` defines.
const FOLDERS_WITHOUT_CIRCLES: &[&str] = &[
    "child",
    "cli",
    "command",
    "command/doctor",
    "command/generate",
    "config",
    "events",
    "holder",
    "holder/wait",
    "job",
    "keeper",
    "model",
    "os",
    "output",
    "run",
    "run/lease",
    "scheduler",
    "scheduler/machine",
    "store/api",
    "store/engine",
    "store/net",
    "store/registry",
    "store/sql",
    "view",
    "view/history",
    "view/jobs",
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

/// Returns the entries that are in a circle or import an entry of one. Each entry has the names that it imports.
fn in_circles(mut entries: BTreeMap<String, BTreeSet<String>>) -> BTreeMap<String, BTreeSet<String>> {
    while let Some(leaf) = entries.iter().find(|(_, used)| !used.iter().any(|name| entries.contains_key(name))) {
        entries.remove(&leaf.0.clone());
    }
    entries
}

/// Returns the names that follow `prefix` in a text. Of a list in braces, it returns the first name of each element.
fn names_after(text: &str, prefix: &str) -> Vec<String> {
    let first_name = |path: &str| path.trim().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let mut names = Vec::new();
    for rest in text.split(prefix).skip(1) {
        match rest.strip_prefix('{').and_then(|list| list.split('}').next()) {
            Some(list) => names.extend(list.split(',').filter(|path| !path.trim().is_empty()).map(first_name)),
            None => names.push(first_name(rest)),
        }
    }
    names
}

/// Returns the names that the text of a `mod.rs` exports from its files, each with its file.
fn reexports(text: &str) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for statement in text.split("use self::").skip(1).filter_map(|rest| rest.split(';').next()) {
        let Some((file, _)) = statement.split_once("::") else { continue };
        files.extend(names_after(statement, &format!("{file}::")).into_iter().map(|name| (name, file.into())));
    }
    files
}

#[test]
fn modules_do_not_import_each_other_in_a_circle() {
    let row = |(name, may): &(&str, &[&str])| ((*name).into(), may.iter().map(|&import| import.into()).collect());
    let modules = in_circles(ALLOWED_IMPORTS.iter().map(row).collect());
    assert!(modules.is_empty(), "these modules may be in a circle, or use one: {modules:#?}");
}

#[test]
fn the_files_of_a_folder_do_not_import_each_other_in_a_circle() {
    let sources = sources();
    for folder in FOLDERS_WITHOUT_CIRCLES {
        let root = sources.iter().find(|source| source.path == format!("{folder}/mod.rs"));
        let reexports = reexports(&root.expect("the folder has that file").text);
        // A folder inside counts as one file.
        let mut files: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for Source { path, text } in &sources {
            let Some(inside) = path.strip_prefix(&format!("{folder}/")) else { continue };
            let module = inside.trim_end_matches(".rs").trim_end_matches("/mod");
            let name = module.split('/').next().unwrap_or_default();
            // The unit tests of a file use that file by the name `super`.
            let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
            let code: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            let code = code.join("\n");
            let absolute = names_after(&code, &format!("crate::{}::", folder.replace('/', "::")));
            let relative = names_after(&code, &"super::".repeat(module.split('/').count()));
            let used = absolute.into_iter().chain(relative).map(|used| reexports.get(&used).cloned().unwrap_or(used));
            // A second `super` leaves the folder.
            let used = used.filter(|used| ![name, "self", "super"].contains(&used.as_str()));
            files.entry(name.into()).or_default().extend(used);
        }
        files.remove("mod");
        for (name, used) in &files {
            let item = used.iter().find(|used| !files.contains_key(*used));
            assert_eq!(item, None, "{folder}/{name} uses an item of mod.rs");
        }
        let files = in_circles(files);
        assert!(files.is_empty(), "these files of {folder} are in a circle, or use one: {files:#?}");
    }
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
