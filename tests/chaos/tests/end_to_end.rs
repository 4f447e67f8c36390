//! mTLS from pod to pod through real gateways.

use crate::client::{assert_answer, curl, imported, listener, wait_for};
use crate::shop::Shop;
use crate::{AKS, EKS, GKE};

#[test]
fn a_policy_can_require_mtls_from_pod_to_pod() {
    let mut shop = Shop::start();
    let with_sidecar = listener(&shop.clusterset, AKS, "back");
    let without_sidecar = imported(&shop.clusterset, AKS, "back");
    wait_for(200, without_sidecar, "/", &[]);
    shop.policy(GKE, "AccessPolicy", "{mtls: EndToEnd}");
    assert_answer(&wait_for(403, without_sidecar, "/", &[]), 403, "from pod to pod");
    wait_for(200, with_sidecar, "/", &[]);
    assert_eq!(shop.clusterset.stop(), 0);
}

mod earlier {
    use super::*;
    use crate::ca::earlier::replace_eks;

    #[test]
    #[ignore = "`make earlier` runs it with the first release that had the mesh"]
    fn a_member_of_an_earlier_release_works_until_mtls_from_pod_to_pod_is_required() {
        let shop = Shop::start();
        let [to_earlier, from_earlier, from_current] = [(AKS, "front"), (EKS, "back"), (AKS, "back")]
            .map(|(from, service)| listener(&shop.clusterset, from, service));
        let _earlier = replace_eks(&shop.clusterset);
        for address in [to_earlier, from_earlier, from_current] {
            wait_for(200, address, "/", &[]);
        }
        shop.policy(GKE, "AccessPolicy", "{mtls: EndToEnd}");
        assert_answer(&wait_for(403, from_earlier, "/", &[]), 403, "from pod to pod");
        assert_eq!(curl(from_current, "/", &[]).status, 200);
    }
}
