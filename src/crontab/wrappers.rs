//! Looks through the programs that only start another one, such as `nice`, `bundle exec` and `php`.

/// What a wrapper starts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A program.
    Plain,
    /// A program, after an operand of its own.
    AfterOperand,
    /// A program, in the container that its operand names.
    Container,
    /// A file, or the line after `-c`.
    Shell,
    /// A file, or the code after one of [`CODE_OPTIONS`].
    Interpreter,
}

/// The wrappers by their names, with the options that take the next word as their value.
const WRAPPERS: [(Kind, &str, &str); 17] = [
    (Kind::Plain, "chronic,cronic,exec,nohup,npx,run-one,run-this-one,setsid,stdbuf,time,xvfb-run", ""),
    (Kind::Plain, "bundle exec,pipenv run,poetry run,rbenv exec,uv run", ""),
    (Kind::Plain, "env,ionice,nice,systemd-cat", "-C -c -n -p -t -u"),
    (Kind::Plain, "doas,runuser,sudo", "-g -u --user"),
    (Kind::Plain, "runitor", "-api-url -ping-key -slug -uuid"),
    (Kind::AfterOperand, "chrt,cronitor exec,envdir,gosu,setlock,setuidgid,su-exec,taskset", ""),
    (Kind::AfterOperand, "timeout", "-k -s"),
    (Kind::AfterOperand, "flock", "-E -w --conflict-exit-code --timeout --wait"),
    (Kind::AfterOperand, "su", "-s"),
    (
        Kind::Container,
        "docker exec,docker run,podman exec,podman run",
        "-e -u -v -w --env-file --name --network --user",
    ),
    (Kind::Container, "docker compose exec,docker compose run", "-e -f -p -u -w --user"),
    (Kind::Container, "docker-compose exec,docker-compose run", "-e -f -p -u -w --user"),
    (Kind::Container, "kubectl exec", "-c -n"),
    (Kind::Shell, "ash,bash,dash,ksh,sh,zsh", "-o"),
    (Kind::Interpreter, "php,php-cgi,php-cli", "-c -d"),
    (Kind::Interpreter, "node,nodejs,perl,pypy,python,ruby,Rscript", "-I -W -X"),
    (Kind::Interpreter, "java", "-classpath -cp"),
];

const CODE_OPTIONS: [&str; 3] = ["-c", "-e", "-r"];

/// The wrappers besides the shells that take a line of shell after `-c`.
const WITH_LINE: [&str; 3] = ["flock", "runuser", "su"];

/// What is left of a command without its wrappers.
#[derive(Default)]
pub(super) struct Unwrapped<'a> {
    /// The index of the program. It is beyond the words if the command has none, or only code.
    pub(super) start: usize,
    /// The line that a further shell gets.
    pub(super) line: Option<&'a str>,
    pub(super) container: Option<&'a str>,
}

/// Returns whether a program is known to start another one.
pub(crate) fn is_wrapper(path: &str) -> bool {
    WRAPPERS.iter().flat_map(|(_, names, _)| names.split(',')).any(|name| name.split(' ').next() == Some(stem(path)))
}

/// Returns whether a word has the form `NAME=VALUE`.
pub(crate) fn is_assignment(word: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    word.split_once('=').is_some_and(|(name, _)| is_name(name))
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the name of a program without its version.
fn stem(path: &str) -> &str {
    file_name(path).trim_end_matches(|c: char| c.is_ascii_digit() || c == '.')
}

pub(super) fn unwrap(words: &[String]) -> Unwrapped<'_> {
    let mut found = Unwrapped::default();
    loop {
        found.start += words[found.start..].iter().take_while(|word| is_assignment(word)).count();
        let rest = &words[found.start..];
        let inner = skip_any_wrapper(rest).or_else(|| skip_unknown_wrapper(rest));
        let Some(inner) = inner else { return found };
        found = Unwrapped { start: found.start + inner.start, container: inner.container.or(found.container), ..inner };
        if found.start == words.len() {
            return found;
        }
    }
}

fn skip_any_wrapper(words: &[String]) -> Option<Unwrapped<'_>> {
    WRAPPERS
        .iter()
        .find_map(|(kind, names, valued)| names.split(',').find_map(|name| skip_wrapper(words, *kind, name, valued)))
}

/// Skips a substitution such as `$(which php)`, or a program that only passes on a shell with its line.
fn skip_unknown_wrapper(words: &[String]) -> Option<Unwrapped<'_>> {
    let [first, rest @ ..] = words else { return None };
    if !rest.is_empty()
        && (first.starts_with('`') && first.ends_with('`') || first.starts_with("$(") && first.ends_with(')'))
    {
        return Some(Unwrapped {
            start: 1 + rest.iter().position(|word| !word.starts_with('-'))?,
            ..Unwrapped::default()
        });
    }
    let inner = skip_any_wrapper(rest).filter(|inner| inner.line.is_some())?;
    Some(Unwrapped { start: words.len(), ..inner })
}

/// Returns what follows a wrapper, or `None` if the `words` begin with another program, or end with this one.
fn skip_wrapper<'a>(words: &'a [String], kind: Kind, name: &str, valued: &str) -> Option<Unwrapped<'a>> {
    let mut verbs = name.split(' ');
    if verbs.next() != Some(stem(words.first()?)) {
        return None;
    }
    let takes_line = kind == Kind::Shell || WITH_LINE.contains(&name);
    let mut needs_operand = matches!(kind, Kind::AfterOperand | Kind::Container);
    let mut found = Unwrapped { start: words.len(), ..Unwrapped::default() };
    let mut rest = words.iter().map(String::as_str).enumerate().skip(1);
    loop {
        let Some((index, word)) = rest.next() else {
            // A container has a command of its own.
            return found.container.map(|_| found);
        };
        let is_short_option = word.starts_with('-') && !word.starts_with("--");
        if valued.split_whitespace().any(|option| option == word) {
            rest.next();
        } else if takes_line && (is_short_option && word.contains('c') || word == "--command") {
            return Some(Unwrapped { line: Some(rest.next()?.1), ..found });
        } else if kind == Kind::Interpreter && CODE_OPTIONS.contains(&word) {
            return Some(found);
        } else if word.starts_with('-') {
        } else if let Some(verb) = verbs.next() {
            if verb != word {
                return None;
            }
        } else if needs_operand {
            needs_operand = false;
            found.container = (kind == Kind::Container).then_some(word);
        } else {
            return Some(Unwrapped { start: index, ..found });
        }
    }
}
