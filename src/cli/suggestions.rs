//! Explains an invalid command line in one line, if possible with the corrected command line.
//!
//! A correction is only suggested if it parses. All lists of words here begin with the name of the program.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory};

use super::args::{Cli, is_option};
use super::lease_args;

/// The subcommands that run a command.
const WITH_COMMAND: [&str; 2] = ["run", "guard"];

/// Returns the message for an error of clap about `args`.
pub(super) fn explain(error: &clap::Error, args: &[OsString]) -> String {
    with_two_dashes(args)
        .or_else(|| flock_option(error, args))
        .or_else(|| with_dashes(args))
        .or_else(|| with_time(args))
        .or_else(|| with_key(args))
        .or_else(|| with_quotes(args))
        .or_else(|| with_verb_first(args))
        .or_else(|| without_descriptor(args))
        .or_else(|| with_verb(args))
        .or_else(|| foreign_verb(error))
        .or_else(|| with_verb_and_dashes(error, args))
        .or_else(|| with_command(error, args))
        .or_else(|| with_run_for_acquire(args))
        .or_else(|| with_one_key(error, args))
        .or_else(|| with_one_option(error))
        .or_else(|| with_zero_wait(error, args))
        .unwrap_or_else(|| one_line(error, args))
}

/// Returns the word that stands in the place of the subcommand, if that word is the error.
pub(super) fn unknown_verb(error: &clap::Error) -> Option<&str> {
    context(error, ContextKind::InvalidSubcommand).filter(|_| error.kind() == ErrorKind::InvalidSubcommand)
}

/// Returns the option or the word that clap did not expect, if that is the error.
fn unknown_argument(error: &clap::Error) -> Option<&str> {
    context(error, ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)
}

fn context(error: &clap::Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        _ => None,
    }
}

/// Suggests a line with two dashes before a long option. With one dash, its letters are read as short options.
fn with_two_dashes(args: &[OsString]) -> Option<String> {
    let is_long = |word: &str| word.len() > 3 && !word.starts_with("--") && word.starts_with('-') && is_option(word);
    let at = args.iter().take_while(|word| *word != "--").position(|word| word.to_str().is_some_and(is_long))?;
    let mut words = args.to_vec();
    words[at] = format!("-{}", args[at].to_str()?).into();
    is_valid(&words).then(|| format!("a long option has two dashes; write: {}", line(&words)))
}

/// Names the way in dlock for an option of flock(1) that has no equivalent.
fn flock_option(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let verb = verb_position(args).map(|at| &args[at]);
    if verb.is_some_and(|verb| !["run", "acquire", "release"].iter().any(|name| verb == name)) {
        return None;
    }
    // Without a subcommand, clap stops at the first option.
    let as_run = if verb.is_none() { matches(&inserted(args, 1, "run")).err() } else { None };
    let option = unknown_argument(as_run.as_ref().unwrap_or(error))?;
    Some(format!("flock's '{option}' has no equivalent; {}", lease_args::replacement(option)?))
}

/// Suggests a line with `--` or `-c` before the command, if only that is missing.
fn with_dashes(args: &[OsString]) -> Option<String> {
    let words = insert_dashes(args)?;
    // A single word with a blank is rather a line of shell than the name of a program.
    let at = args.len() - 1;
    let with_shell = inserted(args, at, "-c");
    if words[at] == "--" && args[at].as_encoded_bytes().contains(&b' ') && is_valid(&with_shell) {
        return Some(format!("'-c' is missing before the shell command; write: {}", line(&with_shell)));
    }
    Some(format!("'--' is missing before the command; write: {}", line(&words)))
}

/// Returns the words with `--` before the command, or `None` if that does not make them valid.
fn insert_dashes(args: &[OsString]) -> Option<Vec<OsString>> {
    if args.iter().any(|arg| arg == "--") {
        return None;
    }
    let lenient = |verb: Command| {
        verb.mut_arg("command", |command| command.last(false).trailing_var_arg(true).allow_hyphen_values(true))
    };
    let cli = WITH_COMMAND.iter().fold(Cli::command(), |cli, verb| cli.mut_subcommand(verb, lenient));
    let matches = cli.try_get_matches_from(args).ok()?;
    let (_, matches) = matches.subcommand().filter(|(verb, _)| WITH_COMMAND.contains(verb))?;
    let start = args.len() - matches.get_many::<OsString>("command")?.len();
    // A word with a dash is an unknown option, and not a command.
    (!args[start].as_encoded_bytes().starts_with(b"-")).then(|| inserted(args, start, "--"))
}

/// Suggests a line with a time after the last option, if that has none or took the key for its value.
fn with_time(args: &[OsString]) -> Option<String> {
    let (before, command) = args.split_at(args.iter().position(|word| word == "--")?);
    let (last, start) = before.split_last()?;
    let last = last.to_str()?;
    let (option, key, start) = match (last.split_once('='), start.split_last()) {
        (Some((option, key)), _) if option.starts_with("--") => (option, Some(key), start),
        _ if takes_time(last) => (last, None, start),
        (_, Some((option, start))) => (option.to_str()?, Some(last), start),
        _ => return None,
    };
    let is_time = key.is_some_and(|key| key.parse::<f64>().is_ok() || humantime::parse_duration(key).is_ok());
    let end = [option, "10m"].into_iter().chain(key).map(OsString::from);
    let words: Vec<OsString> = start.iter().cloned().chain(end).chain(command.iter().cloned()).collect();
    let is_whole = takes_time(option) && !is_time && is_valid(&words);
    let line = line(&words);
    is_whole.then(|| format!("the time after '{option}' is missing; write, for example: {line}"))
}

/// Returns whether the value of this option is a time.
fn takes_time(option: &str) -> bool {
    let definition = Cli::command();
    let mut arguments = definition.get_subcommands().chain([&definition]).flat_map(Command::get_arguments);
    arguments.any(|argument| {
        let mut longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        let is_meant = longs.any(|long| option == format!("--{long}"))
            || argument.get_short().is_some_and(|short| option == format!("-{short}"));
        is_meant && argument.get_value_names().unwrap_or_default().iter().any(|name| name == "DUR")
    })
}

/// Suggests a line with a key before the command, if only that is missing.
fn with_key(args: &[OsString]) -> Option<String> {
    let at = args.iter().position(|word| word == "--").or_else(|| shell_option_position(args))?;
    let words = inserted(args, at, "KEY");
    is_valid(&words).then(|| format!("the key is missing; write: {}", line(&words)))
}

/// Suggests a line with one word after `-c`, if the user gave several.
fn with_quotes(args: &[OsString]) -> Option<String> {
    let (before, command) = args.split_at(shell_option_position(args)? + 1);
    let [first, second, ..] = command else { return None };
    // After a quoted string, or as a long option, the next word is rather a mistaken option of dlock.
    let is_command = !first.as_encoded_bytes().contains(&b' ') && !second.as_encoded_bytes().starts_with(b"--");
    let words = [before, &[command.join(OsStr::new(" "))]].concat();
    (is_command && is_valid(&words)).then(|| format!("'-c' takes the command as one word; write: {}", line(&words)))
}

/// Suggests a line that begins with the subcommand, if only its options stand before it.
fn with_verb_first(args: &[OsString]) -> Option<String> {
    let at = verb_position(args).filter(|at| *at > 1)?;
    let mut words = args.to_vec();
    words[1..=at].rotate_right(1);
    let words = if is_valid(&words) { words } else { insert_dashes(&words)? };
    Some(format!("options of '{}' go after the verb; write: {}", args[at].to_string_lossy(), line(&words)))
}

/// Suggests `acquire` for a line that locks a file descriptor, as `flock -n 9` does.
fn without_descriptor(args: &[OsString]) -> Option<String> {
    let (number, options) = args.get(1..)?.split_last()?;
    let number: u32 = number.to_str()?.parse().ok()?;
    let options = options.strip_prefix(&["run".into()]).unwrap_or(options);
    let words = [&args[..1], &["acquire".into()], options, &["KEY".into()]].concat();
    is_valid(&words).then(|| {
        format!("dlock locks a name, not the file descriptor {number}; write: lease=$({} --while $$)", line(&words))
    })
}

/// Suggests a line with `run`, if only that is missing. flock(1) needs no subcommand.
fn with_verb(args: &[OsString]) -> Option<String> {
    let words = inserted(args, 1, "run");
    is_run_of_no_verb(&words).then(|| format!("the verb 'run' is missing; write: {}", line(&words)))
}

/// Suggests the subcommand for a name that other tools use.
fn foreign_verb(error: &clap::Error) -> Option<String> {
    let typed = unknown_verb(error)?;
    let suggestion = match typed {
        "lock" | "exec" | "with" | "hold" | "rn" => "'dlock run KEY -- CMD' holds a key while a command runs",
        "list" | "ls" | "ps" | "show" | "who" | "holders" => "'dlock status' shows who holds keys",
        "kill" | "steal" | "break" | "force-unlock" => "'dlock unlock KEY' takes a key away from its holder",
        "rm" | "remove" | "delete" | "clear" => {
            "'dlock unlock KEY' frees a held key, and 'dlock forget KEY' removes the last success, schedule and \
             history of a free key; 'dlock prune' deletes old keys"
        }
        "clean" | "cleanup" | "gc" | "purge" | "expire" => "'dlock prune PATTERN --unused-for DUR' deletes old keys",
        "ack" | "acknowledge" | "skip" | "ignore" => "'dlock dismiss KEY' gives up a failed or missed time of a job",
        "rerun" | "retry" => {
            "to run a failed job again, use 'dlock cron FILE --run NAME', or add '--catch-up' to its 'dlock run'"
        }
        "log" | "logs" => {
            "dlock keeps no output of jobs, so look in the log of the service or in cron's mail; 'dlock history KEY' \
             shows the runs"
        }
        "version" => "'dlock --version' prints the version",
        _ => return None,
    };
    Some(format!("unrecognized verb '{typed}'; {suggestion}"))
}

/// Suggests a line with `run` and `--` for a line of flock(1).
fn with_verb_and_dashes(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let words = insert_dashes(&inserted(args, 1, "run")).filter(|words| is_run_of_no_verb(words))?;
    let Some(word) = unknown_verb(error).filter(|word| !word.contains(['/', '.'])) else {
        return Some(format!("'run' and '--' are missing; write: {}", line(&words)));
    };
    let is_misspelled = error.get(ContextKind::SuggestedSubcommand).is_some();
    (!is_misspelled)
        .then(|| format!("unrecognized verb '{word}'; see 'dlock --help', or if it is a key, write: {}", line(&words)))
}

/// Suggests a line with a command, if only that is missing.
fn with_command(error: &clap::Error, args: &[OsString]) -> Option<String> {
    verb_position(args).filter(|at| WITH_COMMAND.iter().any(|verb| args[*at] == *verb))?;
    let start = args.strip_suffix(&["--".into()]).unwrap_or(args);
    let words = [start, &["--".into(), "CMD".into()]].concat();
    (error.kind() == ErrorKind::MissingRequiredArgument && is_valid(&words))
        .then(|| format!("the command <CMD> is missing; write: {}", line(&words)))
}

/// Suggests `run` for a line that gives a command to `acquire`.
fn with_run_for_acquire(args: &[OsString]) -> Option<String> {
    let at = verb_position(args).filter(|at| args[*at] == "acquire")?;
    let mut words = args.to_vec();
    words[at] = "run".into();
    let words = if is_valid(&words) { words } else { insert_dashes(&words)? };
    Some(format!("'acquire' takes one key and no command; to run a command, write: {}", line(&words)))
}

/// Explains a second word before the `--` of a run.
fn with_one_key(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let word = unknown_argument(error).filter(|word| !word.starts_with('-'))?;
    let is_run = args[verb_position(args)?] == "run" && args.iter().any(|word| word == "--");
    is_run.then(|| {
        format!(
            "unexpected argument '{word}': a run has one KEY; write '-w DUR' to limit the wait, '--also KEY' for a \
             further key, and the command after '--'"
        )
    })
}

/// Says which of two conflicting arguments to keep. flock(1) accepts `-n` together with `-w`.
fn with_one_option(error: &clap::Error) -> Option<String> {
    let mut options = [context(error, ContextKind::InvalidArg)?, context(error, ContextKind::PriorArg)?];
    options.sort_unstable();
    let message = match options {
        ["--nonblock", "--wait <DUR>"] => {
            "'--nonblock' cannot be used with '--wait'; keep '-n' to give up at once, or '-w DUR' to wait that long"
        }
        ["--command <STRING>", "[CMD]..."] => "'-c' cannot be used with a command after '--'; keep one of them",
        _ => return None,
    };
    Some(message.into())
}

/// Suggests `-w 0` to a subcommand that waits, but has no `-n`.
fn with_zero_wait(error: &clap::Error, args: &[OsString]) -> Option<String> {
    let option = unknown_argument(error).filter(|option| ["-n", "--nb", "--nonblock"].contains(option))?;
    let at = args.iter().position(|word| word == option).filter(|_| args.get(1).is_some_and(|verb| verb == "wait"))?;
    let words = [&args[..at], &["-w".into(), "0".into()], &args[at + 1..]].concat();
    is_valid(&words).then(|| format!("'wait' has no '{option}'; write: {}", line(&words)))
}

fn matches(words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    Cli::command().try_get_matches_from(words)
}

fn is_valid(words: &[OsString]) -> bool {
    matches(words).is_ok()
}

/// Returns whether the words are a valid run whose key is not the name of a subcommand.
fn is_run_of_no_verb(words: &[OsString]) -> bool {
    let key = matches(words).ok().and_then(|matches| matches.subcommand()?.1.get_one::<OsString>("key").cloned());
    key.is_some_and(|key| Cli::command().find_subcommand(key).is_none())
}

/// Returns the index of the first word before `--` that is the name of a subcommand.
fn verb_position(args: &[OsString]) -> Option<usize> {
    let definition = Cli::command();
    (1..args.len()).take_while(|at| args[*at] != "--").find(|at| definition.find_subcommand(&args[*at]).is_some())
}

/// Returns the index of `-c`, unless it belongs to the command after `--`.
fn shell_option_position(args: &[OsString]) -> Option<usize> {
    args.iter().take_while(|word| *word != "--").position(|word| word == "-c" || word == "--command")
}

/// Returns the words with `word` at the index `at`.
fn inserted(args: &[OsString], at: usize, word: &str) -> Vec<OsString> {
    let (before, after) = args.split_at(at.min(args.len()));
    [before, &[word.into()], after].concat()
}

/// Joins words to a command line of dlock, with quotes.
fn line(words: &[OsString]) -> String {
    let arguments = words.iter().skip(1).map(|word| quoted(&word.to_string_lossy()));
    ["dlock".to_owned()].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}

/// Quotes a word for a shell if necessary.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "-_./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Returns an error of clap about `args` in one line.
pub(super) fn one_line(error: &clap::Error, args: &[OsString]) -> String {
    let text = error.render().to_string();
    let mut paragraphs = text.split("\n\n");
    let message = paragraphs.next().unwrap_or_default();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    let message: Vec<&str> = message.lines().map(str::trim).collect();
    let verb = args.get(1).and_then(|verb| verb.to_str()).filter(|verb| Cli::command().find_subcommand(verb).is_some());
    let tip = text.lines().find_map(|line| line.trim().strip_prefix("tip: "));
    // This tip would turn a misspelled option into a key or a command.
    let tip = tip.filter(|tip| !tip.starts_with("to pass"));
    let mut tip = tip.map(|tip| format!("; {tip}"));
    // clap lists the most similar verb last. With so many verbs, a third one is only noise.
    if let Some(ContextValue::Strings(verbs)) = error.get(ContextKind::SuggestedSubcommand)
        && let [_, .., second, first] = &verbs[..]
    {
        tip = Some(format!("; some similar verbs exist: '{second}', '{first}'"));
    }
    let help = verb.map_or_else(|| "dlock --help".into(), |verb| format!("dlock {verb} --help"));
    format!("{}{}; see '{help}'", message.join(" "), tip.unwrap_or_default()).replace("subcommand", "verb")
}

#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn a_word_is_quoted_as_a_shell_reads_it() {
        assert_eq!(quoted("a/b-c=1"), "a/b-c=1");
        assert_eq!(quoted("it's $x"), r"'it'\''s $x'");
        assert_eq!(quoted(""), "''");
    }
}
