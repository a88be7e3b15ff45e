//! Generates the completion scripts and man pages from the definition of the command line.

mod completions;
mod man_texts;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

pub(super) use self::completions::completions;
use self::man_texts::{COMMON, DLOCK, ENVIRONMENT, FILES, STORES, VERBS};
use crate::cli;
use crate::exit::ExitError;

/// Returns the man page of a subcommand, or of dlock itself.
///
/// # Errors
/// An [`ExitError`] with code 64 if there is no such subcommand.
pub(super) fn man(verb: Option<&str>) -> Result<String, ExitError> {
    let dlock = cli::definition();
    let (command, page) = match verb {
        None => (dlock, DLOCK),
        Some(name) => {
            let page = VERBS.into_iter().find(|(verb, _)| *verb == name);
            let (_, page) = page.ok_or_else(|| ExitError::usage(format!("there is no page for '{name}'")))?;
            (with_globals(&dlock, name), page)
        }
    };
    let man = Man::new(command).section("1").source(format!("dlock {}", env!("CARGO_PKG_VERSION"))).manual("dlock");
    let render = || -> std::io::Result<Vec<u8>> {
        let mut text = Vec::new();
        man.render_title(&mut text)?;
        man.render_name_section(&mut text)?;
        man.render_synopsis_section(&mut text)?;
        let mut description = section("DESCRIPTION");
        for (number, paragraph) in page.about.iter().enumerate() {
            if number > 0 {
                description.control("PP", []);
            }
            description.text([roman(*paragraph)]);
        }
        description.to_writer(&mut text)?;
        man.render_options_section(&mut text)?;
        if verb.is_none() {
            man.render_subcommands_section(&mut text)?;
            list("STORES", &STORES).to_writer(&mut text)?;
        }
        let common = if verb == Some("run") { &[][..] } else { &COMMON[..] };
        list("EXIT STATUS", &[page.exit, common].concat()).to_writer(&mut text)?;
        for (name, rows) in [("ENVIRONMENT", &ENVIRONMENT[..]), ("FILES", &FILES[..])] {
            // Many rows hold only for a run, so the other verbs do not repeat them.
            if matches!(verb, None | Some("run")) {
                list(name, rows).to_writer(&mut text)?;
            } else {
                section(name).text([roman("See dlock(1).")]).to_writer(&mut text)?;
            }
        }
        let mut examples = section("EXAMPLES");
        for (title, line) in page.examples {
            examples.control("TP", []).text([roman(*title)]).text([bold(*line)]);
        }
        examples.to_writer(&mut text)?;
        section("SEE ALSO").text([roman(see_also(verb))]).to_writer(&mut text)?;
        Ok(text)
    };
    let text = render().map_err(|error| ExitError::os("cannot write the page", &error))?;
    let text = String::from_utf8_lossy(&text);
    // Each section repeats the definition of an apostrophe. Keep only the first one.
    let (definition, rest) = text.split_at(text.find(".TH").unwrap_or(0));
    Ok(format!("{definition}{}", rest.replace(definition, "")))
}

/// Returns a subcommand with the options of all subcommands, as its own page shows them.
fn with_globals(dlock: &Command, verb: &str) -> Command {
    let found = dlock.find_subcommand(verb).expect("it has a page").clone();
    let globals = dlock.get_arguments().filter(|arg| arg.is_global_set()).cloned();
    let name = format!("dlock-{verb}");
    let mut command = found.name(name).bin_name(format!("dlock {verb}")).args(globals);
    // The synopsis of `clap_mangen` lacks the values of options, so use the line of the help.
    let usage = command.render_usage().to_string();
    command.override_usage(usage.trim_start_matches("Usage: ").to_owned())
}

fn section(name: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", [name]);
    roff
}

fn list(name: &str, rows: &[(&str, &str)]) -> Roff {
    let mut roff = section(name);
    for (term, description) in rows {
        roff.control("TP", []).text([bold(*term)]).text([roman(*description)]);
    }
    roff
}

fn see_also(verb: Option<&str>) -> String {
    let pages = [None].into_iter().chain(VERBS.iter().map(|(verb, _)| Some(*verb)));
    let name = |page: Option<&str>| page.map_or_else(|| "dlock(1)".into(), |verb| format!("dlock-{verb}(1)"));
    let others = pages.filter(|page| *page != verb).map(name);
    others.chain(["flock(1)".into(), "timeout(1)".into()]).collect::<Vec<_>>().join(", ")
}
