//! Parses the URL of an S3 store, `s3://BUCKET[/PATH][?…]`, and completes it from the settings of the AWS CLI.

use std::fmt;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reqsign_aws_v4::SharedConfig;

use super::runtime::{self, variable};
use crate::model::Key;
use crate::store::net::http::{self, Uri};
use crate::store::net::location::{Location, Value};
use crate::store::net::socket::Endpoint;
use crate::store::net::url::written;

/// The parameters that a URL can have.
const PARAMETERS: [&str; 4] = ["endpoint", "region", "ca", "creds"];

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
    /// The URL of another server than AWS.
    pub(super) endpoint: Option<String>,
    pub(super) region: String,
    /// The URL of the bucket, without a `/` at its end.
    pub(super) base: String,
    pub(super) server: Endpoint,
    pub(super) ca: Option<PathBuf>,
    /// A file that replaces all other sources of credentials.
    pub(super) creds: Option<String>,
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
        let profile = runtime::block_on(SharedConfig::new().load(&runtime::with_files())).ok();
        let endpoint = location.take("endpoint").or_else(|| variable("AWS_ENDPOINT_URL_S3"));
        let endpoint = endpoint.or_else(|| variable("AWS_ENDPOINT_URL"));
        let endpoint = endpoint.or_else(|| Some(profile.as_ref()?.endpoint_url()?.into()));
        let endpoint = endpoint.map(|url| url.trim_end_matches('/').to_ascii_lowercase());
        let region = location.take("region").or_else(|| variable("AWS_REGION"));
        let region = region.or_else(|| Some(profile.as_ref()?.region()?.into())).unwrap_or_else(|| "us-east-1".into());
        if !is_name(&region) {
            return Err("a region has letters, digits and '-'".into());
        }
        let domain = format!("s3.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" });
        let base = match &endpoint {
            Some(endpoint) => format!("{endpoint}/{bucket}"),
            // The certificate of AWS does not cover such names as hosts.
            None if bucket.contains(['.', '_']) => format!("https://{domain}/{bucket}"),
            None => format!("https://{bucket}.{domain}"),
        };
        let url = base
            .parse::<Uri>()
            .ok()
            .filter(|url| !base.contains(['@', '?', '#']) && url.path().len() <= bucket.len() + 1);
        let server = url.as_ref().and_then(http::endpoint_of);
        let server = server.ok_or("write 'endpoint' or AWS_ENDPOINT_URL as 'https://HOST[:PORT]'")?;
        // A nested run must find the same store, even if its command has changed the variables.
        let mut parameters = location.parameters.clone();
        parameters.extend(endpoint.clone().map(|endpoint| ("endpoint".into(), endpoint)));
        parameters.push(("region".into(), region.clone()));
        let ca = location.take("ca").or_else(|| variable("AWS_CA_BUNDLE"));
        let ca = ca.or_else(|| Some(profile.as_ref()?.get("ca_bundle")?.into())).map(|file| here.join(file));
        let (creds, text) = (location.take("creds"), written(text, &parameters, PLAIN_VALUE));
        Ok(Self { bucket: bucket.into(), path: path.into(), endpoint, region, base, server, ca, creds, text })
    }

    /// Returns a text that is the same for all URLs of this store.
    #[must_use]
    pub fn identity(&self) -> String {
        let endpoint = self.endpoint.as_ref().map(|endpoint| format!("?endpoint={endpoint}"));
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
        write!(f, "s3 at {}", self.server)
    }
}

fn is_name(text: &str) -> bool {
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
