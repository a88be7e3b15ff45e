//! Tells commands apart by their programs and scripts. Two jobs that share a key differ in these.

use std::ffi::{OsStr, OsString};

use crate::model::OwnerInfo;

/// The programs that only run the script which follows them, without the numbers of their versions.
const INTERPRETERS: [&str; 10] = ["sh", "bash", "dash", "ash", "zsh", "python", "perl", "ruby", "node", "php"];

const SCRIPT_ENDINGS: [&str; 6] = [".py", ".pl", ".rb", ".js", ".mjs", ".php"];

/// The programs that run the command which follows their options.
const WRAPPERS: [&str; 10] = ["chronic", "env", "exec", "ionice", "nice", "nohup", "stdbuf", "sudo", "time", "timeout"];

/// The words in a script that the shell handles itself.
const NO_PROGRAMS: [&str; 9] = ["cd", "echo", "exit", "export", "false", "printf", "read", "set", "true"];

const QUOTES: [char; 2] = ['\'', '"'];

/// Returns whether a run does no work. Users record a scheduled time as done with the program `true`.
pub(crate) fn is_placeholder(run: &OwnerInfo) -> bool {
    run.program.as_deref() == Some("true")
}

/// Returns a checksum of the programs that a command runs, or `None` if it has none.
pub(crate) fn checksum(program: &OsStr, arguments: &[OsString]) -> Option<u16> {
    let mut words = vec![program.to_string_lossy()];
    words.extend(arguments.iter().map(|word| word.to_string_lossy()));
    let words: Vec<&str> = words.iter().map(|word| &**word).collect();
    checksum_of(&programs(&words))
}

/// Returns a checksum of the programs in a line of shell with their paths, and of its [`directories`].
pub(crate) fn checksum_with_paths(script: &str) -> Option<u16> {
    let mut words: Vec<&str> = directories(script).collect();
    words.extend(paths(&["sh", "-c", script]));
    // Older versions have stored `flock` itself as the program, so only this checksum looks behind it.
    for command in commands(script) {
        let all: Vec<&str> = command.split_whitespace().map(|word| word.trim_matches(QUOTES)).collect();
        let after_flock = all.iter().copied().skip_while(|word| file_name(word) != "flock").skip(1);
        let is_option = |word: &&str| word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
        words.extend(paths(&after_flock.skip_while(is_option).skip(1).skip_while(is_option).collect::<Vec<_>>()));
    }
    checksum_of(&words)
}

/// Returns a checksum of these words, or `None` if there is none.
pub(crate) fn checksum_of(words: &[&str]) -> Option<u16> {
    let text = words.join(" ");
    if text.is_empty() {
        return None;
    }
    // A script may have a secret where a name is expected. So few bits do not give it away.
    let [high, low, ..] = crc32fast::hash(text.as_bytes()).to_be_bytes();
    Some(u16::from_be_bytes([high, low]))
}

/// Returns the directory of each `cd` in a line of shell, also in the script of a further shell.
pub(crate) fn directories(script: &str) -> impl Iterator<Item = &str> {
    script.split([';', '&', '|', '\n']).filter_map(|command| {
        let is_word = |at: usize| at == 0 || command[..at].ends_with([' ', '\t', '(', '\'', '"']);
        let (at, _) = command.match_indices("cd ").find(|(at, _)| is_word(*at))?;
        let directory = command[at + "cd ".len()..].trim().trim_matches(QUOTES);
        Some(directory.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(directory))
    })
}

/// Returns the names of the programs and scripts that a command runs.
fn programs<'a>(words: &[&'a str]) -> Vec<&'a str> {
    paths(words).into_iter().map(file_name).collect()
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the programs and scripts that a command runs, as it names them. Other arguments may change from run to run.
fn paths<'a>(words: &[&'a str]) -> Vec<&'a str> {
    let is_interpreter = |path| INTERPRETERS.contains(&file_name(path).trim_end_matches(|c: char| !c.is_alphabetic()));
    let is_no_program =
        |word: &&str| word.contains('=') || word.starts_with(|c: char| "-<>".contains(c) || c.is_ascii_digit());
    let is_script = |word: &&str| SCRIPT_ENDINGS.iter().any(|ending| word.ends_with(ending));
    let mut words = words;
    while let [wrapper, arguments @ ..] = words
        && WRAPPERS.contains(&file_name(wrapper))
    {
        words = &arguments[arguments.iter().copied().take_while(is_no_program).count()..];
    }
    let [program, ref arguments @ ..] = *words else { return Vec::new() };
    let (options, operands) = arguments.split_at(arguments.iter().take_while(|word| word.starts_with('-')).count());
    let has_option = |letter| options.iter().any(|word| !word.starts_with("--") && word.ends_with(letter));
    match (file_name(program), operands.first()) {
        (name, Some(script)) if name.ends_with("sh") && has_option('c') => {
            let words_of = |command: &'a str| command.split_whitespace().skip_while(is_no_program).collect::<Vec<_>>();
            commands(script)
                .flat_map(|command| paths(&words_of(command)))
                .filter(|path| !NO_PROGRAMS.contains(&file_name(path)))
                .collect()
        }
        (name, Some(script)) if is_interpreter(program) && (options.is_empty() || name.ends_with("sh")) => {
            vec![script]
        }
        (name, Some(module)) if name.starts_with("python") && has_option('m') => vec![module],
        // Only its ending tells a script from the value of an option.
        _ if is_interpreter(program) => {
            let operand = operands.iter().copied().find(|word| !is_no_program(word));
            vec![operand.filter(is_script).unwrap_or(program)]
        }
        _ => vec![program],
    }
}

/// Splits a shell script into its commands.
fn commands(script: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    script.split(move |character| {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
        quote.is_none() && ";&|\n".contains(character)
    })
}

#[cfg(test)]
mod tests {
    use super::{checksum_with_paths, programs};

    #[test]
    fn the_lines_of_two_applications_differ_in_a_path_or_in_their_directory() {
        for (one, other, is_same) in [
            ("/srv/shop/backup", "/srv/blog/backup", false),
            ("cd /srv/shop && ./backup", "cd /srv/blog && ./backup", false),
            ("cd '/srv/my shop'; make", "cd '/srv/my blog'; make", false),
            ("(cd /srv/shop && make) >log", "(cd /srv/blog && make) >log", false),
            ("/bin/bash -l -c 'cd /srv/shop && ./backup'", "/bin/bash -l -c 'cd /srv/blog && ./backup'", false),
            (". ./profile; cd /srv/shop && make", ". ./profile; cd /srv/blog && make", false),
            ("flock -w 5 a.lock /srv/shop/backup", "flock -w 5 a.lock /srv/blog/backup", false),
            ("flock -n a.lock -c '/srv/shop/backup -v'", "flock -n a.lock -c '/srv/blog/backup -v'", false),
            ("flock -n web1.lock backup web1", "flock -n web2.lock backup web2", true),
            ("nice php /srv/shop/artisan backup", "nice php /srv/blog/artisan backup", false),
            ("cd /srv/shop && ./backup --all >a.log", "cd \"/srv/shop/\" && ./backup --host web2", true),
        ] {
            assert_eq!(checksum_with_paths(one) == checksum_with_paths(other), is_same, "{one}");
        }
    }

    #[test]
    fn many_wrappers_need_no_deep_stack() {
        assert_eq!(checksum_with_paths(&("nice ".repeat(19_000) + "job")), checksum_with_paths("job"));
    }

    #[test]
    fn a_command_is_known_by_its_programs_and_scripts() {
        for (command, names) in [
            (&["/usr/bin/report", "--date", "2027-01-01"][..], &["report"][..]),
            (&["/bin/sh", "-c", "LANG=C report --all >/srv/report.txt 2>&1"], &["report"]),
            (&["sh", "-c", "cd /srv && python3.12 bin/import.py | gzip"], &["import.py", "gzip"]),
            (&["bash", "vacuum.sh", "orders"], &["vacuum.sh"]),
            (&["nice", "-n", "10", "timeout", "1h", "env", "A=1", "vacuum", "orders"], &["vacuum"]),
            (&["bash", "-lc", "exec psql -c 'vacuum; analyze' &>log"], &["psql"]),
            (&["sh", "-e", "vacuum.sh"], &["vacuum.sh"]),
            (&["python3", "-m", "jobs"], &["jobs"]),
            (&["python3", "-u", "bin/a.py", "2027-01-01"], &["a.py"]),
            (&["php", "-d", "memory_limit=1G", "cron.php"], &["cron.php"]),
            (&["python3", "-u", "job", "bundle-1.js"], &["python3"]),
            (&["perl", "-e", "print 1"], &["perl"]),
        ] {
            assert_eq!(programs(command), names);
        }
    }
}
