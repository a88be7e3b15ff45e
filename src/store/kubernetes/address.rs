//! Parses the URL of a store in Kubernetes, and names the Lease of each key.

use std::fmt;
use std::path::{Path, PathBuf};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::kubeconfig::{Cluster, Namespace, Source};
use crate::model::Key;
use crate::store::net::inherited;
use crate::store::net::url::Location;

const FORM: &str = "kubernetes://NAMESPACE";

/// The longest prefix. With the longest key, the name of a Lease still has at most 253 characters.
const MAX_PREFIX: usize = 40;

/// The location of a store in Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) namespace: String,
    pub(super) namespace_from: String,
    /// The start of the names of all Leases.
    pub(super) prefix: String,
    /// Where the settings of the cluster come from.
    pub(super) source: Source,
    /// These settings, or why there are none. `dlock setup --print` needs no cluster.
    pub(super) cluster: Result<Cluster, String>,
    /// The URL as the user wrote it, with absolute paths.
    typed: String,
    text: String,
}

/// What a nested run inherits.
#[derive(Serialize, Deserialize)]
struct Place {
    server: String,
    namespace: String,
    source: Source,
}

impl Address {
    /// Parses a URL, `kubernetes://[NAMESPACE][?…]`, and reads the kubeconfig. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let mut location = Location::read(text, FORM, &["context", "kubeconfig", "prefix"], &["kubeconfig"], here)?;
        let named = text.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next()).unwrap_or_default();
        if location.login.is_some() || !named.is_empty() && !is_label(named, 63) {
            return Err(format!(
                "write it as '{FORM}', with up to 63 lower-case letters, digits and '-'; the server and the login come \
                 from the kubeconfig"
            ));
        }
        let prefix = location.take("prefix").unwrap_or_else(|| "dlock".into());
        if !is_label(&prefix, MAX_PREFIX) {
            return Err(format!("'prefix' is 1 to {MAX_PREFIX} lower-case letters and digits, with '-' between them"));
        }
        let context = location.take("context");
        let mut source = Source::find(location.take("kubeconfig").map(PathBuf::from), context, here);
        let (mut cluster, usual) = match source.read() {
            Ok((cluster, namespace)) => (Ok(cluster), Some(namespace)),
            Err(why) => (Err(why), None),
        };
        let (namespace, namespace_from) = match usual {
            _ if !named.is_empty() => (named.into(), "the URL".into()),
            Some(usual) if is_label(&usual.name, 63) => (usual.name, usual.from),
            usual => {
                if let Some(Namespace { from, .. }) = usual {
                    cluster = Err(format!("{from}: the namespace is not a valid name; name one, as in '{FORM}'"));
                }
                ("default".to_owned(), "default".to_owned())
            }
        };
        let typed = location.text.expose().clone();
        let text = completed(&typed, &namespace, &source);
        Ok(Self { namespace, namespace_from, prefix, source, cluster, typed, text })
    }

    /// Returns what a nested run needs to find the same cluster; see [`inherited`].
    pub(crate) fn resolved(&self, is_rewritten: bool) -> Option<String> {
        let server = self.cluster.as_ref().ok()?.server.clone();
        let place = Place { server, namespace: self.namespace.clone(), source: self.source.clone() };
        inherited::write(&[&self.text, if is_rewritten { &self.text } else { &self.typed }], &place)
    }

    /// Takes the cluster and the namespace from an enclosing run with the same URL.
    pub(crate) fn inherit(&mut self, resolved: &str) {
        let Some(Place { server, namespace, mut source }) = inherited::read(resolved, &self.typed) else { return };
        if !is_label(&namespace, 63) {
            return;
        }
        let is_same = |cluster: &Cluster| cluster.server == server;
        match source.read() {
            Ok((cluster, _)) if is_same(&cluster) => (self.cluster, self.source) = (Ok(cluster), source),
            // The command may have changed the user, who has a kubeconfig of its own.
            _ if self.cluster.as_ref().is_ok_and(is_same) => {}
            _ => {
                self.cluster = Err(format!(
                    "the enclosing run locks at {server}, but its kubeconfig no longer leads there; restore the file, \
                     or name the store with --store"
                ));
            }
        }
        self.text = completed(&self.typed, &namespace, &self.source);
        (self.namespace, self.namespace_from) = (namespace, "the enclosing run".into());
    }

    /// Returns whether a plug-in prints the credentials.
    pub(crate) fn has_plugin(&self) -> bool {
        self.cluster.as_ref().is_ok_and(|cluster| cluster.plugin.is_some())
    }

    /// Returns the URL with its namespace, its context and absolute paths.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a text that is the same for all URLs of this store with the same address of the server.
    #[must_use]
    pub fn identity(&self) -> String {
        let server = self.cluster.as_ref().map_or("", |cluster| &cluster.server);
        format!("kubernetes://{}?server={server}&prefix={}", self.namespace, self.prefix)
    }

    /// Returns the name of the Lease of a key.
    ///
    /// A key that is a valid name stays as it is. Any other key gets a hash after a further dot, so the two kinds never meet.
    pub(super) fn lease_name(&self, key: &Key) -> String {
        if is_label(key.as_str(), Key::MAX_BYTES) {
            return format!("{}.{key}", self.prefix);
        }
        let lower = key.as_str().chars().take(40).collect::<String>().to_ascii_lowercase();
        let words: Vec<&str> =
            lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
        let readable = if words.is_empty() { "key".into() } else { words.join("-") };
        let hash = Sha256::digest(key.as_str()).iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte));
        format!("{}.{readable}.{hash:016x}", self.prefix)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cluster {
            Ok(cluster) => write!(f, "kubernetes at {}", cluster.endpoint),
            Err(_) => f.write_str("kubernetes"),
        }
    }
}

/// Returns the URL with the namespace and the context, so that an older version finds the same cluster, too.
fn completed(typed: &str, namespace: &str, source: &Source) -> String {
    let mut parameters: Vec<String> = typed.split(['?', '&']).skip(1).map(str::to_owned).collect();
    if !parameters.iter().any(|pair| pair.starts_with("context=")) {
        let context = source.context.as_ref().map(|name| utf8_percent_encode(name, NON_ALPHANUMERIC));
        parameters.extend(context.map(|name| format!("context={name}")));
    }
    format!("kubernetes://{namespace}?{}", parameters.join("&")).trim_end_matches('?').to_owned()
}

/// Returns whether a text has the form of a label of RFC 1123, in lower case.
fn is_label(text: &str, longest: usize) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=longest).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(namespace: &str, more: &str) -> Result<Address, String> {
        Address::parse(&format!("kubernetes://{namespace}?kubeconfig=missing{more}"), Path::new("/nonexistent"))
    }

    #[test]
    fn the_names_of_leases_never_change() {
        let address = parse("jobs", "").expect("a URL");
        for (key, name) in [
            ("migrate-2", "dlock.migrate-2"),
            ("Deploy/prod", "dlock.deploy-prod.1542e941f2e0b34f"),
            ("é", "dlock.key.4a99557e4033c353"),
        ] {
            assert_eq!(address.lease_name(&Key::parse(key).expect("a key")), name);
        }
    }

    #[test]
    fn the_text_of_a_url_names_the_same_store_in_another_directory() {
        let address = parse("", "&prefix=team").expect("a URL");
        assert_eq!(address.text(), "kubernetes://default?kubeconfig=/nonexistent/missing&prefix=team");
        let again = Address::parse(address.text(), Path::new("/")).expect("a URL");
        assert_eq!((again.identity(), again.source), (address.identity(), address.source));
    }

    #[test]
    fn a_wrong_url_is_explained_without_a_secret() {
        for (namespace, more, expected) in [
            ("u:secret@jobs", "", "from the kubeconfig"),
            ("api.example:6443", "", "from the kubeconfig"),
            ("jobs/secret", "", "only '?'"),
            ("jobs", "&prefix=a.b", "'prefix' is"),
            ("jobs", "&token=secret", "unknown parameter 'token'"),
        ] {
            let why = parse(namespace, more).expect_err(namespace);
            assert!(why.contains(expected) && !why.contains("secret"), "{why}");
        }
    }
}
