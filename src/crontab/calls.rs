//! Finds the calls of programs in a line of shell, and tells whose failure would be the exit code of the line.
//!
//! Some lines fail although nothing is wrong. Cron ignores exit codes, so such lines are common.
//!
//! The result is only good for names and warnings. It may be wrong for a line that the shell refuses.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::mem;

use super::wrappers::{self, file_name, is_wrapper};

/// How many shells may start each other.
const MAX_DEPTH: usize = 4;

/// The programs whose exit code answers a question.
const TESTS: [&str; 10] = ["[", "[[", "expr", "hash", "mountpoint", "pgrep", "pidof", "test", "type", "which"];

/// The commands that only prepare the work of a line.
const SET_UP: [&str; 11] = [".", ":", "cd", "exit", "export", "mkdir", "set", "sleep", "source", "true", "umask"];

/// One simple command.
#[derive(Debug, Default)]
pub(crate) struct Call {
    /// Its words without the redirections, and without their outer quotes.
    pub(crate) words: Vec<String>,
    /// The index of the program behind the wrappers.
    start: usize,
    pub(super) container: Option<String>,
    /// The targets of its redirections.
    pub(crate) files: Vec<String>,
    is_negated: bool,
    /// Whether it reads the output of another call.
    pub(super) is_piped: bool,
    /// Whether the line fails if this call fails.
    pub(super) decides: bool,
}

/// A list of commands: the whole line, or a part between brackets or keywords.
///
/// Its offsets are those in [`Parser::deciding`] at which it begins, and at which its last pipeline begins.
#[derive(Clone, Copy, Default)]
struct List {
    start: usize,
    pipeline: usize,
    /// Whether the last command has ended with `;`. A further one makes its exit code count for nothing.
    has_ended: bool,
}

#[derive(Default)]
struct Parser {
    calls: Vec<Call>,
    /// The indexes of the calls that would decide if the line ended here.
    deciding: Vec<usize>,
    list: List,
    outer_lists: Vec<List>,
    call: Call,
    depth: usize,
}

/// Returns the calls of a line. Those in the line of a further shell follow the call of that shell.
pub(crate) fn parse(line: &str) -> Vec<Call> {
    let mut parser = Parser::default();
    parser.read(line);
    for index in parser.deciding {
        parser.calls[index].decides = true;
    }
    parser.calls
}

/// Does the same as [`parse`] for a line that has these `variables`.
pub(crate) fn parse_with(line: &str, variables: &BTreeMap<&str, &OsStr>) -> Vec<Call> {
    parse(&expand(line, variables))
}

/// Replaces the variables that hold a path or the start of a command. Any other value may be a secret.
fn expand(command: &str, variables: &BTreeMap<&str, &OsStr>) -> String {
    let mut pieces = command.split('$');
    let mut expanded = String::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        let (name, rest) = match piece.strip_prefix('{') {
            Some(braced) => braced.split_once('}').unwrap_or_default(),
            None => piece.split_at(piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len())),
        };
        let is_path_or_command = |value: &&str| {
            let first = value.split(' ').next().unwrap_or_default();
            first.starts_with(['/', '~']) || first.starts_with("./") || first == "cd" || is_wrapper(first)
        };
        match variables.get(name).and_then(|value| value.to_str()).filter(is_path_or_command) {
            Some(value) if expanded.len() < 2 * command.len() + 4096 => expanded.extend([value, rest]),
            _ => expanded.extend(["$", piece]),
        }
    }
    expanded
}

fn is_short_option(word: &str) -> bool {
    word.starts_with('-') && !word.starts_with("--")
}

impl Call {
    /// Returns the program behind the wrappers, or `None` if the call has only variables, code or a further line.
    pub(crate) fn program(&self) -> Option<&str> {
        self.words.get(self.start).map(String::as_str)
    }

    pub(crate) fn arguments(&self) -> &[String] {
        self.words.get(self.start + 1..).unwrap_or_default()
    }

    /// Returns the arguments of flock(1) itself, if the call has it.
    pub(crate) fn flock_arguments(&self) -> Option<&[String]> {
        let own = if self.program().map(file_name) == Some("flock") { &self.words } else { &self.words[..self.start] };
        Some(&own[own.iter().position(|word| file_name(word) == "flock")? + 1..])
    }

    /// Returns whether a wrapper keeps it from overlapping itself.
    pub(crate) fn is_locked(&self) -> bool {
        self.flock_arguments().is_some()
            || self.words[..self.start].iter().any(|word| ["run-one", "setlock"].contains(&file_name(word)))
    }

    /// Returns whether it starts the tasks of the present minute, as `php artisan schedule:run` does.
    pub(crate) fn is_dispatcher(&self) -> bool {
        self.words.iter().any(|word| word == "schedule:run")
    }

    pub(super) fn has_option(&self, letter: char) -> bool {
        self.arguments().iter().any(|word| is_short_option(word) && word.contains(letter))
    }

    /// Returns the directory if this is a call of `cd`.
    pub(crate) fn directory(&self) -> Option<&str> {
        self.arguments().last().filter(|_| self.program() == Some("cd")).map(String::as_str)
    }

    pub(crate) fn is_set_up(&self) -> bool {
        self.program().is_none_or(|program| SET_UP.contains(&file_name(program)))
    }

    pub(super) fn is_test(&self) -> bool {
        match self.program().map(file_name) {
            _ if self.is_negated => true,
            Some("command") => self.has_option('v'),
            Some("grep") => self.has_option('q'),
            Some("systemctl") => self.arguments().iter().any(|word| word.starts_with("is-")),
            program => program.is_some_and(|program| program.starts_with("((") || TESTS.contains(&program)),
        }
    }
}

impl Parser {
    fn read(&mut self, line: &str) {
        let mut is_file = false;
        for token in tokens(line) {
            let is_in_test = self.call.words.first().is_some_and(|first| first == "[[")
                && self.call.words.last().is_some_and(|last| last != "]]");
            match token {
                Token::Word(word) if mem::take(&mut is_file) => self.call.files.push(word),
                Token::Word(word) => self.add_word(word),
                _ if is_in_test => {}
                Token::Redirection => is_file = true,
                Token::Operator(operator) => self.add_operator(operator),
            }
        }
        self.end_call();
    }

    fn add_word(&mut self, word: String) {
        match &*word {
            _ if !self.call.words.is_empty() => self.call.words.push(word),
            "{" | "if" | "until" | "while" => self.open(),
            "}" | "done" | "esac" | "fi" => self.close(),
            "do" | "elif" | "else" | "then" => {}
            "!" => self.call.is_negated = true,
            "case" | "for" => {
                self.open();
                // The following words are no command.
                self.call.words.push(":".into());
            }
            _ => self.call.words.push(word),
        }
    }

    fn add_operator(&mut self, operator: &str) {
        self.end_call();
        match operator {
            "(" => return self.open(),
            ")" => return self.close(),
            "&&" => {}
            "|" | "|&" => {
                self.deciding.truncate(self.list.pipeline);
                self.call.is_piped = true;
            }
            "||" | "&" => self.deciding.truncate(self.list.start),
            _ => self.list.has_ended = true,
        }
        self.list.pipeline = self.deciding.len();
    }

    fn begin_command(&mut self) {
        if mem::take(&mut self.list.has_ended) {
            self.deciding.truncate(self.list.start);
            self.list.pipeline = self.list.start;
        }
    }

    fn open(&mut self) {
        self.begin_command();
        self.outer_lists.push(self.list);
        self.list = List { start: self.deciding.len(), pipeline: self.deciding.len(), has_ended: false };
    }

    fn close(&mut self) {
        self.list = self.outer_lists.pop().unwrap_or(self.list);
    }

    fn end_call(&mut self) {
        let mut call = mem::take(&mut self.call);
        if call.words.is_empty() {
            // These are the redirections of a list.
            return self.calls.last_mut().into_iter().for_each(|last| last.files.append(&mut call.files));
        }
        let unwrapped = wrappers::unwrap(&call.words);
        let line = unwrapped.line.filter(|_| self.depth < MAX_DEPTH).map(String::from);
        call.container = unwrapped.container.map(String::from);
        call.start = unwrapped.start;
        self.begin_command();
        self.deciding.push(self.calls.len());
        self.calls.push(call);
        if let Some(line) = line {
            self.depth += 1;
            self.open();
            self.read(&line);
            self.close();
            self.depth -= 1;
        }
    }
}

/// Returns whether a line begins with a test that makes it fail, as in `[ -d /mnt ] && backup`.
pub(crate) fn has_guard(calls: &[Call]) -> bool {
    let mut deciding = calls.iter().filter(|call| call.decides).skip_while(|call| call.is_set_up());
    let fails =
        |call: &Call| call.program() == Some("exit") && call.arguments().first().is_some_and(|code| code != "0");
    let mut all = calls.iter().skip_while(|call| call.is_set_up());
    deciding.next().is_some_and(Call::is_test) && deciding.any(|call| !call.is_test())
        || all.next().is_some_and(Call::is_test) && all.next().is_some_and(fails) && all.next().is_some()
}

/// Returns whether a line fails at once if flock(1) finds its file locked.
pub(crate) fn has_nonblocking_flock(calls: &[Call]) -> bool {
    calls.iter().filter(|call| call.decides).filter_map(Call::flock_arguments).any(|arguments| {
        // With this, an option and the value 0 are one word, however they are written.
        let options = arguments.join(" ").replace(" 0", "0").replace("=0", "0");
        let has = |short, long: &[&str]| {
            options.split(' ').any(|word| is_short_option(word) && word.contains(short) || long.contains(&word))
        };
        let gives_up = has("n", &["--nb", "--nonblock", "--nonblocking"]) || has("w0", &["--timeout0", "--wait0"]);
        gives_up && !has("E0", &["--conflict-exit-code0"])
    })
}

/// Returns whether a line ends with `| grep -v`, which fails if it has nothing to print.
pub(crate) fn has_last_filter(calls: &[Call]) -> bool {
    let is_grep = |call: &Call| matches!(call.program().map(file_name), Some("grep" | "egrep" | "fgrep"));
    calls.last().is_some_and(|call| call.decides && call.is_piped && is_grep(call) && call.has_option('v'))
}

/// The operators, each before those that are its prefix.
const OPERATORS: [&str; 17] =
    ["&>>", "<<<", "&&", "||", ";;", "|&", "&>", ">>", ">&", ">|", "<&", "&", "|", ";", "(", ")", "\n"];

#[derive(Debug, PartialEq, Eq)]
enum Token {
    /// A word without its outer quotes.
    Word(String),
    /// An operator that makes the next word a file.
    Redirection,
    Operator(&'static str),
}

/// Splits a line of shell into words and operators. It expands nothing, and refuses nothing.
fn tokens(mut text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start_matches([' ', '\t']);
        if text.is_empty() || text.starts_with('#') {
            return tokens;
        }
        let after_descriptor = text.trim_start_matches(|c: char| c.is_ascii_digit());
        if after_descriptor.starts_with(['<', '>']) {
            text = after_descriptor;
        }
        let operator = OPERATORS.into_iter().chain(["<", ">"]).find(|operator| text.starts_with(operator));
        // A test of arithmetic is one word.
        let Some(operator) = operator.filter(|_| !text.starts_with("((")) else {
            tokens.push(Token::Word(take_word(&mut text)));
            continue;
        };
        tokens.push(if operator.contains(['<', '>']) { Token::Redirection } else { Token::Operator(operator) });
        text = &text[operator.len()..];
    }
}

/// Removes the first word from a `text`, and returns it. A substitution stays as it is written.
fn take_word(text: &mut &str) -> String {
    let mut word = String::new();
    // The ends of the open quotes and substitutions.
    let mut ends = Vec::new();
    let mut is_escaped = false;
    let mut length = text.len();
    for (at, character) in text.char_indices() {
        let was_open = !ends.is_empty();
        match (ends.last().copied(), character) {
            _ if mem::take(&mut is_escaped) => {}
            (Some(end), _) if end == character => {
                ends.pop();
                if ends.is_empty() && "'\"".contains(end) {
                    continue;
                }
            }
            (Some('\''), _) | (Some('"'), '\'') => {}
            (_, '\\') => {
                is_escaped = true;
                continue;
            }
            (_, '\'' | '"') => {
                ends.push(character);
                if !was_open {
                    continue;
                }
            }
            (_, '`') => ends.push('`'),
            (end, '(') if at == 0 || word.ends_with('$') || end == Some(')') => ends.push(')'),
            (_, '{') if word.ends_with('$') => ends.push('}'),
            (None, ' ' | '\t' | '\n' | '&' | '|' | ';' | '(' | ')' | '<' | '>') => {
                length = at;
                break;
            }
            _ => {}
        }
        word.push(character);
    }
    *text = &text[length..];
    word
}

#[cfg(test)]
mod tests {
    use super::{Token, has_guard, has_nonblocking_flock, parse, tokens};

    #[test]
    fn quotes_and_substitutions_hide_operators() {
        for (line, expected) in [
            ("a&&b 2>&1|c # d", "a,&&,b,>,1,|,c"),
            (r#"a 'b; c' "it's" d\ e '\'"#, r"a,b; c,it's,d e,\"),
            (r#"[ "$(date "+%d" | cut -c1)" = ${A:-b c} ]"#, r#"[,$(date "+%d" | cut -c1),=,${A:-b c},]"#),
            ("sleep $(( (1+2) * 3 ));(b `c | d`)&>e", "sleep,$(( (1+2) * 3 )),;,(,b,`c | d`,),>,e"),
            ("a 'open; b", "a,open; b"),
        ] {
            let text = |token| match token {
                Token::Word(word) => word,
                Token::Redirection => ">".into(),
                Token::Operator(operator) => operator.into(),
            };
            assert_eq!(tokens(line).into_iter().map(text).collect::<Vec<_>>().join(","), expected);
        }
    }

    #[test]
    fn a_guard_is_a_test_whose_failure_is_that_of_the_line() {
        for line in [
            "[ \"$STAGE\" = live ] && job",
            "/usr/bin/test -x a -a \\! -d b && sleep 9 && job >log 2>&1",
            "command -v job >/dev/null && job | logger",
            "cd /srv && . ./env && [[ -f a || -f b ]] && job;",
            "test -e a || test -x b && job",
            "[ -x a ] && if [ ! -d b ]; then a; fi",
            "test -x a && { [ -r b ] && . b; nice a; }",
            "setup; { date | grep -q Mon && job; } >>log",
            "! pgrep job && job",
            "[ -x job ] && source job",
            "[ -f a ] || exit 1; job",
            "(( $(date +%W) % 2 )) && job",
            "nice bash -lc 'cd /srv && [ -d a ] && job'",
        ] {
            assert!(has_guard(&parse(line)), "{line}");
        }
        for line in [
            "cd /srv && job",
            "test -x a || ( cd / && job )",
            "[ -f a ] && job || true",
            "[ -r a ] && . a; job",
            "if [ -f a ] && [ -f b ]; then job; fi",
            "([ -f a ] && job) | logger",
            "[ -f a ] && job &",
            "dump && test -s file && upload",
            "test -s backup && test -s copy",
            "echo '[ a ] && b'",
            "make test && deploy",
            "[ -f a ] || exit 0; job",
        ] {
            assert!(!has_guard(&parse(line)), "{line}");
        }
    }

    #[test]
    fn flock_counts_if_it_gives_up_with_an_error() {
        for line in [
            "flock -n f job",
            "cd a && nice /usr/bin/flock -xn f -c 'a; b'",
            "flock -w 0 f job",
            "flock --timeout=0 f job",
            "(flock -n 9 && job) 9>f",
        ] {
            assert!(has_nonblocking_flock(&parse(line)), "{line}");
        }
        for line in
            ["flock f job -n", "flock -n -E 0 f job", "flock -nE0 f job", "flock -n f job || true", "/flockherd/job -n"]
        {
            assert!(!has_nonblocking_flock(&parse(line)), "{line}");
        }
    }
}
