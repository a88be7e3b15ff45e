//! Translates the parameters of drivers and frameworks into those of libpq.
//!
//! The sources are the manuals of pgJDBC, Prisma, node-postgres, asyncpg, pgx, `SQLx` and Rails.

use super::schema::parse_table;
use super::wire::libpq::{Environment, USED, names};
use crate::store::net::drivers::{is_harmless, spelling};

/// The values of `sslmode`, from the weakest to the strongest.
const MODES: [&str; 6] = ["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];

/// Parameters that show that a URL is for Prisma, whose `sslcert` is the authority.
const OF_PRISMA: [&str; 5] = ["sslaccept", "schema", "connection_limit", "pool_timeout", "pgbouncer"];

/// The parameters of a URL under the names of libpq, and the demands that have no such name.
#[derive(Default)]
struct Translation {
    pairs: Vec<(String, String)>,
    /// The weakest `sslmode` that the parameters allow.
    least_mode: Option<&'static str>,
    /// Whether the driver trusts the authorities of the system by default.
    trusts_system: bool,
    /// Whether the driver is told not to check the certificate.
    skips_check: bool,
    /// Whether a parameter had the password of a key. What follows may be a part of it.
    has_key_password: bool,
    /// The file with the authorities, if it is named under another name than `sslrootcert`.
    authority: Option<String>,
    schema: Option<String>,
}

/// Returns the parameters of a URL as libpq would need them. `is_jdbc` says whether the URL began with `jdbc:`.
///
/// # Errors
/// Returns which parameter is unknown or wrong, without any part that may be a password.
pub(super) fn translate(
    pairs: Vec<(String, String)>,
    is_jdbc: bool,
    environment: Environment,
) -> Result<Vec<(String, String)>, String> {
    let has = |wanted: &str| pairs.iter().any(|(name, _)| name == wanted);
    let cert_is_authority = OF_PRISMA.into_iter().any(has) && !has("sslkey") && environment("PGSSLKEY").is_none();
    let has_mode = pairs.iter().any(|(name, _)| spelling(name) == "sslmode");
    let mut all = Translation::default();
    let mut driver_checks = false;
    for (name, value) in pairs {
        match &*name {
            "sslcert" if cert_is_authority => all.add("sslca", value)?,
            "ssl" if is_jdbc && ["", "true"].contains(&&*value) => driver_checks = !has_mode,
            name => all.add(name, value)?,
        }
    }
    if driver_checks {
        all.demand(if all.skips_check { "require" } else { "verify-full" });
    }
    all.finish(environment)
}

fn strength(mode: &str) -> Option<usize> {
    MODES.iter().position(|known| *known == mode)
}

/// Returns the `sslmode` for a value in the spelling of a driver.
fn mode(value: &str) -> Option<&'static str> {
    match &*spelling(value) {
        "disabled" => Some("disable"),
        "preferred" => Some("prefer"),
        "required" | "noverify" => Some("require"),
        "verifyidentity" => Some("verify-full"),
        value => MODES.into_iter().find(|mode| spelling(mode) == value),
    }
}

impl Translation {
    /// Returns the value that counts for a parameter: as with libpq, the last one.
    fn get(&self, wanted: &str) -> Option<&str> {
        self.pairs.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| &**value)
    }

    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.pairs.push((name.to_owned(), value.into()));
    }

    fn demand(&mut self, mode: &'static str) {
        if strength(mode) > self.least_mode.and_then(strength) {
            self.least_mode = Some(mode);
        }
    }

    fn add(&mut self, name: &str, value: String) -> Result<(), String> {
        match (&*spelling(name), &*value) {
            ("sslmode", typed) => self.set("sslmode", mode(typed).unwrap_or(typed)),
            ("ssl", "true" | "True" | "1") => {
                if self.get("sslmode").and_then(strength) < strength("require") {
                    self.set("sslmode", "require");
                }
            }
            // These demand nothing, so the variables and the defaults of libpq decide. dlock reads no encrypted keys.
            ("ssl", "false" | "False" | "0") | ("targetservertype", "any") => {}
            ("sslpassword", _) => self.has_key_password = true,
            ("ssl", typed) => {
                let mode = mode(typed).ok_or("'ssl' must be true or false; use 'sslmode' for other choices")?;
                self.set("sslmode", mode);
            }
            ("requiressl", typed) => {
                self.set("sslmode", if typed.starts_with('1') || typed == "true" { "require" } else { "prefer" });
            }
            ("sslaccept", "strict") | ("sslfactory", "org.postgresql.ssl.DefaultJavaSSLFactory") => {
                self.demand("verify-full");
                self.trusts_system = true;
            }
            ("sslaccept", "accept_invalid_certs") | ("sslfactory", "org.postgresql.ssl.NonValidatingFactory") => {
                self.skips_check = true;
            }
            ("sslaccept", _) => return Err("'sslaccept' must be strict or accept_invalid_certs".into()),
            ("sslca" | "ca", _) => self.authority = Some(value),
            ("schema" | "currentschema" | "searchpath" | "schemasearchpath", list) => {
                self.schema = list.split(',').next().map(|first| first.trim().trim_matches('"').to_owned());
            }
            ("targetservertype", "primary" | "master" | "preferPrimary") => {
                self.set("target_session_attrs", "read-write");
            }
            ("targetservertype", _) => self.set("target_session_attrs", "standby"),
            ("username", _) => self.set("user", value),
            ("database", _) => self.set("dbname", value),
            ("socket", _) => self.set("host", value),
            (spelled, _) => match names().find(|known| spelling(known) == spelled) {
                Some(known) => self.set(known, value),
                None if is_harmless(name) => {}
                None if self.get("password").is_some() || self.has_key_password => {
                    return Err("a '&' in a password is written %26".into());
                }
                None => {
                    let known = USED.map(|(name, _)| name).join(", ");
                    return Err(format!("unknown parameter '{name}' after the '?'; dlock knows {known}"));
                }
            },
        }
        Ok(())
    }

    fn finish(mut self, environment: Environment) -> Result<Vec<(String, String)>, String> {
        match self.authority.take() {
            Some(_) if self.skips_check => self.demand("require"),
            // With 'prefer', libpq would go on without TLS if the check fails.
            Some(file) => {
                self.demand("verify-ca");
                self.set("sslrootcert", file);
            }
            None => {}
        }
        let variable = environment("PGSSLMODE").map(|mode| String::from_utf8_lossy(&mode).into_owned());
        // An invalid mode stays, so that it is reported.
        let is_weaker = |least| {
            let mode = self.get("sslmode").or(variable.as_deref());
            mode.is_none_or(|mode| strength(mode).is_some_and(|found| Some(found) < strength(least)))
        };
        if let Some(least) = self.least_mode.filter(|least| is_weaker(least)) {
            // The mode of the URL would replace that of the service, which may be stronger.
            let has_service = self.get("service").is_some() || environment("PGSERVICE").is_some();
            if has_service && least != "verify-full" && self.get("sslmode").is_none() {
                return Err("with a service, name the authority with 'sslrootcert', or add 'sslmode'".into());
            }
            self.set("sslmode", least);
        }
        let has_authority = self.get("sslrootcert").is_some() || environment("PGSSLROOTCERT").is_some();
        if self.trusts_system && !has_authority {
            self.set("sslrootcert", "system");
        }
        // Prisma writes 'public' into every new URL. Tables are there by default, and a prefix with it would be another
        // name for the same table, whose clients would not wake each other.
        let schema = self.schema.take().filter(|schema| !["", "public", "$user"].contains(&&**schema));
        let table = self.get("prefix").unwrap_or("dlock");
        if let Some(schema) = schema.filter(|_| !table.contains('.')) {
            parse_table(&format!("{schema}.dlock")).map_err(|_| {
                "dlock needs a schema of lowercase letters, digits and '_'; name another one with 'prefix=SCHEMA.dlock'"
            })?;
            self.set("prefix", format!("{schema}.{table}"));
        }
        Ok(self.pairs)
    }
}
