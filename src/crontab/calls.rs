//! Finds the calls of programs in a line of shell, and tells whose failure would be the exit code of the line.
//!
//! The result is only good for names and warnings. It may be wrong for a line that the shell refuses.

use std::mem;

use super::tokens::{self, Token};
use super::wrappers::{self, file_name};

/// How many shells may start each other.
const MAX_DEPTH: usize = 4;

/// The programs whose exit code answers a question.
const TESTS: [&str; 8] = ["[", "[[", "hash", "mountpoint", "pgrep", "pidof", "test", "which"];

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
    pub(super) files: Vec<String>,
    is_negated: bool,
    /// Whether the line fails if this call fails.
    decides: bool,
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

/// Returns whether a line begins with a test that makes it fail, as in `[ -d /mnt ] && backup`.
pub(crate) fn has_guard(calls: &[Call]) -> bool {
    let mut deciding = calls.iter().filter(|call| call.decides && !call.is_set_up());
    deciding.next().is_some_and(Call::is_test) && deciding.any(|call| !call.is_test())
}

/// Returns whether a line fails if flock(1) finds its file locked.
pub(crate) fn has_impatient_flock(calls: &[Call]) -> bool {
    calls.iter().filter(|call| call.decides).any(|call| {
        let own =
            &call.words[..if call.program().map(file_name) == Some("flock") { call.words.len() } else { call.start }];
        let Some(at) = own.iter().position(|word| file_name(word) == "flock") else { return false };
        // With this, an option and its value are one word, however they are written.
        let options = own[at + 1..].join(" ").replace("E 0", "E0").replace("w 0", "w0").replace("-code 0", "-code=0");
        let has_short = |letters| options.split(' ').any(|word| is_short_option(word) && word.contains(letters));
        let has = |option| options.split(' ').any(|word| word == option);
        let gives_up = has_short("n") || has("-w0") || has("--nb") || has("--nonblock") || has("--nonblocking");
        gives_up && !has_short("E0") && !has("--conflict-exit-code=0")
    })
}

pub(super) fn is_short_option(word: &str) -> bool {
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

    /// Returns the directory if this is a call of `cd`.
    pub(crate) fn directory(&self) -> Option<&str> {
        self.arguments().last().filter(|_| self.program() == Some("cd")).map(String::as_str)
    }

    pub(crate) fn is_set_up(&self) -> bool {
        self.program().is_none_or(|program| SET_UP.contains(&file_name(program)))
    }

    pub(super) fn is_test(&self) -> bool {
        let has_option = |letter| self.arguments().iter().any(|word| is_short_option(word) && word.contains(letter));
        match self.program().map(file_name) {
            _ if self.is_negated => true,
            Some("command") => has_option('v'),
            Some("grep") => has_option('q'),
            Some("systemctl") => self.arguments().iter().any(|word| word.starts_with("is-")),
            program => program.is_some_and(|program| program == "type" || TESTS.contains(&program)),
        }
    }
}

impl Parser {
    fn read(&mut self, line: &str) {
        let mut is_file = false;
        for token in tokens::split(line) {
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
            "|" | "|&" => self.deciding.truncate(self.list.pipeline),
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

#[cfg(test)]
mod tests {
    use super::{has_guard, has_impatient_flock, parse};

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
            "(flock -n 9 && job) 9>f",
        ] {
            assert!(has_impatient_flock(&parse(line)), "{line}");
        }
        for line in
            ["flock f job -n", "flock -n -E 0 f job", "flock -nE0 f job", "flock -n f job || true", "/flockherd/job -n"]
        {
            assert!(!has_impatient_flock(&parse(line)), "{line}");
        }
    }
}
