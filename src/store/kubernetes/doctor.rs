//! Checks the namespace and the rights of the user, and prints the Role with these rights.

use super::KubernetesBackend;
use super::api::Connection;
use super::error::RequestError;
use crate::os::clock::BootInstant;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::Backend as _;

impl KubernetesBackend {
    pub(super) fn examine_server(&self, connection: &mut Connection) -> Result<Diagnosis, RequestError> {
        let (mut diagnosis, address) = (Diagnosis::default(), &self.api.address);
        let version = self.api.send(connection, "get", "/version", &[], self.until())?;
        diagnosis.know("version", version.body["gitVersion"].as_str().unwrap_or("unknown"));
        diagnosis.know("namespace", &address.namespace);
        diagnosis.know("namespace_from", &address.namespace_from);
        self.check_rights(connection)?;
        let Ok(cluster) = &address.cluster else { return Ok(diagnosis) };
        diagnosis.know("server_from", &cluster.server_from);
        diagnosis.know("credentials_from", &cluster.login_from);
        if !cluster.endpoint.is_local() && (cluster.accepts_any_certificate || cluster.server.starts_with("http:")) {
            let remedy = "use 'https://' in the kubeconfig, with a 'certificate-authority'";
            let what = "the connection to the server is not encrypted, or its certificate is not checked".into();
            diagnosis.findings.push(Finding { what, ..Finding::not_encrypted(remedy) });
        }
        Ok(diagnosis)
    }

    /// Tries each verb that dlock needs. The writes are dry runs, which also pass the admission rules of the cluster.
    pub(super) fn check_rights(&self, connection: &mut Connection) -> Result<(), RequestError> {
        let (api, until) = (&self.api, self.until());
        let lease = self.lease_for_dry_run()?;
        let (name, body) = (lease.name().unwrap_or_default(), lease.0.to_string());
        self.get(connection, name, until)?;
        for (verb, rest) in [("create", "?dryRun=All".into()), ("update", format!("/{name}?dryRun=All"))] {
            let answer = api.send(connection, verb, &api.leases(&rest), body.as_bytes(), until)?;
            self.check_date(&answer)?;
            if answer.code != 409 && !answer.is_missing_lease() {
                answer.of_kind("Lease")?;
            }
        }
        let selection = api.selection(Some(name));
        api.send(connection, "list", &selection, &[], until)?.of_kind("LeaseList")?;
        match api.watch(connection, &selection, None, until.min(BootInstant::now().after(self.watch_timeout()))) {
            // Behind a proxy that holds watches back, dlock polls.
            Err(failure) if failure.is_timeout() => Ok(()),
            started => started.map(drop),
        }
    }
}

/// Returns the Role that a user of dlock needs, as input for `kubectl apply`.
pub(super) fn role(namespace: &str) -> String {
    format!(
        "# Apply this with 'kubectl apply -f FILE'. Then give the Role to the service account that runs dlock:
#   kubectl create rolebinding dlock --namespace {namespace} --role dlock --serviceaccount {namespace}:ACCOUNT
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: dlock
  namespace: \"{namespace}\"
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, update]
"
    )
}
