//! Random operations must have the same results in Kubernetes as in the model of the lock.

use dlock::store::{KubernetesAddress, KubernetesBackend};

use crate::model::lock_rules::differential::{WITHIN, agree};
use crate::support::kubernetes::on_a_share;

#[test(ci(kubernetes), crowd)]
fn leases_agree_with_the_model() {
    on_a_share(|store| {
        let address = KubernetesAddress::parse(store.url(), "/".as_ref()).expect("a URL");
        let leases = KubernetesBackend::new(&address, WITHIN);
        agree(&leases, &|now| leases.set_clock(Some(now)), &|| store.kubernetes().clear(), 15);
    });
}
