//! The namespace of a test, and the Leases in it.

use std::any::Any;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::proxy::Proxy;
use super::{ADMIN_TOKEN, Api, PORT, Server, TOKEN, leases_of};
use crate::support::address::new_prefix;
use crate::support::http_proxy::{HttpPlace, Judge};
use crate::support::sockets::listens;
use crate::support::{Running, Store, command, finish, wait_for};

/// The location of a store in Kubernetes.
pub(crate) struct Place {
    pub(crate) api: Api,
    pub(crate) namespace: String,
    /// The directory of the test.
    dir: PathBuf,
}

impl Place {
    /// Returns the path of the Leases in the API.
    pub(crate) fn path(&self) -> String {
        leases_of(&self.namespace)
    }

    pub(crate) fn leases(&self) -> Vec<Value> {
        self.api.must("GET", &self.path(), &Value::Null)["items"].as_array().cloned().unwrap_or_default()
    }

    /// Returns all keys that have a record.
    pub(crate) fn keys(&self) -> Vec<String> {
        let key = |lease: &Value| Some(lease["metadata"]["annotations"]["dlock/key"].as_str()?.to_owned());
        self.leases().iter().filter_map(key).collect()
    }

    /// Returns the names of the Leases that belong to no key.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        let foreign = self.leases().into_iter().filter(|lease| lease["metadata"]["annotations"]["dlock/key"].is_null());
        foreign.map(|lease| lease["metadata"]["name"].to_string()).collect()
    }

    /// Gives the user `dlock` the right that only `dlock prune` needs.
    pub(crate) fn allow_deletion(&self) {
        let kubectl = |words: &str| finish(&mut self.kubectl(&words.split(' ').collect::<Vec<_>>()));
        assert!(kubectl("create role prune --verb=delete --resource=leases").status.success());
        assert!(kubectl("create rolebinding prune --role=prune --user=dlock").status.success());
        wait_for("the right to apply", || kubectl("auth can-i delete leases --as=dlock").status.success());
    }

    /// Deletes all Leases.
    pub(crate) fn clear(&self) {
        self.api.must("DELETE", &self.path(), &Value::Null);
    }

    /// Returns the settings of a cluster in a kubeconfig that name the server.
    pub(crate) fn cluster(&self) -> Value {
        json!({ "server": format!("https://{}:{PORT}", self.api.host), "certificate-authority": self.api.authority() })
    }

    /// Writes a kubeconfig to the file `name` of the test, and returns the URL of the store with it.
    pub(crate) fn url_with(&self, name: &str, cluster: &Value, user: &Value) -> String {
        let config = json!({
            "current-context": "c",
            "contexts": [{ "name": "c", "context": { "cluster": "c", "user": "u", "namespace": self.namespace } }],
            "clusters": [{ "name": "c", "cluster": cluster }],
            "users": [{ "name": "u", "user": user }],
        });
        let (path, new) = (self.dir.join(name), self.dir.join("new"));
        fs::write(&new, config.to_string()).and_then(|()| fs::rename(new, &path)).expect("a file");
        format!("kubernetes://{}?prefix=dlock&context=c&kubeconfig={}", self.namespace, path.display())
    }

    /// Returns a command that runs `kubectl` as the administrator.
    pub(crate) fn kubectl(&self, args: &[&str]) -> Command {
        let mut kubectl = command("kubectl");
        kubectl.args(self.kubectl_options()).args(args);
        kubectl
    }

    fn kubectl_options(&self) -> [String; 2] {
        self.url_with("admin", &self.cluster(), &json!({ "token": ADMIN_TOKEN }));
        [format!("--kubeconfig={}/admin", self.dir.display()), format!("--cache-dir={}/cache", self.dir.display())]
    }

    /// Returns a shell command that empties the record of a key. The key must be a valid name.
    pub(crate) fn loss(&self, key: &str) -> String {
        let record = dlock::model::Record::new(dlock::model::Key::parse(key).expect("a key"));
        let record = String::from_utf8(record.encode()).expect("a record is text");
        let options = self.kubectl_options().join(" ");
        format!("kubectl {options} annotate --overwrite lease dlock.{key} 'dlock/record={record}' >/dev/null")
    }

    /// Returns whether a dlock is blocked until the server sends an event.
    pub(crate) fn is_asleep(&self, dlock: &Running) -> bool {
        listens(dlock.pid().as_raw(), std::slice::from_ref(&self.api.host))
    }

    /// Returns the name of the store in the output of `dlock status`.
    pub(crate) fn identity(&self) -> String {
        format!("kubernetes://{}?server=https://{}:{PORT}&prefix=dlock", self.namespace, self.api.host)
    }
}

impl HttpPlace for Place {
    fn proxy(&self, _: &Store, judge: Judge) -> (String, Box<dyn Any>) {
        let proxy = Proxy::start(self.api.clone(), judge);
        let cluster = json!({ "server": format!("http://{}:{PORT}", proxy.host) });
        (self.url_with(&proxy.host, &cluster, &json!({})), Box::new(proxy))
    }

    fn record(&self, key: &str) -> Value {
        let lease = self.api.must("GET", &format!("{}/dlock.{key}", self.path()), &Value::Null);
        serde_json::from_str(lease["metadata"]["annotations"]["dlock/record"].as_str().expect("a record"))
            .expect("JSON")
    }

    fn delete(&self, key: &str) {
        self.api.must("DELETE", &format!("{}/dlock.{key}", self.path()), &Value::Null);
    }
}

impl Store {
    /// Returns a store in a new namespace of a server.
    pub(crate) fn on_kubernetes(server: &Server) -> Self {
        let store = Self::new();
        let place = Place { api: server.api(), namespace: new_prefix(), dir: store.dir.path().to_owned() };
        place.api.must("POST", "/api/v1/namespaces", &json!({ "metadata": { "name": place.namespace } }));
        let url = place.url_with("kubeconfig", &place.cluster(), &json!({ "token": TOKEN }));
        Self { url, kubernetes: Some(place), ..store }
    }

    /// Returns the store's location. Fails if the store is not in Kubernetes.
    #[track_caller]
    pub(crate) fn kubernetes(&self) -> &Place {
        self.kubernetes.as_ref().expect("the store is in Kubernetes")
    }
}
