//! Parses `file:` and `nfs:` URLs and checks the directory that they name.
//!
//! A path with an unexpanded variable or a stray comment would name a directory of its own. Jobs that use it would not
//! lock each other out, so such a path is an error.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::pipe::is_process_specific;
use crate::codes::log_warn;
use crate::store::StoreUrl;
use crate::url_scheme::split_directory;

/// Parses the URL of a store.
///
/// Relative paths start at `base`. Warnings begin with `source`.
///
/// # Errors
/// The reason, without any part of the URL that may be a password.
pub(super) fn parse(text: &OsStr, source: &str, base: &Path) -> Result<StoreUrl, String> {
    let Some((scheme, raw)) = split_directory(text.as_bytes()) else {
        let text = text.to_str().ok_or("the URL is not UTF-8")?;
        return StoreUrl::parse(text, base).map_err(|error| error.to_string());
    };
    let invalid = |why: &str| Err(format!("{why}; write the whole path and nothing else, as in '{scheme}/srv/locks'"));
    let trimmed = trim(raw);
    if !trimmed.is_empty() && !trimmed.starts_with(b"/") && is_process_specific(base) {
        return invalid("a relative directory cannot be resolved in a file that was read from a pipe");
    }
    let mistake = find_mistake(&String::from_utf8_lossy(trimmed));
    if mistake.is_none() && trimmed == raw {
        return directory(scheme, raw, base);
    }
    let verbatim = directory(scheme, raw, base);
    if verbatim.as_ref().is_ok_and(|url| url.directory().is_some_and(Path::is_dir)) {
        let mistake = mistake.unwrap_or("begins or ends with a blank or a line end");
        log_warn!(
            OddDirectory,
            "{source}: the directory {mistake}; dlock uses it, because a directory of exactly this name exists"
        );
        return verbatim;
    }
    match mistake {
        Some(mistake) => invalid(&format!("the directory {mistake}")),
        None => directory(scheme, trimmed, base),
    }
}

/// Returns the URL of a directory as it is written, without any checks.
fn directory(scheme: &str, path: &[u8], base: &Path) -> Result<StoreUrl, String> {
    match str::from_utf8(path) {
        Ok(path) => StoreUrl::parse(&format!("{scheme}{path}"), base).map_err(|error| error.to_string()),
        // The name of a directory need not be UTF-8.
        Err(_) => StoreUrl::of_directory(scheme, base.join(OsStr::from_bytes(path)))
            .ok_or_else(|| "the URL is not UTF-8".into()),
    }
}

/// Removes whitespace, control characters and byte order marks from both ends of a path.
fn trim(path: &[u8]) -> &[u8] {
    // Some editors write a byte order mark at the start of a file. Copying can move it anywhere.
    let is_blank = |c: char| c.is_whitespace() || c.is_control() || c == '\u{feff}';
    str::from_utf8(path).map_or(path.trim_ascii(), |path| path.trim_matches(is_blank).as_bytes())
}

/// Returns why a path is probably not the one that the user means.
///
/// The text continues a sentence that begins with "the directory".
pub(super) fn find_mistake(path: &str) -> Option<&'static str> {
    let after_blank = |mark: char| path.split(mark).rev().skip(1).any(|before| before.ends_with(char::is_whitespace));
    if path.starts_with(['\'', '"']) || path.ends_with(['\'', '"']) {
        Some("has a quotation mark that no shell removed")
    } else if after_blank('#') || after_blank(';') || path.ends_with(';') || path.contains("; ") {
        Some("is followed by a comment or a ';'")
    } else if after_blank('/') {
        Some("has a blank before a '/'")
    } else if path.contains(|c: char| c.is_control() && c != '\t') {
        Some("has a line end or another control character in it")
    } else if path.contains('`') || any_after(path, '$', |rest| rest.starts_with(starts_variable)) {
        Some("has a '$' or a '`' in it that no shell expanded")
    } else if any_after(path, '%', starts_specifier) {
        Some("has a '%' in it that nothing expanded; systemd expands it only in unit files")
    } else if has_placeholder(path) {
        Some("has a placeholder in it that no template replaced")
    } else {
        None
    }
}

/// Returns whether a path contains a placeholder of a template language or of a manual: `{{x}}`, `{x}`, `<x>`, `@X@`.
fn has_placeholder(path: &str) -> bool {
    let is_constant =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    ["{{", "{%", "<%"].iter().any(|mark| path.contains(mark))
        || has_name_between(path, '{', '}')
        || has_name_between(path, '<', '>')
        || any_after(path, '@', |rest| rest.split_once('@').is_some_and(|(name, _)| is_constant(name)))
}

/// Returns whether the text after any `mark` in the path satisfies `matches`.
fn any_after(path: &str, mark: char, matches: impl Fn(&str) -> bool) -> bool {
    path.match_indices(mark).any(|(start, mark)| matches(&path[start + mark.len()..]))
}

/// Returns whether the path contains a name between two brackets.
fn has_name_between(path: &str, open: char, close: char) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_alphanumeric() || "_. ".contains(c) || (open == '<' && c == '-'))
    };
    any_after(path, open, |rest| rest.split_once(close).is_some_and(|(name, _)| is_name(name)))
}

fn starts_variable(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_{($".contains(c)
}

/// Returns whether the text after a `%` makes it a specifier, and not percent-encoding.
fn starts_specifier(rest: &str) -> bool {
    let mut next = rest.chars();
    match (next.next(), next.next()) {
        (Some('(' | '{'), _) => true,
        (Some(first), second) if first.is_ascii_alphabetic() => {
            !(first.is_ascii_hexdigit() && second.is_some_and(|second| second.is_ascii_hexdigit()))
        }
        _ => false,
    }
}

/// Returns the directory that an environment variable names. It is checked like the directory of a `file:` URL.
pub(super) fn from_variable(name: &str, value: &OsStr) -> Result<StoreUrl, String> {
    // With a home directory of '/', the path begins with two slashes.
    let slashes = value.as_bytes().iter().take_while(|byte| **byte == b'/').count();
    let mut text = OsString::from("file:");
    text.push(OsStr::from_bytes(&value.as_bytes()[slashes.saturating_sub(1)..]));
    parse(&text, name, Path::new("/"))
}

/// Returns the path in a variable. A relative path is ignored, as the XDG Base Directory specification demands.
pub(super) fn absolute(value: Option<OsString>) -> Option<PathBuf> {
    value.map(PathBuf::from).filter(|path| path.is_absolute())
}

#[cfg(test)]
mod tests {
    use super::find_mistake;

    #[test]
    fn a_path_that_nothing_expanded_is_known_from_one_that_is_meant() {
        for path in [
            "$HOME/x",
            "/a/${X}/y",
            "/a/$(id -un)",
            "/a/`id -un`",
            "/a/$1",
            "/a/$$/x",
            "%h/x",
            "/run/%i",
            "%t/x",
            "/%(home)s/x",
            "/%{user}/x",
            "%USERPROFILE%/x",
            "{{x}}",
            "/a/{{ x.y | z }}/b",
            "/a/{% x %}",
            "/a/{user}",
            "/a/#{user}",
            "/a/<name>/b",
            "/a/<%= x %>",
            "/@PREFIX@/x",
            "\"/a\"",
            "/a'",
            "/a # b",
            "/a\t#b",
            "/a;",
            "/a ;b",
            "/a; b",
            "/a // b",
            "/a /b",
            "/a\n/b",
        ] {
            assert!(find_mistake(path).is_some(), "{path}");
        }
        for path in [
            "/srv/locks",
            "my locks",
            "/a/c#",
            "/a#b",
            "/a;b",
            "/cost$",
            "/100%",
            "/a%20b",
            "/a%C3%A9",
            "/a%2Fb",
            "/@/locks",
            "/@home/a@b",
            "/{3f2a-11}/x",
            "/a<b",
            "/it's",
            "/a~",
            "/a=b,c+d",
        ] {
            assert!(find_mistake(path).is_none(), "{path}");
        }
    }
}
