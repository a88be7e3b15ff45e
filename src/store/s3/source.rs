//! Chooses the source of the credentials as the AWS CLI does, and asks it.
//!
//! The first source that is configured is the only one: the next one may stand for another account.

use std::fmt::Write as _;
use std::path::Path;

use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner, SSOCredentialProvider,
    StaticCredentialProvider,
};
use reqsign_core::{ProvideCredential, Signer};

use super::profile::{Files, Section, Setting, path_in, read_sections};
use super::runtime::{Host, block_on};
use super::server::sts_url;
use crate::store::api::error::shown;

/// What the user can do if there are no credentials.
const REMEDY: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";

/// The name of a session, unless the user gives one.
const SESSION_NAME: &str = "reqsign";

/// The most roles that are assumed one after the other.
const MAX_ROLES: usize = 32;

/// A source of credentials.
pub(super) struct Source {
    /// The kind of source, for `doctor`.
    pub(super) name: &'static str,
    /// The variable or the line that configures it.
    pub(super) from: String,
    way: Way,
}

enum Way {
    Keys(Credential),
    /// A role that the credentials of another source may assume.
    Role {
        role: Role,
        profile: Section,
        inner: Box<Source>,
    },
    WebIdentity {
        role: Role,
        token_file: String,
    },
    /// A login of `aws sso login`, with its settings as the text of a config file.
    Sso(String),
    Process(Vec<String>),
    Container(ECSCredentialProvider),
    Instance(Section),
}

struct Role {
    arn: String,
    session_name: String,
    sts_url: String,
}

impl Source {
    /// Returns the keys in the section `[default]` of a file.
    pub(super) fn in_file(file: &str) -> Result<Self, String> {
        let sections = read_sections(Path::new(file))?;
        let section = sections.iter().find(|(title, _)| title == "default");
        let source = section.map(|(_, section)| keys_in(section, "file")).transpose()?.flatten();
        source.ok_or_else(|| format!("'{file}' cannot be read, or has no keys in a section [default]"))
    }

    /// Returns the first source that is configured. `files` has the reason if the files cannot be used.
    pub(super) fn find(files: Result<Files, String>, region: &str) -> Result<Self, String> {
        if let Some(source) = keys_in_variables()? {
            return Ok(source);
        }
        let files = &files?;
        let search = Search { files, region };
        let configured = search.in_profile(&files.selected, &mut Vec::new())?;
        let configured = configured.map_or_else(keys_of_boto, |source| Ok(Some(source)))?;
        Ok(configured.or_else(container).unwrap_or_else(|| search.instance()))
    }

    /// Returns whether both sources are of one kind, and assume the same roles. Their keys may have been rotated.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        match (&self.way, &other.way) {
            (Way::Role { role, inner, .. }, Way::Role { role: other_role, inner: other_inner, .. }) => {
                role.arn == other_role.arn && inner.is_like(other_inner)
            }
            (Way::Keys(_), Way::Keys(_)) => self.name == other.name,
            // The other sources are asked each time, and have nothing to rotate.
            _ => false,
        }
    }

    /// Returns whether asking again can bring no other credentials.
    pub(super) fn is_fixed(&self) -> bool {
        self.name == "variables"
    }

    /// Asks the source. The error has no secret.
    pub(super) fn ask(&self, host: &Host, region: &str) -> Result<Credential, String> {
        let context = host.context();
        let answer = match &self.way {
            Way::Keys(credential) => return Ok(credential.clone()),
            Way::Role { role, profile, inner } => {
                let Credential { access_key_id, secret_access_key, session_token, .. } = inner.ask(host, region)?;
                let keys = StaticCredentialProvider::new(&access_key_id, &secret_access_key);
                let keys = session_token.iter().fold(keys, |keys, token| keys.with_session_token(token));
                let signer = Signer::new(context.clone(), keys, RequestSigner::new("sts", region));
                let mut provider = AssumeRoleCredentialProvider::new(role.arn.clone(), signer)
                    .with_role_session_name(role.session_name.clone())
                    .with_region(region.into())
                    .with_sts_endpoint(&role.sts_url);
                if let Some(id) = profile.get("external_id") {
                    provider = provider.with_external_id(id.value);
                }
                if let Some(seconds) = profile.get("duration_seconds").and_then(|it| it.value.parse().ok()) {
                    provider = provider.with_duration_seconds(seconds);
                }
                block_on(provider.provide_credential(&context))
            }
            Way::WebIdentity { role, token_file } => {
                let provider =
                    AssumeRoleWithWebIdentityCredentialProvider::with_config(role.arn.clone(), token_file.into())
                        .with_role_session_name(role.session_name.clone())
                        .with_sts_endpoint(&role.sts_url);
                block_on(provider.provide_credential(&context))
            }
            Way::Sso(config) => block_on(SSOCredentialProvider::new().provide_credential(&host.with_config(config))),
            Way::Process(words) => {
                let provider = ProcessCredentialProvider::new().with_command("unused");
                block_on(provider.provide_credential(&host.with_program(words)))
            }
            Way::Container(provider) => block_on(provider.provide_credential(&context)),
            Way::Instance(profile) => {
                block_on(IMDSv2CredentialProvider::new().provide_credential(&host.for_instance(profile)))
            }
        };
        // What follows a colon comes from the source, and may contain secrets.
        let answer = answer.map_err(|error| shown(error.to_string().split(": ").next().unwrap_or_default()));
        let answer = answer.map_err(|why| host.unreadable_file().map_or(why, str::to_owned));
        match (answer, &self.way) {
            (Ok(Some(credential)), _) => Ok(credential),
            (Ok(None), _) => Err(REMEDY.into()),
            (Err(why), Way::Instance(_)) => Err(format!("{}: {why}; {REMEDY}", self.name)),
            (Err(why), _) => Err(format!("{} ({}): {why}", self.name, self.from)),
        }
    }
}

/// The search for a source in the profiles.
struct Search<'a> {
    files: &'a Files,
    region: &'a str,
}

impl Search<'_> {
    /// Returns the source of a profile. `outer` has the profiles whose roles are assumed with it.
    fn in_profile(&self, name: &str, outer: &mut Vec<String>) -> Result<Option<Source>, String> {
        let profile = self.files.profile(name).unwrap_or_default();
        // A profile may have both a role and the keys for it.
        let gives_keys = !outer.is_empty() && profile.get("aws_access_key_id").is_some();
        if let Some(arn) =
            profile.get("role_arn").filter(|_| !gives_keys && profile.get("web_identity_token_file").is_none())
        {
            return self.role(name, profile, arn, outer).map(Some);
        }
        let get =
            |variable, key| Setting::of_variable(variable).filter(|_| outer.is_empty()).or_else(|| profile.get(key));
        if let Some(Setting { value: token_file, from }) = get("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file")
        {
            let arn = get("AWS_ROLE_ARN", "role_arn");
            let arn = arn.ok_or_else(|| format!("{from}: a web identity needs AWS_ROLE_ARN or 'role_arn'"))?;
            let role = self.session(arn.value, get("AWS_ROLE_SESSION_NAME", "role_session_name"))?;
            return Ok(Some(Source { name: "web identity", from, way: Way::WebIdentity { role, token_file } }));
        }
        if let Some(Setting { from, .. }) = profile.get("sso_account_id").or_else(|| profile.get("sso_role_name")) {
            return Ok(Some(Source { name: "profile", from, way: Way::Sso(self.sso_config(&profile)) }));
        }
        let keys_of = |section: Option<&Section>| section.map_or(Ok(None), |section| keys_in(section, "profile"));
        if let Some(source) = keys_of(self.files.in_credentials(name))? {
            return Ok(Some(source));
        }
        if let Some(Setting { from, .. }) = profile.get("login_session") {
            return Err(unsupported(&from, "login_session"));
        }
        if let Some(Setting { value, from }) = profile.get("credential_process") {
            let words = shlex::split(&value).filter(|words| !words.is_empty());
            let words =
                words.ok_or_else(|| format!("{from}: a quotation mark of 'credential_process' is not closed"))?;
            return Ok(Some(Source { name: "credential_process", from, way: Way::Process(words) }));
        }
        keys_of(self.files.in_config("profile", name))
    }

    /// Returns the source for a profile whose role is assumed with other credentials.
    fn role(&self, name: &str, profile: Section, arn: Setting, outer: &mut Vec<String>) -> Result<Source, String> {
        let Setting { value: arn, from } = arn;
        if let Some(Setting { from, .. }) = profile.get("mfa_serial") {
            return Err(unsupported(&from, "mfa_serial"));
        }
        // As in botocore, a profile with keys may be its own source, but no longer circle is allowed.
        let source = profile.get("source_profile").map(|setting| setting.value);
        if outer.iter().any(|other| other == name || Some(other) == source.as_ref()) {
            return Err(format!("{from}: the 'source_profile' of this role leads back to it"));
        }
        if outer.len() == MAX_ROLES {
            return Err(format!(
                "{from}: more than {MAX_ROLES} roles follow each other; shorten the 'source_profile' chain"
            ));
        }
        outer.push(name.into());
        let inner = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(Setting { value, from }), None) => {
                self.in_profile(&value, outer)?.ok_or_else(|| format!("{from}: that profile has no credentials"))?
            }
            (None, Some(Setting { value, from })) => match value.as_str() {
                "EcsContainer" => container(),
                "Ec2InstanceMetadata" => Some(self.instance()),
                // Keys in the variables come before each profile, so there are none.
                _ => None,
            }
            .ok_or_else(|| format!("{from}: this 'credential_source' has no credentials"))?,
            _ => return Err(format!("{from}: a role needs either 'source_profile' or 'credential_source'")),
        };
        let role = self.session(arn, profile.get("role_session_name"))?;
        Ok(Source { name: "profile", from, way: Way::Role { role, profile, inner: Box::new(inner) } })
    }

    fn session(&self, arn: String, name: Option<Setting>) -> Result<Role, String> {
        let session_name = name.map_or(SESSION_NAME.into(), |name| name.value);
        Ok(Role { arn, session_name, sts_url: sts_url(self.files, self.region)? })
    }

    /// Returns a config file whose default profile has the settings of SSO of this one.
    fn sso_config(&self, profile: &Section) -> String {
        let mut text = String::new();
        let mut add = |title: &str, section: &Section| {
            let _ = writeln!(text, "[{title}]");
            for key in ["sso_session", "sso_start_url", "sso_region", "sso_account_id", "sso_role_name"] {
                text.extend(section.get(key).map(|setting| format!("{key} = {}\n", setting.value)));
            }
        };
        add("default", profile);
        if let Some(Setting { value: name, .. }) = profile.get("sso_session")
            && let Some(session) = self.files.in_config("sso-session", &name)
        {
            add(&format!("sso-session {name}"), session);
        }
        text
    }

    fn instance(&self) -> Source {
        Source { name: "instance role", from: "default".into(), way: Way::Instance(self.files.selected_profile()) }
    }
}

fn unsupported(from: &str, key: &str) -> String {
    format!("{from}: dlock does not support '{key}'; use 'aws configure export-credentials' as 'credential_process'")
}

fn container() -> Option<Source> {
    let provider = ECSCredentialProvider::new();
    let (mut provider, from) = if let Some(path) = Setting::of_variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        (provider.with_relative_uri(path.value), path.from)
    } else {
        let url = Setting::of_variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")?;
        (provider.with_endpoint(url.value), url.from)
    };
    if let Some(file) = Setting::of_variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        provider = provider.with_auth_token_file(file.value);
    }
    Some(Source { name: "container role", from, way: Way::Container(provider) })
}

fn keys_in_variables() -> Result<Option<Source>, String> {
    let end = Setting::of_variable("AWS_CREDENTIAL_EXPIRATION");
    let mut source = keys(|key| Setting::of_variable(&key.to_uppercase()), "variables")?;
    if let (Some(Source { way: Way::Keys(credential), .. }), Some(end)) = (&mut source, end) {
        credential.expires_in = end.value.parse().ok();
    }
    Ok(source)
}

fn keys_in(section: &Section, name: &'static str) -> Result<Option<Source>, String> {
    keys(|key| section.get(key), name)
}

/// Returns the keys among the settings that `get` returns.
fn keys(get: impl Fn(&str) -> Option<Setting>, name: &'static str) -> Result<Option<Source>, String> {
    let Some(Setting { value: access_key_id, from }) = get("aws_access_key_id") else { return Ok(None) };
    let secret = get("aws_secret_access_key").ok_or_else(|| format!("{from}: the key has no secret access key"))?;
    let session_token = get("aws_security_token").or_else(|| get("aws_session_token")).map(|token| token.value);
    let credential = Credential { access_key_id, secret_access_key: secret.value, session_token, expires_in: None };
    Ok(Some(Source { name, from, way: Way::Keys(credential) }))
}

/// Returns the keys in the files of boto 2, which the AWS CLI still reads.
fn keys_of_boto() -> Result<Option<Source>, String> {
    if Setting::of_variable("AWS_CREDENTIAL_FILE").is_some() {
        return Err("dlock does not read AWS_CREDENTIAL_FILE; unset it, or use AWS_SHARED_CREDENTIALS_FILE".into());
    }
    for usual in ["/etc/boto.cfg", "~/.boto"] {
        let sections = read_sections(&path_in("BOTO_CONFIG", usual))?;
        if let Some((_, section)) = sections.iter().find(|(title, _)| title == "Credentials")
            && let Some(source) = keys_in(section, "profile")?
        {
            return Ok(Some(source));
        }
    }
    Ok(None)
}
