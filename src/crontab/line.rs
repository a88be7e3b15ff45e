//! Parses one line of a crontab. No message quotes a value or a command, which may contain a secret.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use crate::job::Expression;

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
    Variable(String, OsString),
    /// A line that begins like a schedule. It has that schedule and a command, or an error.
    Job(Result<(String, OsString), String>),
    Invalid(&'static str),
}

/// Returns the lines of a text, each with its line end.
pub(super) fn split(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text).split_inclusive(|byte| *byte == b'\n')
}

impl<'a> Line<'a> {
    pub(super) fn parse(raw: &'a [u8]) -> Self {
        let line = raw.strip_suffix(b"\n").unwrap_or(raw);
        let line = line.strip_suffix(b"\r").unwrap_or(line).trim_ascii_start();
        if line.contains(&b'\r') || line.contains(&0) {
            return Self::Invalid(
                "the line has a carriage return or a zero byte; save the file as plain text in UTF-8",
            );
        }
        if let Some(comment) = line.strip_prefix(b"#") {
            return match comment.trim_ascii_start().split_at_checked(NAME_MARK.len()) {
                Some((mark, text)) if mark.eq_ignore_ascii_case(NAME_MARK) => Self::Name(text),
                _ if comment.iter().find(|byte| !b"# \t".contains(byte)).is_some_and(begins_job) => Self::FormerJob,
                _ => Self::Comment,
            };
        }
        match (line.first(), assignment(line)) {
            (None, _) => Self::Blank,
            (_, Some((name, text))) => match value(text) {
                Some(value) => Self::Variable(name.into(), OsString::from_vec(value.into())),
                None => Self::Invalid(
                    "a value that begins with a quote must end with that quote; move a comment to a line of its own",
                ),
            },
            (Some(first), _) if begins_job(first) => Self::Job(job(line)),
            (Some(b'"' | b'\''), _) => Self::Invalid("the line begins with a quote; write a variable as 'NAME=VALUE'"),
            _ if first_word(line).0 == b"export" => Self::Invalid("a crontab has no 'export'; write 'NAME=VALUE'"),
            _ => Self::Invalid(
                "this is neither a job nor a variable; write five time fields and a command, or begin the line with '#'",
            ),
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "its callers have a reference")]
const fn begins_job(first: &u8) -> bool {
    matches!(first, b'0'..=b'9' | b'*' | b'@')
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

/// Returns the schedule and the command of a job.
fn job(line: &[u8]) -> Result<(String, OsString), String> {
    let mut fields = Vec::new();
    let mut rest = line;
    for _ in 0..if line.starts_with(b"@") { 1 } else { 5 } {
        let (field, after) = first_word(rest);
        fields.push(String::from_utf8_lossy(field));
        rest = after;
    }
    let schedule = fields.join(" ");
    if schedule.eq_ignore_ascii_case("@reboot") {
        return Err(
            "'@reboot' has no time that hosts could share; start that command with the host, as a service".into()
        );
    }
    if fields.len() > 1 && is_field(first_word(rest).0) {
        return Err("the schedule has six fields or more; give five, without seconds and years".into());
    }
    if schedule.contains('\u{a0}') {
        return Err("the schedule has a no-break space (U+00A0); separate its fields with blanks".into());
    }
    if rest.is_empty() {
        return Err("the line has too few words; write five time fields, and then the command".into());
    }
    if fields.iter().any(|field| field.contains(['=', ':'])) {
        return Err("the schedule has too few fields; give five before the command".into());
    }
    Expression::parse(&schedule)?;
    Ok((schedule, OsString::from_vec(command(rest)?)))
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
fn command(text: &[u8]) -> Result<Vec<u8>, String> {
    if text.len() > MAX_COMMAND {
        return Err(format!("the command is longer than {MAX_COMMAND} bytes; put it into a script"));
    }
    let mut command = Vec::new();
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b'%' => {
                return Err("cron ends a command at '%'; write '\\%', and pass input to the command with a pipe".into());
            }
            b'\\' => command.push(bytes.next_if(|next| b"%\\".contains(next)).unwrap_or(byte)),
            _ => command.push(byte),
        }
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::Line;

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
            assert_eq!(Line::parse(line.as_bytes()), Line::Variable("A".into(), value.into()), "{line}");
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
            assert_eq!(Line::parse(line.as_bytes()), Line::Job(Ok(("0 3 * * *".into(), command.into()))), "{line}");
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
        ] {
            let parsed = Line::parse(line.as_bytes());
            assert!(matches!(&parsed, Line::Job(Err(message)) if message.contains(reason)), "{line}: {parsed:?}");
        }
    }
}
