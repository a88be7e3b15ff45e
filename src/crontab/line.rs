//! Parses one line of a crontab. No message quotes a value or a command, which may contain a secret.

use std::borrow::Cow;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::spread;
use crate::job::{Expression, is_jenkins_hash};

pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// What begins the comment with the name of a job.
const NAME_MARK: &[u8] = b"dlock:";

/// The longest command in bytes. Linux passes no longer argument than 128 KiB to the shell.
const MAX_COMMAND: usize = 100_000;

/// The kinds of lines.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line<'a> {
    Blank,
    Comment,
    /// A job that is commented out.
    FormerJob,
    /// The comment that names a job, with the text after its mark.
    Name(&'a [u8]),
    Variable {
        name: String,
        value: OsString,
    },
    Job(JobLine),
    Invalid(&'static str),
}

/// A line that begins like a schedule.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct JobLine {
    /// This is `None` if the line has errors.
    pub(super) schedule: Option<String>,
    /// This is empty if it is not known where the command begins.
    pub(super) command: OsString,
    pub(super) errors: Vec<String>,
}

/// Returns the lines of a text, each with its line end.
pub(super) fn split(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).split_inclusive(|byte| *byte == b'\n')
}

impl<'a> Line<'a> {
    pub(super) fn parse(raw: &'a [u8]) -> Self {
        let line = without_end(raw).trim_ascii_start();
        if line.contains(&b'\r') || line.contains(&0) {
            return Self::Invalid(
                "the line has a carriage return or a zero byte; save the file as plain text in UTF-8",
            );
        }
        if let Some(comment) = line.strip_prefix(b"#") {
            return match comment.trim_ascii_start().split_at_checked(NAME_MARK.len()) {
                Some((mark, text)) if mark.eq_ignore_ascii_case(NAME_MARK) => Self::Name(text),
                _ if begins_job(uncommented(comment)) => Self::FormerJob,
                _ => Self::Comment,
            };
        }
        match (line.first(), assignment(line)) {
            (None, _) => Self::Blank,
            (_, Some((name, text))) => match value(text) {
                Some(value) => Self::Variable { name: name.into(), value: OsString::from_vec(value.into()) },
                None => Self::Invalid(
                    "a value that begins with a quote must end with that quote; move a comment to a line of its own",
                ),
            },
            _ if begins_job(line) => Self::Job(job(line)),
            (Some(b'"' | b'\''), _) => Self::Invalid("the line begins with a quote; write a variable as 'NAME=VALUE'"),
            _ if first_word(line).0 == b"export" => Self::Invalid("a crontab has no 'export'; write 'NAME=VALUE'"),
            _ => Self::Invalid(
                "this is neither a job nor a variable; write five time fields and a command, or begin the line with '#'",
            ),
        }
    }
}

/// Returns the line of a job without the first word of its command.
pub(super) fn without_user(raw: &[u8]) -> Vec<u8> {
    let line = without_end(raw);
    let (_, command) = split_schedule(line.trim_ascii_start());
    [&line[..line.len() - command.len()], first_word(command).1, &raw[line.len()..]].concat()
}

fn without_end(raw: &[u8]) -> &[u8] {
    let line = raw.strip_suffix(b"\n").unwrap_or(raw);
    line.strip_suffix(b"\r").unwrap_or(line)
}

pub(super) fn uncommented(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| b"# \t".contains(byte)).count()..]
}

fn begins_job(line: &[u8]) -> bool {
    matches!(line.first(), Some(b'0'..=b'9' | b'*' | b'@' | b'~'))
        || str::from_utf8(first_word(line).0).is_ok_and(is_jenkins_hash)
}

/// Returns the name of a variable and the text after its `=`, if the line sets one.
fn assignment(line: &[u8]) -> Option<(&str, &[u8])> {
    let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b'=' || byte.is_ascii_whitespace())?);
    let name = str::from_utf8(name).ok().filter(|name| !name.is_empty() && !name.starts_with(['"', '\'']))?;
    Some((name, rest.trim_ascii_start().strip_prefix(b"=")?))
}

/// Returns the value in the text after `=`, or `None` if its quotes are wrong.
fn value(text: &[u8]) -> Option<&[u8]> {
    let plain = text.trim_ascii();
    let [quote @ (b'"' | b'\''), rest @ ..] = plain else { return Some(plain) };
    let inside = rest.strip_suffix(&[*quote]).filter(|inside| !inside.contains(quote))?;
    // cron removes blanks at the end even inside quotes, and then a second pair of quotes.
    Some(match inside.trim_ascii_end() {
        [first @ (b'"' | b'\''), innermost @ .., last] if first == last => innermost,
        inside => inside,
    })
}

/// Parses the line of a job, and finds all its errors.
fn job(line: &[u8]) -> JobLine {
    let (fields, rest) = split_schedule(line);
    let schedule = fields.join(" ");
    let refuse = |error: &str| JobLine { schedule: None, command: OsString::new(), errors: vec![error.into()] };
    let mut errors = if schedule.eq_ignore_ascii_case("@reboot") {
        vec!["'@reboot' has no time that hosts could share; start that command with the host, as a service".into()]
    } else if fields.len() > 5 {
        vec!["the schedule has six fields or more; give five, without seconds and years".into()]
    } else if schedule.contains('\u{a0}') {
        return refuse("the schedule has a no-break space (U+00A0); separate its fields with blanks");
    } else if rest.is_empty() {
        return refuse("the line has too few words; write five time fields, and then the command");
    } else if fields.iter().any(|field| field.contains(['=', ':'])) {
        return refuse("the schedule has too few fields; give five before the command");
    } else {
        // The key only selects among valid values.
        let resolved = spread::resolve(&schedule, "");
        Expression::errors(&resolved).iter().map(|error| error.replace(&resolved, &schedule)).collect()
    };
    let command = OsString::from_vec(command(rest, &mut errors));
    JobLine { schedule: errors.is_empty().then_some(schedule), command, errors }
}

/// Returns the fields of a schedule, with any beyond the fifth, and the text after them.
fn split_schedule(line: &[u8]) -> (Vec<Cow<'_, str>>, &[u8]) {
    let count = if line.starts_with(b"@") { 1 } else { 5 };
    let mut fields = Vec::new();
    let mut rest = line;
    while fields.len() < count || (5..7).contains(&fields.len()) && is_field(first_word(rest).0) {
        let (field, after) = first_word(rest);
        fields.push(String::from_utf8_lossy(field));
        rest = after;
    }
    (fields, rest)
}

/// Returns the first word of a text, and the text after its blanks.
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = text.split_at(text.iter().position(u8::is_ascii_whitespace).unwrap_or(text.len()));
    (word, rest.trim_ascii_start())
}

/// Returns whether the first word of a command is rather a further field of the schedule.
fn is_field(word: &[u8]) -> bool {
    let is_numeric = !word.is_empty() && word.iter().all(|byte| byte.is_ascii_digit() || b"*?/,-".contains(byte));
    // A single letter may be a program such as w(1).
    let is_weekday = |word: &str| word.len() >= 3 && Expression::parse(&format!("* * * * {word}")).is_ok();
    is_numeric && !word.starts_with(b"/") || str::from_utf8(word).is_ok_and(is_weekday)
}

/// Returns the text that cron passes to the shell. A backslash before `%` or before another backslash is removed.
fn command(text: &[u8], errors: &mut Vec<String>) -> Vec<u8> {
    let mut command = Vec::new();
    if text.len() > MAX_COMMAND {
        errors.push(format!("the command is longer than {MAX_COMMAND} bytes; put it into a script"));
        return command;
    }
    let mut has_percent = false;
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        has_percent |= byte == b'%';
        command.push(bytes.next_if(|next| byte == b'\\' && b"%\\".contains(next)).unwrap_or(byte));
    }
    if has_percent {
        errors.push("cron ends a command at '%'; write '\\%', and pass input to the command with a pipe".into());
    }
    command
}

#[cfg(test)]
mod tests {
    use super::{JobLine, Line};

    #[test]
    fn a_value_is_read_as_cron_reads_it() {
        for (line, value) in [
            ("A=b", "b"),
            ("  A = b c ", "b c"),
            ("A=$HOME/x # y", "$HOME/x # y"),
            ("A=' b '", " b"),
            ("A=\"it's\" ", "it's"),
            ("A=x\"y\"", "x\"y\""),
            ("A=50\\% %", "50\\% %"),
            ("A=\"' b ' \"", " b "),
            ("A==", "="),
            ("A=", ""),
            ("A=''", ""),
        ] {
            assert_eq!(
                Line::parse(line.as_bytes()),
                Line::Variable { name: "A".into(), value: value.into() },
                "{line}"
            );
        }
        for line in ["A=\"b\" # c", "A=\"a\\\"b\"", "A='b", "A=\"", "export A=b", "=b", "{% if a %}", "a\rb"] {
            assert!(matches!(Line::parse(line.as_bytes()), Line::Invalid(_)), "{line}");
        }
    }

    #[test]
    fn a_command_is_read_as_cron_reads_it() {
        for (line, command) in [
            ("0 3 * * * A=b job # note ", "A=b job # note "),
            ("0 3 * * * date +\\%F", "date +%F"),
            ("0 3 * * * grep 'a\\\\.b\\n' \\", "grep 'a\\.b\\n' \\"),
            ("0 3 * * * 2>/dev/null job", "2>/dev/null job"),
            ("0 3 * * * /1/2", "/1/2"),
            ("0 3 * * * w", "w"),
        ] {
            let job = JobLine { schedule: Some("0 3 * * *".into()), command: command.into(), errors: Vec::new() };
            assert_eq!(Line::parse(line.as_bytes()), Line::Job(job), "{line}");
        }
    }

    #[test]
    fn a_line_that_dlock_cannot_run_gets_its_reason() {
        for (line, reason) in [
            ("0 3 * * * date +%F", "at '%'"),
            ("0 3 * * * a\\\\%b", "at '%'"),
            ("@reboot job", "'@reboot'"),
            ("0 30 3 * * * job", "six fields"),
            ("0 0 3 * * MON-FRI job", "six fields"),
            ("0 0 3 * * ? job", "six fields"),
            ("0 3 * * * 2027 job", "six fields"),
            ("0 3 * * /bin/job", "too few words"),
            ("@daily", "too few words"),
            ("0\u{a0}3 * * * job", "no-break space"),
            ("0 3 * * /bin/job now", "invalid weekday '/bin/job'"),
            ("0 3 * * TOKEN=secret job", "too few fields"),
            ("*/90 * * * * job", "a step of at most 60"),
            ("H/15 * * * * job", "write '~'"),
            ("~ 3 ~ * * job", "month '~' in the schedule '~ 3 ~ * *'; '~' works only in the minute and the hour"),
        ] {
            let parsed = Line::parse(line.as_bytes());
            assert!(
                matches!(&parsed, Line::Job(job) if job.errors.len() == 1 && job.errors[0].contains(reason)),
                "{line}: {parsed:?}"
            );
        }
    }
}
