//! A manifest with a syntax error opens no access.

use crate::client::{curl, listener, wait_for};
use crate::shop::{Shop, policy};
use crate::{AKS, GKE};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_policy_in_a_broken_file_still_denies_after_a_restart() {
    let mut shop = Shop::start();
    let clusterset = &mut shop.clusterset;
    let back = listener(clusterset, AKS, "back");
    let deny = policy("AccessPolicy", "{action: Deny, rules: [{paths: [/secret]}]}");
    clusterset.apply(GKE, "deny", &deny);
    wait_for(403, back, "/secret", &[]);
    assert_eq!(clusterset.stop(), 0);

    clusterset.apply(GKE, "deny", &deny.replace("]}]}", ""));
    clusterset.up();
    let printed = clusterset.printed();
    for part in [
        &format!("warning: {GKE}: deny.yaml:"),
        "AccessPolicy/shop/test: missing in this version of the file",
        "but manifests have errors",
    ] {
        assert!(printed.contains(part), "{part}: {printed}");
    }
    wait_for(200, back, "/", &[]);
    assert_eq!(curl(back, "/secret", &[]).status, 403);

    clusterset.apply(GKE, "deny", &deny.replace("/secret", "/other"));
    wait_for(403, back, "/other", &[]);
    assert_ne!(curl(back, "/secret", &[]).status, 403);
    assert_eq!(clusterset.stop(), 0);
}
