//! Translates the parameters of drivers and frameworks into those of dlock.
//!
//! The sources are the manuals of Connector/J, MariaDB Connector/J, Prisma, go-sql-driver, `mysql2` for Node and for Ruby,
//! and `PyMySQL`.

use std::collections::HashMap;

use super::wire::security::SslMode;
use crate::store::net::drivers::{is_harmless, spelling, switch};
use crate::store::net::url::Value;

/// The parameters of dlock, each with its other names in the spelling of [`spelling`].
pub(super) const PARAMETERS: [(&str, Value, &[&str]); 13] = [
    ("prefix", Value::Text, &[]),
    ("socket", Value::Path, &["unixsocket", "socketpath", "localsocket"]),
    ("ssl-mode", Value::Text, &[]),
    ("ca", Value::Path, &["sslca", "sslrootcert", "serversslcert"]),
    ("cert", Value::Path, &["sslcert"]),
    ("key", Value::Path, &["sslkey"]),
    ("ssl-capath", Value::Path, &[]),
    ("ssl-crl", Value::Path, &[]),
    ("ssl-crlpath", Value::Path, &[]),
    ("tls-version", Value::Text, &["tlsversions", "enabledtlsprotocols", "enabledsslprotocolsuites"]),
    ("user", Value::Text, &["username"]),
    ("password", Value::Text, &[]),
    ("database", Value::Text, &["dbname"]),
];

/// What a parameter of a driver says about TLS.
#[derive(Clone, Copy)]
enum Wish {
    /// At least this mode.
    Demand(SslMode),
    /// TLS with any certificate.
    Unchecked,
    /// No check of the certificate, even if the URL names an authority.
    NoCheck,
    None,
}

/// The switches of drivers, with their meanings if they are on and if they are off.
const SWITCHES: [(&str, Wish, Wish); 12] = [
    ("ssl", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
    ("tls", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
    ("usessl", Wish::Demand(SslMode::Required), Wish::None),
    ("requiressl", Wish::Demand(SslMode::Required), Wish::None),
    ("ssldisabled", Wish::None, Wish::None),
    ("verifyservercertificate", Wish::Demand(SslMode::VerifyCa), Wish::NoCheck),
    ("trustservercertificate", Wish::NoCheck, Wish::Demand(SslMode::VerifyCa)),
    ("sslverifycert", Wish::Demand(SslMode::VerifyCa), Wish::NoCheck),
    ("sslverify", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
    ("sslverifyidentity", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
    ("sslverifyservercert", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
    ("sslcheckhostname", Wish::Demand(SslMode::VerifyIdentity), Wish::None),
];

/// The parameters of a URL under the names of dlock.
#[derive(Default)]
pub(super) struct Parameters {
    values: HashMap<&'static str, String>,
    /// The weakest mode that the parameters of drivers allow.
    pub(super) least_mode: Option<SslMode>,
    /// Whether the driver is told not to check the certificate.
    pub(super) skips_check: bool,
}

/// Returns the name and the kind of a parameter of dlock, in any spelling.
fn own(name: &str) -> Option<(&'static str, Value)> {
    let name = spelling(name);
    let found = PARAMETERS.iter().find(|(own, _, others)| spelling(own) == name || others.contains(&&*name));
    found.map(|(own, value, _)| (*own, *value))
}

fn is_about_tls(name: &str) -> bool {
    name == "sslaccept" || SWITCHES.iter().any(|(switch, ..)| *switch == name)
}

/// Returns the kind of a parameter's value, or `None` if the parameter is unknown.
pub(super) fn kind(name: &str) -> Option<Value> {
    // MySQL has no schemas inside a database, and Prisma ignores the parameter.
    let is_known = || is_about_tls(&spelling(name)) || is_harmless(name) || name == "schema";
    own(name).map(|(_, value)| value).or_else(|| is_known().then_some(Value::Text))
}

/// Returns what a parameter says about TLS, or `None` if its value is unknown.
fn wish(name: &str, value: &str) -> Option<Wish> {
    match (name, value) {
        ("sslaccept", "strict") => Some(Wish::Demand(SslMode::VerifyIdentity)),
        ("sslaccept", "accept_invalid_certs") | ("tls", "skip-verify") => Some(Wish::Unchecked),
        ("tls", "preferred") => Some(Wish::None),
        // Node takes the settings of TLS as JSON.
        ("ssl", json) if json.starts_with('{') => {
            let mut settings: HashMap<String, bool> = serde_json::from_str(json).ok()?;
            let checks = settings.remove("rejectUnauthorized").unwrap_or(true);
            settings.is_empty().then_some(if checks { Wish::Demand(SslMode::VerifyIdentity) } else { Wish::Unchecked })
        }
        _ => {
            let (_, on, off) = SWITCHES.iter().find(|(switch, ..)| *switch == name)?;
            Some(if switch(value)? { *on } else { *off })
        }
    }
}

impl Parameters {
    /// Translates parameters that [`kind`] knows.
    ///
    /// # Errors
    /// Returns which parameter is wrong, without its value.
    pub(super) fn translate(pairs: Vec<(String, String)>) -> Result<Self, String> {
        let mut all = Self::default();
        let has_sslcert = pairs.iter().any(|(name, _)| name == "sslcert");
        for (name, value) in pairs {
            if let Some((own, _)) = own(&name) {
                if all.values.insert(own, value).is_some() {
                    return Err(format!("it contains the parameter '{own}' twice, once as '{name}'"));
                }
            } else if is_about_tls(&spelling(&name)) {
                let wish = wish(&spelling(&name), &value)
                    .ok_or_else(|| format!("dlock does not know this value of '{name}'; use 'ssl-mode' and 'ca'"))?;
                all.skips_check |= matches!(wish, Wish::Unchecked | Wish::NoCheck);
                all.least_mode = all.least_mode.max(match wish {
                    Wish::Demand(mode) => Some(mode),
                    Wish::Unchecked => Some(SslMode::Required),
                    Wish::NoCheck | Wish::None => None,
                });
            }
        }
        // For Prisma, 'sslcert' is the authority. For Rails it is the client's certificate, which needs a key.
        if has_sslcert
            && !["key", "ca"].iter().any(|name| all.values.contains_key(name))
            && let Some(authority) = all.take("cert")
        {
            all.values.insert("ca", authority);
        }
        Ok(all)
    }

    /// Removes a parameter and returns its value, if there is one.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name)
    }
}
