//! Checks the namespace and the rights of the user, and prints the Role with these rights.

use super::KubernetesBackend;
use super::api::Connection;
use super::error::RequestError;
use super::lease::Lease;
use crate::model::{Key, Record};
use crate::store::engine::Remote as _;
use crate::store::{Diagnosis, Finding};

impl KubernetesBackend {
    pub(super) fn examine_server(&self, connection: &mut Connection) -> Result<Diagnosis, RequestError> {
        let (mut diagnosis, address) = (Diagnosis::default(), &self.api.address);
        let version = self.api.send(connection, "get", "/version", &[], self.until())?;
        diagnosis.know("version", version.body["gitVersion"].as_str().unwrap_or("unknown"));
        diagnosis.know("namespace", &address.namespace);
        self.check_rights(connection)?;
        let Ok(cluster) = &address.cluster else { return Ok(diagnosis) };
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
        let record = Record::new(Key::parse("dlock:doctor").map_err(|_| RequestError::Protocol)?);
        let name = api.address.lease_name(&record.key);
        self.get(connection, &name, until)?;
        let body = Lease::default().with_record(&api.address, &record, &record, self.estimate_time()).to_string();
        for (verb, rest) in [("create", "?dryRun=All".into()), ("update", format!("/{name}?dryRun=All"))] {
            let answer = api.send(connection, verb, &api.leases(&rest), body.as_bytes(), until)?;
            if answer.code != 409 && !answer.is_missing_lease() {
                answer.of_kind("Lease")?;
            }
        }
        let selection = api.selection(Some(&name));
        api.send(connection, "list", &selection, &[], until)?.of_kind("LeaseList")?;
        api.watch(connection, &selection, None, until).map(drop)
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
