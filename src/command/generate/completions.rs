//! Generates the completion scripts.
//!
//! The script of clap completes subcommands and options. The parts here add keys, and the command after `--`. `dlock
//! keys` decides which word of a line is a key, because it parses the line as dlock does.

use clap::Command;
use clap_complete::Shell;

use crate::cli::{self, parser};

/// The addition for bash: completes keys and commands, and calls the function of clap for everything else.
///
/// - bash splits words at colons and keeps their quotes, so dlock parses the whole line.
/// - If no key matches, bash must not offer file names either, hence `compopt`.
/// - If the package bash-completion is loaded, it completes the arguments of the command.
const BASH: &str = r#"
_dlock_word() {
    local offered i
    COMPREPLY=()
    if offered=$(command dlock keys --bash="$2" -- "${COMP_LINE:0:COMP_POINT}" 2>/dev/null); then
        compopt +o default +o bashdefault
        [[ -z $offered ]] || mapfile -t COMPREPLY <<<"$offered"
        return
    fi
    for ((i = 1; i < COMP_CWORD; i++)); do
        [[ ${COMP_WORDS[i]} == -- ]] || continue
        if declare -F _command_offset >/dev/null; then
            _command_offset $((i + 1))
        elif ((COMP_CWORD == i + 1)); then
            mapfile -t COMPREPLY < <(compgen -c -- "$2")
        fi
        return
    done
    _dlock "$@"
}
"#;

/// The addition for zsh: functions for the arguments whose places clap knows.
///
/// - zsh calls the function again for each of its matchers if it finds nothing. The keys are kept for a second, so that
///   an unreachable store is only tried once.
/// - `_arguments` drops the position of the `--` before the command.
const ZSH: &str = r#"
_dlock_keys() {
    zmodload -F zsh/datetime p:EPOCHREALTIME
    if [[ "$_dlock_typed" != "$_dlock_asked" ]] || (( EPOCHREALTIME - _dlock_heard > 1 )); then
        typeset -g _dlock_asked="$_dlock_typed"
        typeset -ga _dlock_offered
        _dlock_offered=(${(f)"$(command dlock keys -- "${(@Q)_dlock_typed}" 2>/dev/null)"})
        typeset -gF _dlock_heard=EPOCHREALTIME
    fi
    local expl
    _wanted keys expl key compadd -a _dlock_offered
}

_dlock_command() {
    local expl
    local -i dashes=$_dlock_typed[(i)--]
    if (( dashes < $#_dlock_typed )); then
        words=("${(@)_dlock_typed[dashes+1,-1]}")
        CURRENT=$#words
        _normal -p dlock
    else
        _wanted options expl 'before the command' compadd -- --
    fi
}
"#;

/// The addition at the start of clap's function for zsh: saves the line up to the cursor before `_arguments` changes
/// it.
const ZSH_TYPED: &str = r#"
    local -a _dlock_typed=("${(@)words[1,CURRENT-1]}" "$PREFIX")"#;

/// The addition for fish, which quotes and filters keys itself, but must be told that they are not files.
///
/// - fish does not quote a leading `~` unless the user has begun to type the word. Such keys are left out for an empty
///   word, because the shell would expand the `~`.
const FISH: &str = r#"
function __fish_dlock_at_key
    set -l typed (commandline -ct)
    set -g __fish_dlock_offered (command dlock keys -- (commandline -opc) "$typed" 2>/dev/null)
    set -l at_key $status
    test -n "$typed"
    or set -g __fish_dlock_offered (string match -v '~*' -- $__fish_dlock_offered)
    return $at_key
end

function __fish_dlock_at_command
    __fish_dlock_using_subcommand VERBS
    and contains -- -- (commandline -opc)
end

function __fish_dlock_command
    set -l words (commandline -opc)
    set -e words[1..(contains -i -- -- $words)]
    complete -C (string join ' ' -- (string escape -- $words) (commandline -ct))
end

complete -c dlock -n __fish_dlock_at_key -k -f -a '$__fish_dlock_offered'
complete -c dlock -n __fish_dlock_at_command -f -a '(__fish_dlock_command)'
"#;

/// Returns the completion script for a shell.
pub(crate) fn completions(shell: Shell) -> String {
    let mut dlock = visible_commands();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut dlock, "dlock", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    match shell {
        Shell::Bash => {
            let (functions, register) = script.split_at(script.rfind("\nif ").unwrap_or(script.len()));
            format!("{functions}{BASH}{}", register.replace("complete -F _dlock ", "complete -F _dlock_word "))
        }
        Shell::Zsh => {
            let script: String = script.lines().map(|line| zsh_argument(line) + "\n").collect();
            let (functions, register) = script.split_at(script.rfind("\nif ").unwrap_or(script.len()));
            let header = "\n_dlock() {";
            format!("{}{ZSH}{register}", functions.replacen(header, &format!("{header}{ZSH_TYPED}"), 1))
        }
        Shell::Fish => {
            let runs_command = |verb: &&Command| verb.get_positionals().any(clap::Arg::is_last_set);
            let verbs: Vec<&str> = dlock.get_subcommands().filter(runs_command).map(Command::get_name).collect();
            let script: String = script.lines().map(|line| fish_option(line) + "\n").collect();
            script + &FISH.replace("VERBS", &verbs.join(" "))
        }
        _ => script,
    }
}

/// Returns the definition of the command line without `keys`, which only scripts use.
fn visible_commands() -> Command {
    let all = cli::definition();
    let verbs = all.get_subcommands().filter(|verb| verb.get_name() != "keys").cloned();
    let dlock = Command::new("dlock").version(env!("CARGO_PKG_VERSION")).disable_help_subcommand(true);
    dlock.args(all.get_arguments().cloned()).subcommands(verbs)
}

/// Adds the keys to a line of clap's script for fish if its option takes one. Fish would offer files.
fn fish_option(line: &str) -> String {
    let takes_key = parser::KEY_ARGUMENTS.iter().any(|name| line.contains(&format!(" -l {name} ")));
    match line.strip_suffix(" -r") {
        Some(option) if takes_key => {
            format!("{option} -x -k -a '(__fish_dlock_at_key; string join \\n -- $__fish_dlock_offered)'")
        }
        _ => line.to_owned(),
    }
}

/// Replaces the default action in a line of clap's script for zsh.
///
/// The line describes an argument as `'NAME -- HELP:ACTION'`, and an option as `'--NAME=[HELP]:VALUE:ACTION'`.
fn zsh_argument(line: &str) -> String {
    let name = match line.split_once("=[") {
        Some((option, _)) => option.rsplit("--").next().unwrap_or_default(),
        None => line.split(" -- ").next().unwrap_or_default().trim_start_matches(['\'', '*', ':']),
    };
    let action = match name {
        "command" => "_dlock_command",
        name if parser::KEY_ARGUMENTS.contains(&name) => "_dlock_keys",
        _ => return line.to_owned(),
    };
    line.replace(":_default' \\", &format!(":{action}' \\"))
}
