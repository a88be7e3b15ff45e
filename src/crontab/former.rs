//! Tells a file whose jobs are all commented out from one that is cut off before its first job.

use std::collections::BTreeSet;

use super::line::{self, Line};

/// The most bytes that may stand before a line to comment it out.
const MAX_MARK: usize = 100;

/// Returns whether a `text` has a job that is commented out.
///
/// An example in a header is no such job: it has no name, and follows its explanation.
pub(super) fn has_any(text: &[u8]) -> bool {
    comments(text)
        .any(|(above, comment)| name(above).is_some() || !is_comment(above) && is_job(line::uncommented(comment)))
}

/// Returns whether a `text` has a job of an `earlier` text in its comments, by its name or by its line.
pub(crate) fn has_one_of(text: &[u8], earlier: &[u8]) -> bool {
    let mut names = BTreeSet::new();
    let mut jobs = BTreeSet::new();
    for (above, job) in with_lines_above(earlier).filter(|(_, line)| is_job(line)) {
        names.extend(name(above));
        jobs.insert(job);
    }
    comments(text).any(|(above, comment)| {
        name(above).is_some_and(|name| names.contains(name)) || tails(comment).any(|tail| jobs.contains(tail))
    })
}

/// Returns each line after the line above it, both without their outer blanks.
fn with_lines_above(text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let lines = || line::split(text).map(<[u8]>::trim_ascii);
    [&b""[..]].into_iter().chain(lines()).zip(lines())
}

fn comments(text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    with_lines_above(text).filter(|(_, line)| is_comment(line))
}

fn is_comment(line: &[u8]) -> bool {
    line.starts_with(b"#")
}

fn is_job(line: &[u8]) -> bool {
    matches!(Line::parse(line), Line::Job(job) if job.schedule.is_some())
}

/// Returns the name in a line, even if that is commented out once more.
fn name(line: &[u8]) -> Option<&[u8]> {
    tails(line).filter(|tail| is_comment(tail)).find_map(|tail| match Line::parse(tail) {
        Line::Name(text) => text.split(u8::is_ascii_whitespace).find(|word| !word.is_empty()),
        _ => None,
    })
}

/// Returns what a line may have been before it got a mark such as `#`, `#~ ` or `# DISABLED `.
fn tails(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_start = |at: &usize| *at == 0 || b"# \t".contains(&line[at - 1]);
    (0..line.len().min(MAX_MARK)).filter(is_start).map(|at| &line[at..])
}

#[cfg(test)]
mod tests {
    use super::{has_any, has_one_of};

    const HEADER: &str = "A=b\n\n# * * * * * command\n\n# dlock: old\n#0 2 * * * backup\n";

    #[test]
    fn a_job_is_found_behind_any_mark() {
        let earlier = format!("{HEADER}# dlock: k\n0 3 * * * backup\n");
        for job in [
            "# dlock: k\n#0 3 * * * backup",
            "# dlock: k --attempts 2\r\n# 0 4 * * * backup --full\r\n",
            "\n#0 3 * * * backup\n",
            "## dlock: k\n#0 3 * * * backup\n",
            "#~ # dlock: k\n#~ 0 3 * * * backup\n",
            "#DISABLED # dlock: k\n#DISABLED 0 3 * * * backup\n",
            "# # dlock: k\n# # a note\n# 0 3 * * * backup\n",
        ] {
            assert!(has_any(job.as_bytes()), "{job}");
            assert!(has_one_of(format!("{HEADER}{job}").as_bytes(), earlier.as_bytes()), "{job}");
        }
    }

    #[test]
    fn a_file_that_is_cut_off_has_no_job_of_the_whole_file() {
        let whole = format!("{HEADER}# dlock: k\n0 3 * * * backup\n");
        for end in 0..whole.len() {
            assert!(!has_one_of(&whole.as_bytes()[..end], whole.as_bytes()), "{end}");
        }
        for text in ["", "# dlock: k\n", "# Write '# dlock: NAME'. For example:\n# 0 5 * * 1 tar -c /home\n"] {
            assert!(!has_any(text.as_bytes()), "{text}");
        }
    }
}
