//! Hands the place of a store on to nested runs.
//!
//! The URL of S3 or Kubernetes leaves the server to files and variables, which a command under the lock may change. So the
//! command gets what dlock has found there. It has no secrets.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Resolved<T> {
    /// The spellings of the URL that a nested run may inherit.
    urls: Vec<String>,
    place: T,
}

/// Returns the line that says where these spellings of a URL lead.
pub(in crate::store) fn write(urls: &[&str], place: &impl Serialize) -> Option<String> {
    serde_json::to_string(&Resolved { urls: urls.iter().map(|url| decoded(url)).collect(), place }).ok()
}

/// Returns the place in the first line of [`write()`] that is about this URL.
pub(in crate::store) fn read<T: DeserializeOwned>(lines: &str, url: &str) -> Option<T> {
    let mut all = lines.lines().filter_map(|line| serde_json::from_str::<Resolved<T>>(line).ok());
    Some(all.find(|resolved| resolved.urls.contains(&decoded(url)))?.place)
}

fn decoded(url: &str) -> String {
    percent_encoding::percent_decode_str(url).decode_utf8_lossy().into_owned()
}
