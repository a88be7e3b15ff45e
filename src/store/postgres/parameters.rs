//! Connection parameters under the names that libpq gives them. The URL comes first, then a service file, then the
//! environment.

use std::path::Path;

use super::wire::libpq::{Environment, USED};
use super::{drivers, service};
use crate::secret::Secret;
use crate::store::net::url::{self, absolute, decode};
use crate::url_scheme::without_java_prefix;

/// Parameters that are paths.
const PATHS: [&str; 6] = ["passfile", "sslrootcert", "sslcrl", "sslcrldir", "sslcert", "sslkey"];

/// Parameters whose values need not be UTF-8.
const BYTES: [&str; 2] = ["password", "application_name"];

/// The parameters of a store that have not been taken yet.
pub(super) struct Parameters {
    all: Vec<Parameter>,
    /// The parameters behind the `?` of the URL.
    pub(super) query: Vec<(String, String)>,
}

struct Parameter {
    name: String,
    value: Vec<u8>,
    /// The environment variable that the value comes from.
    variable: Option<&'static str>,
}

impl Parameters {
    /// Reads a URL, a service file and the environment. Relative paths in the URL start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong, without any part that may be a password.
    pub(super) fn collect(text: &str, here: &Path, environment: Environment) -> Result<Self, String> {
        // Container definitions often set variables to an empty text. libpq treats some of these as unset, and rejects
        // others.
        let environment: Environment = &|name| environment(name).filter(|value| !value.is_empty());
        let mut parameters = Self::of_url(text, here, environment)?;
        let service = parameters.take_bytes("service").or_else(|| environment("PGSERVICE"));
        for (name, value) in service.map_or(Ok(Vec::new()), |name| service::read(&name, environment))? {
            parameters.add(&name, value, None);
        }
        for (name, variable) in USED.into_iter().filter(|(_, variable)| !variable.is_empty()) {
            if let Some(value) = environment(variable) {
                parameters.add(name, value, Some(variable));
            }
        }
        if environment("PGREQUIRESSL").is_some_and(|value| value.starts_with(b"1")) {
            parameters.add("sslmode", b"require".to_vec(), Some("PGREQUIRESSL"));
        }
        let is_text =
            |parameter: &&Parameter| BYTES.contains(&&*parameter.name) || std::str::from_utf8(&parameter.value).is_ok();
        match parameters
            .all
            .iter()
            .find(|parameter| USED.iter().any(|(name, _)| parameter.name == *name) && !is_text(parameter))
        {
            Some(Parameter { name, .. }) => Err(format!("'{name}' is not UTF-8")),
            None => Ok(parameters),
        }
    }

    fn of_url(text: &str, here: &Path, environment: Environment) -> Result<Self, String> {
        let (_, rest) = text.split_once("://").ok_or("it is written postgres://HOST/DATABASE")?;
        if rest.contains('#') {
            return Err("it has a '#', which is written %23 in a password".into());
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_jdbc = without_java_prefix(text).is_some();
        let mut parameters = Self { all: Vec::new(), query: parse_query(query, is_jdbc, here, environment)? };
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        if database.contains('@') {
            return Err(
                "it has an '@' after a '/'; write a '/' in a password as %2F, and an '@' in any name or password \
                        as %40"
                    .into(),
            );
        }
        let (login, hosts) =
            authority.rsplit_once('@').map_or((None, authority), |(login, hosts)| (Some(login), hosts));
        let (user, password) = login
            .map_or(("", ""), |login| login.split_once(':').map_or((login, ""), |(user, password)| (user, password)));
        let (names, ports) = split(hosts)?;
        let joined =
            |parts: &[&str]| if parts.iter().all(|part| part.is_empty()) { String::new() } else { parts.join(",") };
        for (name, value) in [
            ("user", user),
            ("password", password),
            ("dbname", database),
            ("host", &*joined(&names)),
            ("port", &*joined(&ports)),
        ] {
            if !value.is_empty() {
                parameters.add(name, decode(value)?.into_bytes(), None);
            }
        }
        for (name, value) in parameters.query.clone() {
            // The last of several values counts, as with libpq.
            parameters.all.retain(|parameter| parameter.name != name);
            parameters.add(&name, value.into_bytes(), None);
        }
        Ok(parameters)
    }

    /// Adds a parameter that has no value yet.
    fn add(&mut self, name: &str, value: Vec<u8>, variable: Option<&'static str>) {
        if self.all.iter().all(|parameter| parameter.name != name) {
            self.all.push(Parameter { name: name.to_owned(), value, variable });
        }
    }

    fn take_out(&mut self, name: &str) -> Option<Parameter> {
        let at = self.all.iter().position(|parameter| parameter.name == name)?;
        Some(self.all.swap_remove(at))
    }

    /// Takes a value as it is, even if it is empty.
    fn take_bytes(&mut self, name: &str) -> Option<Vec<u8>> {
        self.take_out(name).map(|parameter| parameter.value)
    }

    /// Takes the password, which may be any bytes.
    pub(super) fn take_password(&mut self) -> Option<Secret<Vec<u8>>> {
        self.take_bytes("password").filter(|value| !value.is_empty()).map(Secret::new)
    }

    /// Takes a value. An empty one stands for the default, as with libpq.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        let value = self.take_bytes(name).filter(|value| !value.is_empty())?;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// Returns the meaning of a parameter whose value must be one of these `words`.
    ///
    /// # Errors
    /// Returns the accepted words if the value is another one.
    pub(super) fn choose<T: Copy>(&mut self, name: &str, words: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(parameter) = self.take_out(name) else { return Ok(None) };
        if let Some((_, meaning)) = words.iter().find(|(word, _)| word.as_bytes() == parameter.value) {
            return Ok(Some(*meaning));
        }
        let mut others: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        let last = others.pop().unwrap_or_default();
        let variable =
            parameter.variable.map_or_default(|variable| format!(", but {variable} is set to another value"));
        Err(format!("'{name}' must be {} or {last}{variable}", others.join(", ")))
    }
}

/// Reads the parameters behind the `?`.
fn parse_query(
    query: &str,
    is_jdbc: bool,
    here: &Path,
    environment: Environment,
) -> Result<Vec<(String, String)>, String> {
    // Java decodes a '+' to a blank.
    let query = if is_jdbc { query.replace('+', "%20") } else { query.to_owned() };
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(url::parameter).collect::<Result<_, _>>()?;
    let mut pairs = drivers::translate(pairs, is_jdbc, environment)?;
    for (name, value) in &mut pairs {
        if PATHS.contains(&&**name) && !value.is_empty() && !(name == "sslrootcert" && value == "system") {
            *value = absolute(here, name, value)?;
        }
    }
    Ok(pairs)
}

/// Returns the names and the ports of `HOST[:PORT],…`, where an IPv6 address stands in brackets.
fn split(hosts: &str) -> Result<(Vec<&str>, Vec<&str>), String> {
    let parse = |host: &'_ str| -> Result<(usize, usize), String> {
        let end = if host.starts_with('[') {
            host.find(']').ok_or("an IPv6 address ends with ']'")? + 1
        } else {
            host.find(':').unwrap_or(host.len())
        };
        match host.as_bytes().get(end) {
            None | Some(b':') => Ok((end, (end + 1).min(host.len()))),
            Some(_) => Err("only ':PORT' may follow an IPv6 address".into()),
        }
    };
    let mut names = Vec::new();
    let mut ports = Vec::new();
    for host in hosts.split(',').map(str::trim) {
        let (end, port) = parse(host)?;
        names.push(host[..end].trim_start_matches('[').trim_end_matches(']'));
        ports.push(&host[port..]);
    }
    Ok((names, ports))
}
