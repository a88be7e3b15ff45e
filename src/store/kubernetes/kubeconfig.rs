//! Reads the server and the login as `kubectl` does: from a context in its files, or from the service account of a pod.

use std::env;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::auth::Plugin;
use super::document::{Document, YamlError};
use crate::os::{sys, user_file};
use crate::secret::Secret;
use crate::store::net::socket::Endpoint;
use crate::store::net::url;

/// The settings of a user that dlock does not support. To ignore them would log in as another user.
const UNSUPPORTED: [&str; 6] = ["auth-provider", "username", "as", "as-uid", "as-groups", "as-user-extra"];

/// The directory in which a pod finds its service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The length above which the name of a missing file is rather a kubeconfig in base64, which no message may repeat.
const MAX_PATH: usize = 255;

/// The server of a cluster and the login for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cluster {
    /// The URL of the API server, without a `/` at its end.
    pub(super) server: String,
    pub(super) endpoint: Endpoint,
    /// The origins of the server and the login.
    pub(super) server_from: String,
    pub(super) login_from: String,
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

impl Cluster {
    /// Returns the settings for the server with this URL, without a login. `from` is the origin of the URL.
    pub(super) fn at(server: &str, from: String) -> Result<Self, String> {
        let invalid = format!("{from}: the 'server' is not a URL of the form 'https://HOST[:PORT][/PATH]'");
        let server = server.trim_end_matches('/');
        let (scheme, rest) = server.split_once("://").unwrap_or(("https", server));
        let scheme = scheme.to_ascii_lowercase();
        if !["http", "https"].contains(&&*scheme) || rest.contains(['@', '?', '#', ' ']) {
            return Err(invalid);
        }
        let host = rest.split('/').next().unwrap_or_default();
        Ok(Self {
            server: format!("{scheme}://{rest}"),
            endpoint: url::host(host, if scheme == "http" { 80 } else { 443 }).map_err(|_| invalid)?,
            server_from: from,
            login_from: "none".into(),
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
}

/// The kubeconfig files that exist.
pub(super) struct Files(Vec<File>);

struct File {
    path: PathBuf,
    document: Document,
}

/// A value in a kubeconfig.
pub(super) struct Section<'a> {
    file: &'a File,
    /// Its JSON pointer.
    pointer: String,
}

impl Files {
    /// Reads the files. Fails if one cannot be used for another reason than that it is missing.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self, String> {
        let mut files = Vec::new();
        for path in paths {
            if path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                continue;
            }
            // It has no writer, but is often named to mean an empty file.
            let text = if path == Path::new("/dev/null") { String::new() } else { read_text(path)? };
            let invalid = |error| match error {
                YamlError::Invalid(line) => format!("line {line} of '{}' is not valid YAML", path.display()),
                YamlError::TooLarge(why) => {
                    format!("'{}' {why}; name a kubeconfig with fewer entries and aliases", path.display())
                }
            };
            let file = File { path: path.clone(), document: Document::parse(&text).map_err(invalid)? };
            file.check()?;
            files.push(file);
        }
        Ok(Self(files))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the names of the files, for a message.
    fn names(&self) -> String {
        let paths: Vec<String> = self.0.iter().map(|file| format!("'{}'", file.path.display())).collect();
        if paths.is_empty() { "there is none".into() } else { format!("in {}", paths.join(" and ")) }
    }

    fn current_context(&self) -> Option<String> {
        self.0.iter().find_map(|file| file.root().text("current-context"))
    }

    pub(super) fn context(&self, name: &str) -> Result<Section<'_>, String> {
        self.named("context", name)
            .ok_or_else(|| format!("the kubeconfig has no context '{}' ({})", name.escape_debug(), self.names()))
    }

    /// Returns the server and the login of a context.
    pub(super) fn cluster(&self, context: &Section) -> Result<Cluster, String> {
        let find = |kind: &str| {
            let name = context.text(kind).unwrap_or_default();
            let missing = || format!("{}: the kubeconfig has no {kind} '{}'", context.place(kind), name.escape_debug());
            self.named(kind, &name).ok_or_else(missing)
        };
        let section = find("cluster")?;
        let authority = section.data("certificate-authority")?;
        let cluster = Cluster {
            tls_name: section.text("tls-server-name"),
            accepts_any_certificate: section.is_on("insecure-skip-tls-verify") && authority.is_none(),
            proxy: section.text("proxy-url").map(Secret::new),
            authority,
            ..Cluster::at(&section.text("server").unwrap_or_default(), section.place("server"))?
        };
        if context.text("user").is_none() {
            return Ok(cluster);
        }
        let user = find("user")?;
        if let Some(name) = UNSUPPORTED.iter().find(|name| user.has(name)) {
            let remedy = "use a token, a certificate or 'exec'";
            return Err(format!("{}: dlock does not support '{name}' in a kubeconfig; {remedy}", user.place(name)));
        }
        let token_file = user.text("tokenFile").map(|path| user.folder().join(path));
        let token_file = token_file.filter(|path| path.exists() || !user.has("token")).map(Data::File);
        let kinds = ["tokenFile", "token", "client-certificate-data", "client-certificate", "exec"];
        let kind = kinds.into_iter().find(|kind| user.has(kind));
        Ok(Cluster {
            login_from: kind.map_or("none".into(), |kind| format!("'{kind}' in {}", user.place(kind))),
            token: token_file.or_else(|| user.text("token").map(|token| Data::Inline(Secret::new(token)))),
            certificate: user.data("client-certificate")?,
            key: user.data("client-key")?,
            plugin: Plugin::parse(&user.value()["exec"], user.folder(), section.value(), cluster.authority.as_ref())?,
            ..cluster
        })
    }

    /// Returns the first cluster, context or user with this name.
    fn named(&self, kind: &str, name: &str) -> Option<Section<'_>> {
        let mut entries = self.0.iter().flat_map(|file| file.entries(kind));
        Some(entries.find(|entry| entry.text("name").unwrap_or_default() == name)?.inner(kind))
    }
}

impl File {
    fn root(&self) -> Section<'_> {
        Section { file: self, pointer: String::new() }
    }

    /// Returns the entries in the list of clusters, contexts or users.
    fn entries(&self, kind: &str) -> Vec<Section<'_>> {
        let list = self.root().inner(&format!("{kind}s"));
        (0..list.value().as_array().map_or(0, Vec::len)).map(|index| list.inner(&index.to_string())).collect()
    }

    /// Fails if `kubectl` refuses the file, because it is no kubeconfig or leaves open which entry counts.
    fn check(&self) -> Result<(), String> {
        let root = self.root();
        if !matches!(root.value(), Value::Object(_) | Value::Null) {
            return Err(format!("{} is not the start of a kubeconfig", root.place("")));
        }
        for kind in ["cluster", "context", "user"] {
            let list = format!("{kind}s");
            if !matches!(root.value()[&list], Value::Array(_) | Value::Null) {
                return Err(format!("{}: '{list}' has to be a list", root.place(&list)));
            }
            let mut names = std::collections::BTreeSet::new();
            if let Some(entry) = self.entries(kind).iter().find(|entry| !names.insert(entry.text("name"))) {
                return Err(format!("{}: an earlier {kind} has the same name; remove one", entry.place("name")));
            }
        }
        Ok(())
    }
}

impl Section<'_> {
    pub(super) fn namespace(&self) -> Option<Namespace> {
        Some(Namespace { name: self.text("namespace")?, from: self.place("namespace") })
    }

    fn names_cluster_or_user(&self) -> bool {
        self.has("cluster") || self.has("user")
    }

    fn inner(&self, name: &str) -> Self {
        Self { file: self.file, pointer: format!("{}/{name}", self.pointer) }
    }

    fn value(&self) -> &Value {
        self.file.document.root.pointer(&self.pointer).unwrap_or(&Value::Null)
    }

    /// Returns the directory at which relative paths start.
    fn folder(&self) -> &Path {
        self.file.path.parent().unwrap_or(&self.file.path)
    }

    /// Returns the line and the file of a setting.
    fn place(&self, name: &str) -> String {
        format!("line {} of '{}'", self.file.document.line(&self.inner(name).pointer), self.file.path.display())
    }

    /// Returns whether a setting is there and not empty.
    fn has(&self, name: &str) -> bool {
        match &self.value()[name] {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(map) => !map.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        }
    }

    fn text(&self, name: &str) -> Option<String> {
        self.value()[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// Returns whether a setting is true, also in the words of YAML 1.1.
    fn is_on(&self, name: &str) -> bool {
        let word = self.text(name).unwrap_or_default().to_ascii_lowercase();
        self.value()[name] == true || ["y", "yes", "on"].contains(&&*word)
    }

    /// Returns the setting `NAME-data`, or else the file that `NAME` names.
    fn data(&self, name: &str) -> Result<Option<Data>, String> {
        let inline = format!("{name}-data");
        let Some(encoded) = self.text(&inline) else {
            return Ok(self.text(name).map(|path| Data::File(self.folder().join(path))));
        };
        let bytes = BASE64_STANDARD.decode(encoded.split_whitespace().collect::<String>());
        let bytes = bytes.map_err(|_| format!("{}: '{inline}' is not base64", self.place(&inline)))?;
        Ok(Some(Data::Inline(Secret::new(String::from_utf8_lossy(&bytes).into_owned()))))
    }
}

/// The place of the settings. A nested run inherits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    /// The kubeconfig files. Of entries with the same name, the first one counts.
    paths: Vec<PathBuf>,
    pub(super) context: Option<String>,
    /// The URL of the server of the pod, which counts if the files name none.
    pod: Option<String>,
    /// Whether the user has named the files, so that one of them has to exist.
    is_named: bool,
}

/// A namespace and its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Namespace {
    pub(super) name: String,
    pub(super) from: String,
}

impl Source {
    /// Chooses the first of: the URL's `file`, `KUBECONFIG`, and `~/.kube/config`.
    pub(super) fn find(file: Option<PathBuf>, context: Option<String>, here: &Path) -> Self {
        let listed = || {
            let list = env::var_os("KUBECONFIG").filter(|list| !list.is_empty())?;
            Some(env::split_paths(&list).filter(|path| *path != Path::new("")).map(|path| here.join(path)).collect())
        };
        let named: Option<Vec<PathBuf>> = file.map(|file| vec![file]).or_else(listed);
        let is_named = named.is_some();
        let paths =
            named.unwrap_or_else(|| env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect());
        let pod = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT")).map(|(host, port)| {
            if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") }
        });
        Self { paths, context, pod, is_named }
    }

    /// Reads the settings, and the namespace for a URL without one.
    ///
    /// The first call fixes the choice, so that `kubectl config use-context` moves no running dlock.
    pub(super) fn read(&mut self) -> Result<(Cluster, Namespace), String> {
        if self.paths.iter().any(|path| path.as_os_str().len() > MAX_PATH && !path.exists()) {
            return Err(
                "KUBECONFIG has to name a file, not hold its contents; save them in a file, and set KUBECONFIG to its \
                 path"
                    .into(),
            );
        }
        if !self.is_named && self.pod.is_some() {
            // The user of a pod may have a home directory that it may not enter.
            self.paths.retain(|path| path.exists());
        }
        let files = Files::read(&self.paths)?;
        let pod = self.pod.as_ref().filter(|_| account_file("token").exists());
        if files.is_empty() && (self.is_named || pod.is_none()) {
            return Err(self.no_files());
        }
        let name = self.context.clone().or_else(|| files.current_context());
        let context = name.as_ref().map(|name| files.context(name)).transpose()?;
        let namespace = context.as_ref().and_then(Section::namespace);
        let namespace = namespace.or_else(|| pod.and_then(|_| namespace_of_pod()));
        let namespace = namespace.unwrap_or_else(|| Namespace { name: "default".into(), from: "default".into() });
        let cluster = match (context, pod) {
            (Some(context), None) => files.cluster(&context)?,
            (Some(context), _) if context.names_cluster_or_user() => files.cluster(&context)?,
            (_, Some(server)) => cluster_of_pod(server)?,
            (None, None) => {
                return Err(format!("the kubeconfig has no current context ({}); add '?context=NAME'", files.names()));
            }
        };
        if name.is_none() {
            self.paths.clear();
            self.is_named = false;
        }
        self.context = name;
        Ok((cluster, namespace))
    }

    fn no_files(&self) -> String {
        let tried = self.paths.first().map_or_default(|path| format!(" at '{}'", path.display()));
        if self.pod.is_some() && !self.is_named {
            return format!(
                "this pod has no token of a service account in '{SERVICE_ACCOUNT}', and there is no kubeconfig; set \
                 'automountServiceAccountToken: true', or name a file with KUBECONFIG"
            );
        }
        format!("there is no kubeconfig{tried}; name one with KUBECONFIG or '?kubeconfig=FILE'")
    }
}

fn cluster_of_pod(server: &str) -> Result<Cluster, String> {
    let from = "KUBERNETES_SERVICE_HOST";
    Ok(Cluster {
        authority: Some(Data::File(account_file("ca.crt"))),
        token: Some(Data::File(account_file("token"))),
        login_from: "the service account of the pod".into(),
        ..Cluster::at(server, from.into())?
    })
}

fn namespace_of_pod() -> Option<Namespace> {
    if let Some(name) = variable("POD_NAMESPACE") {
        return Some(Namespace { name, from: "POD_NAMESPACE".into() });
    }
    let name = Data::File(account_file("namespace")).read().ok()?.trim().to_owned();
    Some(Namespace { name, from: "the service account of the pod".into() }).filter(|it| !it.name.is_empty())
}

fn account_file(name: &str) -> PathBuf {
    Path::new(SERVICE_ACCOUNT).join(name)
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
