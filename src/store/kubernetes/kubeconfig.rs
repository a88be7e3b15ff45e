//! Finds the server and the login: in the files that `kubectl` reads, or in the service account of a pod.

use std::env;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

use super::plugin::Plugin;
use crate::secret::Secret;
use crate::store::net::location;
use crate::store::net::socket::Endpoint;
use crate::{sys, user_file};

/// The directory in which a pod finds its service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The settings of a user that dlock does not support. To ignore them would log in as another user.
const UNSUPPORTED: [&str; 5] = ["auth-provider", "username", "as", "as-uid", "as-groups"];

/// The place of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The service account of a pod, for the server with this URL.
    Pod(String),
    /// Kubeconfig files. Of entries with the same name, the first one counts.
    Files { paths: Vec<PathBuf>, context: Option<String> },
}

/// The server of a cluster and the login for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    /// The URL of the API server, without a `/` at its end.
    pub(super) server: String,
    pub(super) endpoint: Endpoint,
    pub(super) namespace: Option<String>,
    pub(super) authority: Option<Data>,
    /// The name in the server's certificate, if it is not that of the host.
    pub(super) tls_name: Option<String>,
    pub(super) accepts_any_certificate: bool,
    pub(super) proxy: Option<Secret>,
    pub(super) token: Option<Data>,
    pub(super) certificate: Option<Data>,
    pub(super) key: Option<Data>,
    pub(super) plugin: Option<Plugin>,
}

/// A token, a certificate or a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Data {
    File(PathBuf),
    Inline(Secret),
}

impl Data {
    pub(super) fn read(&self) -> Result<String, String> {
        match self {
            Self::File(path) => read_text(path),
            Self::Inline(text) => Ok(text.expose().clone()),
        }
    }
}

fn read_text(path: &Path) -> Result<String, String> {
    let unreadable = |why: &str| format!("cannot read '{}': {why}", path.display());
    user_file::read(path, 16).map_err(|error| unreadable(&sys::words(&error)))?.text().map_err(unreadable)
}

impl Source {
    /// Chooses the first of: the URL's `file`, `KUBECONFIG`, the pod unless a `context` is named, and `~/.kube/config`.
    pub(super) fn find(file: Option<PathBuf>, context: Option<String>, here: &Path) -> Self {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let listed = || {
            let list = variable("KUBECONFIG")?;
            Some(env::split_paths(&list).filter(|path| *path != Path::new("")).map(|path| here.join(path)).collect())
        };
        if let Some(paths) = file.map(|file| vec![file]).or_else(listed) {
            return Self::Files { paths, context };
        }
        if let (Ok(host), Ok(port)) = (env::var("KUBERNETES_SERVICE_HOST"), env::var("KUBERNETES_SERVICE_PORT"))
            && context.is_none()
            && Path::new(SERVICE_ACCOUNT).join("token").exists()
        {
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            return Self::Pod(format!("https://{host}:{port}"));
        }
        Self::Files { paths: env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect(), context }
    }

    pub(super) fn context(&self) -> Option<&str> {
        if let Self::Files { context, .. } = self { context.as_deref() } else { None }
    }

    /// Reads the settings. The first call fixes the context, so that `kubectl config use-context` moves no running dlock.
    pub(super) fn read(&mut self) -> Result<Cluster, String> {
        match self {
            Self::Pod(server) => {
                let file = |name| Data::File(Path::new(SERVICE_ACCOUNT).join(name));
                let namespace = file("namespace").read().ok().map(|name| name.trim().to_owned());
                let (authority, token) = (Some(file("ca.crt")), Some(file("token")));
                Ok(Cluster { namespace, authority, token, ..Cluster::at(server)? })
            }
            Self::Files { paths, context } => {
                let files = paths.iter().filter(|path| path.exists()).map(|path| Section::read(path));
                let files = files.collect::<Result<Vec<_>, _>>()?;
                if files.is_empty() {
                    let tried = paths.first().map(|path| format!(" at '{}'", path.display())).unwrap_or_default();
                    return Err(format!(
                        "there is no kubeconfig{tried}; name one with KUBECONFIG or '?kubeconfig=FILE'"
                    ));
                }
                *context = context.take().or_else(|| files.iter().find_map(|file| file.text("current-context")));
                let context = context.as_ref().ok_or("the kubeconfig has no current context; add '?context=NAME'")?;
                Cluster::of_context(&files, &Section::named(&files, "context", context)?)
            }
        }
    }
}

impl Cluster {
    /// Returns the settings for the server with this URL, without a login.
    fn at(server: &str) -> Result<Self, String> {
        const INVALID: &str = "the 'server' of the kubeconfig is not a URL of the form 'https://HOST[:PORT][/PATH]'";
        let (scheme, rest) = server.trim_end_matches('/').split_once("://").unwrap_or(("https", server));
        if !["http", "https"].contains(&scheme) || rest.contains(['@', '?', '#', ' ']) {
            return Err(INVALID.into());
        }
        let host = rest.split('/').next().unwrap_or_default();
        Ok(Self {
            server: format!("{scheme}://{rest}"),
            endpoint: location::host(host, if scheme == "http" { 80 } else { 443 }).map_err(|_| INVALID)?,
            namespace: None,
            authority: None,
            tls_name: None,
            accepts_any_certificate: false,
            proxy: None,
            token: None,
            certificate: None,
            key: None,
            plugin: None,
        })
    }

    fn of_context(files: &[Section], context: &Section) -> Result<Self, String> {
        let cluster = Section::named(files, "cluster", &context.text("cluster").unwrap_or_default())?;
        let user =
            context.text("user").map(|name| Section::named(files, "user", &name)).transpose()?.unwrap_or_default();
        if let Some(name) = UNSUPPORTED.iter().find(|name| !user.value[**name].is_null()) {
            return Err(format!(
                "dlock does not support '{name}' in a kubeconfig; use a token, a certificate or 'exec'"
            ));
        }
        let token_file = user.text("tokenFile").map(|path| Data::File(user.folder.join(path)));
        let authority = cluster.data("certificate-authority")?;
        Ok(Self {
            namespace: context.text("namespace"),
            tls_name: cluster.text("tls-server-name"),
            accepts_any_certificate: cluster.value["insecure-skip-tls-verify"] == true && authority.is_none(),
            proxy: cluster.text("proxy-url").map(Secret::new),
            token: token_file.or_else(|| user.text("token").map(|token| Data::Inline(Secret::new(token)))),
            certificate: user.data("client-certificate")?,
            key: user.data("client-key")?,
            plugin: Plugin::parse(&user.value["exec"], &user.folder, &cluster.value, authority.as_ref())?,
            authority,
            ..Self::at(&cluster.text("server").unwrap_or_default())?
        })
    }
}

/// A kubeconfig or a part of it, with the directory at which its relative paths start.
#[derive(Default)]
struct Section {
    value: Value,
    folder: PathBuf,
}

impl Section {
    fn read(path: &Path) -> Result<Self, String> {
        // The parser's message may repeat a secret.
        let documents = YamlLoader::load_from_str(&read_text(path)?)
            .map_err(|error| format!("line {} of '{}' is not valid YAML", error.marker().line(), path.display()))?;
        let value = documents.into_iter().next().map(to_json).unwrap_or_default();
        Ok(Self { value, folder: path.parent().unwrap_or(path).to_owned() })
    }

    /// Returns the first cluster, context or user with this name.
    fn named(files: &[Self], kind: &str, name: &str) -> Result<Self, String> {
        let found = files.iter().find_map(|file| {
            let entry = file.value[format!("{kind}s")].as_array()?.iter().find(|entry| entry["name"] == name)?;
            Some(Self { value: entry[kind].clone(), folder: file.folder.clone() })
        });
        found.ok_or_else(|| format!("the kubeconfig has no {kind} '{}'", name.escape_debug()))
    }

    fn text(&self, name: &str) -> Option<String> {
        self.value[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// Returns the setting `NAME-data`, or else the file that `NAME` names.
    fn data(&self, name: &str) -> Result<Option<Data>, String> {
        let Some(encoded) = self.text(&format!("{name}-data")) else {
            return Ok(self.text(name).map(|path| Data::File(self.folder.join(path))));
        };
        let bytes = BASE64_STANDARD.decode(encoded.split_whitespace().collect::<String>());
        let bytes = bytes.map_err(|_| format!("'{name}-data' in the kubeconfig is not base64"))?;
        Ok(Some(Data::Inline(Secret::new(String::from_utf8_lossy(&bytes).into_owned()))))
    }
}

/// Converts YAML to JSON. Numbers become texts, since a kubeconfig has them only as names and arguments.
fn to_json(yaml: Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => text.into(),
        Yaml::Integer(number) => number.to_string().into(),
        Yaml::Boolean(truth) => truth.into(),
        Yaml::Array(items) => items.into_iter().map(to_json).collect(),
        Yaml::Hash(map) => {
            map.into_iter().filter_map(|(name, item)| Some((name.into_string()?, to_json(item)))).collect()
        }
        _ => Value::Null,
    }
}
