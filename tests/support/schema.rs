//! Checks JSON output against tests/schemas/. The schemas allow no unknown names.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};

use super::shared::start_shared;
use super::{Done, command, has, install, skipped};

/// A Python script that validates values against a schema (Draft 2020-12).
///
/// For each line with a schema file and a value it prints a line with the list of errors.
const VALIDATE: &str = "
import json, sys
from jsonschema import Draft202012Validator as Validator
known = {}
for line in sys.stdin:
    path, value = json.loads(line)
    if path not in known:
        schema = json.load(open(path))
        Validator.check_schema(schema)
        known[path] = Validator(schema)
    wrong = [f'{error.json_path}: {error.message}' for error in known[path].iter_errors(value)]
    print(json.dumps(wrong), flush=True)
";

type Pipes = (ChildStdin, BufReader<ChildStdout>);

/// The validator that all tests share, because Python starts slowly. It ends when the test process closes its stdin.
static VALIDATOR: LazyLock<Option<Mutex<Pipes>>> = LazyLock::new(|| {
    has_module("jsonschema").then(|| {
        let start =
            || Command::new("python3").args(["-c", VALIDATE]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = start_shared(start);
        let child = child.as_mut().expect("Python starts");
        let pipes = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        Mutex::new((pipes.0, BufReader::new(pipes.1)))
    })
});

/// Checks a text against `tests/schemas/NAME.json`, and returns the parsed JSON.
///
/// Without Python's jsonschema it only checks that the text is JSON.
#[track_caller]
pub(crate) fn assert_schema(name: &str, json: &str) -> serde_json::Value {
    let value = serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}"));
    let schema = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/schemas/{name}.json"));
    if let Some(validator) = &*VALIDATOR {
        let mut line = String::new();
        {
            let (requests, replies) = &mut *validator.lock().unwrap_or_else(PoisonError::into_inner);
            writeln!(requests, "{}", serde_json::json!([schema, value])).expect("the process reads its stdin");
            replies.read_line(&mut line).expect("the server answers");
        }
        assert_eq!(line, "[]\n", "{name}: {json}");
    } else {
        skipped("Python has no jsonschema");
    }
    value
}

/// Returns whether Python has this module, after an attempt to install it.
pub(crate) fn has_module(module: &str) -> bool {
    let quiet = |command: &mut Command| command.stdout(Stdio::null()).stderr(Stdio::null()).status();
    has("python3") && {
        let import = format!("import {module}");
        let is_there = || quiet(command("python3").args(["-c", &import])).is_ok_and(|status| status.success());
        is_there() || (install(module) && is_there()) || skipped(&format!("Python has no {module}"))
    }
}

/// Runs Python with `input` on its stdin. Returns `None` if it lacks the module.
pub(crate) fn python(module: &str, args: &[&str], input: &str) -> Option<Done> {
    has_module(module).then(|| {
        let mut python = command("python3");
        let pipes = python.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = pipes.spawn().expect("Python starts");
        // A program that ends without reading its input reports the reason on stderr.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        Done::from(child.wait_with_output().expect("the process is a child"))
    })
}
