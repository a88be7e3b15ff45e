//! Parses the URL of an S3 store, `s3://BUCKET[/PATH][?…]`, and completes it from the settings of the AWS CLI.

use std::fmt;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::profile::Files;
use super::server::{Named, Server, Settings};
use crate::model::Key;
use crate::store::net::inherited;
use crate::store::net::url::{Location, Value, parameter, written};

/// The parameters that a URL can have.
const PARAMETERS: [&str; 6] = ["endpoint", "region", "ca", "creds", "sse", "kms_key"];

/// The values of `sse`.
const OWN_KEYS: &str = "AES256";
const KMS: &str = "aws:kms";

/// The characters that a URL and the name of an object have as they are.
pub(super) const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The characters that the value of a parameter has as they are.
const PLAIN_VALUE: &AsciiSet = &PLAIN.remove(b'/').remove(b':');

/// The length at which the name of an object gets a `/`. Servers that keep objects in files allow 255 bytes for each part.
const PART: usize = 200;

/// The address of a store in an S3 bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) bucket: String,
    /// The start of the names of all objects, without a `/` at its end.
    pub(super) path: String,
    pub(super) server: Server,
    /// Why the server is unknown. It is then only a guess, and gets no request. `dlock setup --print` needs none.
    pub(super) problem: Option<String>,
    /// Why the files of the AWS CLI cannot be used, although the server does not depend on them.
    pub(super) unused_files: Option<String>,
    /// A file that replaces all other sources of credentials.
    pub(super) creds: Option<String>,
    /// The encryption that each write asks for, and its key.
    pub(super) sse: Option<String>,
    pub(super) kms_key: Option<String>,
    /// The URL as the user wrote it, with absolute paths.
    typed: String,
    text: String,
}

impl Address {
    /// Parses a URL, `s3://BUCKET[/PATH][?…]`. Relative paths in it start at `here`.
    ///
    /// A missing endpoint or region comes from the variables or the profile of the AWS CLI.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let kind = |name: &str| {
            PARAMETERS.contains(&name).then_some(if matches!(name, "ca" | "creds") { Value::Path } else { Value::Text })
        };
        let place = text.split('?').next().unwrap_or_default();
        if place.contains('@') {
            return Err("it takes no login; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or '?creds=FILE'".into());
        }
        let mut location = Location::read_with_path(text, "s3://BUCKET/PATH", &PARAMETERS, &kind, here)?;
        let bucket = place.split('/').nth(2).filter(|bucket| is_name(bucket));
        let bucket =
            bucket.ok_or("a bucket has letters, digits, '-', '_' and '.'; name a server with '?endpoint=URL'")?;
        let path = Some(location.path.trim_end_matches('/')).filter(|path| !path.is_empty()).unwrap_or("dlock");
        if path.len() > PART || !path.split('/').all(is_name) {
            return Err("the path has up to 200 letters, digits, '-', '_', '.' and '/'".into());
        }
        let (sse, kms_key) = encryption(&mut location)?;
        let creds = location.take("creds");
        let named =
            Named { endpoint: location.take("endpoint"), region: location.take("region"), ca: location.take("ca") };
        let guess = Server::find(bucket, &named, Settings::None, here)?;
        let files = Files::read();
        let found = Server::find(bucket, &named, files.as_ref().map_or(Settings::Variables, Settings::All), here);
        let (server, problem, unused_files) = match (found, files.err()) {
            (Ok(server), Some(why)) if server.endpoint.is_none() => (server, Some(why), None),
            (Ok(server), unused_files) => (server, None, unused_files),
            (Err(why), _) => (guess, Some(why), None),
        };
        let typed = location.text.expose().clone();
        let text = completed(&typed, &server);
        let (bucket, path) = (bucket.into(), path.into());
        Ok(Self { bucket, path, server, problem, unused_files, creds, sse, kms_key, typed, text })
    }

    /// Returns what a nested run needs to find the same server; see [`inherited`].
    pub(crate) fn resolved(&self, is_rewritten: bool) -> Option<String> {
        inherited::write(&[&self.text, if is_rewritten { &self.text } else { &self.typed }], &self.server)
    }

    /// Takes the server from an enclosing run with the same URL.
    pub(crate) fn inherit(&mut self, resolved: &str) {
        if let Some(server) = inherited::read::<Server>(resolved, &self.typed) {
            (self.text, self.problem) = (completed(&self.typed, &server), None);
            self.server = server;
        }
    }

    /// Returns a text that is the same for all URLs of this store.
    #[must_use]
    pub fn identity(&self) -> String {
        let endpoint = self.server.endpoint.as_ref().map(|endpoint| format!("?endpoint={endpoint}"));
        format!("s3://{}/{}{}", self.bucket, self.path, endpoint.unwrap_or_default())
    }

    /// Returns the URL with absolute paths, its endpoint and its region.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.server.address().filter(|_| self.problem.is_none()) {
            Some(server) => write!(f, "s3 at {server}"),
            None => f.write_str("s3"),
        }
    }
}

/// Returns the URL with the endpoint and the region, so that an older version finds the same server, too.
fn completed(typed: &str, server: &Server) -> String {
    let pairs = typed.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
    let pairs = pairs.filter_map(|pair| parameter(pair).ok());
    let mut parameters: Vec<_> = pairs.filter(|(name, _)| name != "endpoint" && name != "region").collect();
    // An endpoint with a path is not valid as a parameter.
    let endpoint = server.endpoint.clone().filter(|endpoint| endpoint.matches('/').count() == 2);
    parameters.extend(endpoint.map(|endpoint| ("endpoint".into(), endpoint)));
    parameters.push(("region".into(), server.region.clone()));
    written(typed, &parameters, PLAIN_VALUE)
}

/// Takes the parameters `sse` and `kms_key`.
fn encryption(location: &mut Location) -> Result<(Option<String>, Option<String>), String> {
    let (sse, key) = (location.take("sse"), location.take("kms_key"));
    let is_key = |key: &str| key.split([':', '/']).any(is_name) && key.bytes().all(|byte| byte.is_ascii_graphic());
    match (sse.as_deref(), key.as_deref()) {
        (None | Some(OWN_KEYS | KMS), None) => Ok((sse, None)),
        (None | Some(KMS), Some(text)) if is_key(text) => Ok((Some(KMS.into()), key)),
        (None | Some(KMS), Some(_)) => Err("'kms_key' is the id, the alias or the ARN of a key".into()),
        (Some(OWN_KEYS), Some(_)) => Err(format!("'kms_key' needs 'sse={KMS}'")),
        (Some(_), _) => Err(format!("'sse' is {OWN_KEYS} or {KMS}")),
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) && text.contains(|c| c != '.')
}

/// Returns the name of a key's object within a folder. It has `~` in place of `%`, so that a URL has it as it is.
pub(super) fn object_of(key: &Key) -> String {
    let encoded = utf8_percent_encode(key.as_str(), PLAIN).to_string().replace('%', "~");
    let parts: Vec<_> = encoded.as_bytes().chunks(PART).map(String::from_utf8_lossy).collect();
    parts.join("_/") + ".json"
}

/// Returns the key of an object, or `None` if [`object_of`] gives no key this name.
pub(super) fn key_of(object: &str) -> Option<Key> {
    let encoded = object.strip_suffix(".json")?.replace("_/", "").replace('~', "%");
    Key::parse(&percent_decode_str(&encoded).decode_utf8().ok()?).ok().filter(|key| object_of(key) == object)
}

#[cfg(test)]
mod tests {
    use super::{Key, key_of, object_of};

    #[test]
    fn each_key_has_an_object_of_its_own() {
        for text in ["k", "..", "a/b", "a~2Fb", "a_/b", "100%", "k.json", &"é".repeat(100), &"_/".repeat(100)] {
            let key = Key::parse(text).expect("a key");
            assert_eq!(key_of(&object_of(&key)), Some(key));
        }
        assert_eq!(key_of("a/b.json"), None);
    }
}
