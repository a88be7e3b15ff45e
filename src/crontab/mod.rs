//! Parses a crontab of one user as Debian's cron does, with the comments that name its jobs. Nothing here reads a file.
//!
//! The text need not be UTF-8, because cron passes bytes on.

pub(crate) mod calls;
pub(crate) mod conversion;
pub(crate) mod former;
mod line;
mod name_words;
mod names;
pub(crate) mod spread;
pub(crate) mod wrappers;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use self::line::{JobLine, Line};

/// What a crontab says.
#[derive(Debug, Default)]
pub(crate) struct Crontab {
    pub(crate) entries: Vec<Entry>,
    pub(crate) variables: Vec<Variable>,
    /// Whether it has jobs, but all of them are commented out.
    pub(crate) is_commented_out: bool,
    /// The lines that dlock cannot run.
    pub(crate) errors: Vec<Remark>,
    /// The lines that are probably not meant as they are read.
    pub(crate) warnings: Vec<Remark>,
}

/// A line with a schedule and a command.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) line: usize,
    /// The line of the comment with its name, or else its own line.
    pub(crate) name_line: usize,
    /// The schedule, which may have `~`. It is `None` if the line has an error.
    pub(crate) schedule: Option<String>,
    /// The text that the shell gets.
    pub(crate) command: OsString,
    /// The name and the options in the comment above the line. There are none if that has an error.
    pub(crate) words: Vec<String>,
}

/// A line that sets a variable for the jobs below it.
#[derive(Clone, Debug)]
pub(crate) struct Variable {
    pub(crate) line: usize,
    pub(crate) name: String,
    pub(crate) value: OsString,
}

/// A message about a line. The first line has the number 1.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Remark {
    pub(crate) line: usize,
    pub(crate) message: String,
    /// The later lines for which the message holds, too.
    pub(crate) further_lines: Vec<usize>,
}

const NO_NAME: &str =
    "the job has no name; write '# dlock: NAME' directly above it, or let '--add-names' propose names";

const STRAY_NAME: &str = "this name belongs to no job; move it directly above the line of its job";

impl Crontab {
    /// Parses the text of a file. A line with an error does not hide the others.
    pub(crate) fn parse(text: &[u8]) -> Self {
        let crontab = Self::of_lines((1..).zip(line::split(text)));
        Self { is_commented_out: crontab.entries.is_empty() && former::has_any(text), ..crontab }
    }

    /// Parses lines with their numbers.
    fn of_lines<'a>(lines: impl Iterator<Item = (usize, &'a [u8])>) -> Self {
        let mut crontab = Self::default();
        let mut comment = None;
        for (number, raw) in lines {
            let line = Line::parse(raw);
            let above = comment.take();
            // A job that is commented out keeps its name.
            if let Some((name_line, _)) = above.filter(|_| !matches!(line, Line::Job(_) | Line::FormerJob)) {
                crontab.warnings.push(Remark::new(name_line, STRAY_NAME));
            }
            match line {
                Line::Blank | Line::Comment | Line::FormerJob => {}
                Line::Name(text) => comment = Some((number, text)),
                Line::Variable { name, .. } if name == "LOGNAME" => {
                    crontab.warnings.push(Remark::new(number, "a crontab cannot set LOGNAME; set it in the command"));
                }
                Line::Variable { name, value } => crontab.variables.push(Variable { line: number, name, value }),
                Line::Job(JobLine { schedule, command, errors }) => {
                    let name_line = above.map_or(number, |(name_line, _)| name_line);
                    let words = crontab.words(above.map(|(_, text)| text), name_line);
                    crontab.entries.push(Entry { line: number, name_line, schedule, command, words });
                    crontab.errors.extend(errors.into_iter().map(|message| Remark::new(number, message)));
                }
                Line::Invalid(message) => crontab.errors.push(Remark::new(number, message)),
            }
        }
        crontab
    }

    /// Returns the words of the comment with the name of a job, or notes an error.
    fn words(&mut self, comment: Option<&[u8]>, line: usize) -> Vec<String> {
        let words = match comment.map(split_words) {
            None => Err(Remark::new(line, NO_NAME)),
            Some(Err(message)) => Err(Remark::new(line, message)),
            Some(Ok(words)) if words.first().is_none_or(|name| name.starts_with('-')) => {
                Err(Remark::new(line, "the name of the job is missing; write '# dlock: NAME [OPTIONS]'"))
            }
            Some(Ok(words)) => Ok(words),
        };
        words.map_err(|error| self.errors.push(error)).unwrap_or_default()
    }
}

impl Remark {
    pub(crate) fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into(), further_lines: Vec::new() }
    }

    /// Joins the remarks that have the same message, and sorts the result by lines.
    pub(crate) fn join(mut remarks: Vec<Self>) -> Vec<Self> {
        remarks.sort_by(|one, other| (&one.message, one.line).cmp(&(&other.message, other.line)));
        remarks.dedup();
        remarks.dedup_by(|later, first| {
            let is_same = later.message == first.message;
            if is_same {
                first.further_lines.extend([later.line].iter().chain(&later.further_lines));
            }
            is_same
        });
        remarks.sort();
        remarks
    }
}

/// Returns the values that the `variables` have in a `line`.
pub(crate) fn variables_above(variables: &[Variable], line: usize) -> BTreeMap<&str, &OsStr> {
    let above = variables.iter().take_while(|variable| variable.line < line);
    above.map(|variable| (&*variable.name, &*variable.value)).collect()
}

/// Returns the shell of a job that has these `variables`.
pub(crate) fn shell<'a>(variables: &BTreeMap<&str, &'a OsStr>) -> &'a OsStr {
    variables.get("SHELL").copied().filter(|shell| !shell.is_empty()).unwrap_or("/bin/sh".as_ref())
}

/// Returns whether a `list` has a `word` between its blanks.
pub(crate) fn is_in(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|known| known == word)
}

/// Splits a name and its options into words, with the quotes of a shell. Nothing is expanded.
pub(crate) fn split_words(text: &[u8]) -> Result<Vec<String>, &'static str> {
    let text = str::from_utf8(text).map_err(|_| "a name and its options must be UTF-8; save the file as UTF-8")?;
    shlex::split(text).ok_or("a quote is not closed; close it, or write '\\' before it")
}

#[cfg(test)]
mod tests {
    use super::Crontab;

    #[test]
    fn a_name_belongs_to_the_line_directly_below_it() {
        let text = "# dlock: a --note 'x y' # why\n@daily one\n#dlock:old\n#@daily old\n@daily two\n# dlock: far\n# a note\n@daily three\n";
        let crontab = Crontab::parse(text.as_bytes());
        let words: Vec<_> = crontab.entries.iter().map(|entry| (entry.line, entry.words.join("|"))).collect();
        assert_eq!(words, [(2, "a|--note|x y".into()), (5, String::new()), (8, String::new())]);
        assert_eq!(crontab.errors.iter().map(|error| error.line).collect::<Vec<_>>(), [5, 8]);
        assert_eq!(crontab.warnings.iter().map(|warning| warning.line).collect::<Vec<_>>(), [6]);
    }

    #[test]
    fn the_marks_of_other_editors_change_nothing() {
        let parse = |text: &str| format!("{:?}", Crontab::parse(text.as_bytes()));
        let plain = parse("A=b\n\n# dlock: a\n0 3 * * * job\n");
        assert_eq!(parse("\u{feff}A=b\r\n\r\n\t#\tdlock:\ta\r\n 0\t3  *\t* *\tjob"), plain);
    }
}
