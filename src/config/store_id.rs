//! The id that the store must have: `DLOCK_STORE_ID`, or `store_id` in the config file.

use super::config_file::File;
use super::origin::{Origin, Setting};
use super::{Overrides, config};
use crate::exit::ExitError;

pub(super) const VARIABLE: &str = "DLOCK_STORE_ID";

/// Returns the id in the environment, else that of the first file that has one.
pub(super) fn find<'a>(
    variables: &Overrides,
    mut files: impl Iterator<Item = &'a File>,
) -> Result<Option<Setting<String>>, ExitError> {
    let Some(text) = variables.get(VARIABLE) else {
        return Ok(files.find_map(|file| Some(Setting { value: file.store_id.clone()?, from: file.origin() })));
    };
    // A CI pipeline sets an empty variable if its value is missing on this branch.
    if text.is_empty() {
        return Err(config(format!(
            "{VARIABLE} is set, but empty; set it to the id that 'dlock setup' prints, or unset it"
        )));
    }
    let value = parse(VARIABLE, &text.to_string_lossy()).map_err(config)?;
    Ok(Some(Setting { value, from: Origin::Variable(VARIABLE) }))
}

/// Parses the setting with this `name`. The error does not repeat the text, which may be a URL with a password.
pub(super) fn parse(name: &str, text: &str) -> Result<String, String> {
    let id = text.trim();
    if (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        return Ok(id.to_owned());
    }
    Err(format!("{name} must have 1 to 64 letters, digits, '.', '_' and '-'; use the id that 'dlock setup' prints"))
}
