//! Chooses where the server and the login come from, as `kubectl` does: its files, or the service account of a pod.

use std::env;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::kubeconfig::{Cluster, Data, Files, Section};

/// The directory in which a pod finds its service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The length above which the name of a missing file is rather a kubeconfig in base64, which no message may repeat.
const MAX_PATH: usize = 255;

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
