//! Egress of local clusters, whose sidecars reach outside servers only through routes.

use serde_json::json;
use tombolo_test_support::within;

use crate::AKS;
use crate::client::{LIMIT, listener, wait_for};
use crate::shop::{BARE, Shop};

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn an_entry_of_another_namespace_is_listed_by_get_egress_and_then_refused() {
    let mut shop = Shop::start();
    let (address, port) = BARE.split_once(':').expect("an address");
    let ports =
        json!([{ "number": port.parse::<u16>().expect("a port"), "name": "http", "protocol": "HTTP" }]);
    let entry = json!({ "hosts": ["api.pay.example"], "ports": ports, "resolution": "STATIC", "endpoints": [{ "address": address }] });
    let routes = json!({ "hosts": ["bare"], "http": [{ "route": [{ "destination": { "host": "api.pay.example" } }] }] });
    let write = |kind: &str, namespace: &str, spec| {
        let metadata = json!({ "name": "pay", "namespace": namespace });
        let object = json!({ "apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": metadata, "spec": spec });
        shop.clusterset.apply(AKS, kind, &object.to_string());
    };
    write("ServiceEntry", "bank", entry.clone());
    write("VirtualService", "shop", routes);
    shop.policy(AKS, "AccessPolicy", "{egress: Audit}");
    let bare = listener(&shop.clusterset, AKS, "bare");
    let (row, _) = within(LIMIT, "the call is counted", || {
        wait_for(200, bare, "/", &[]);
        let listing = shop.clusterset.json(&["get", "egress"]);
        listing["items"]
            .get(0)
            .cloned()
            .ok_or_else(|| listing.to_string())
    });
    let expected = [AKS, "ns/shop/sa/client", "api.pay.example", "HTTP", "unlisted"];
    assert_eq!(
        ["cluster", "caller", "host", "protocol", "outcome"].map(|field| row[field].clone()),
        expected
    );
    let printed = |words: &[&str]| {
        shop.clusterset
            .tombolo(&[&["get", "egress"], words].concat())
            .stdout
    };
    assert!(printed(&[]).contains("8095/HTTP"));
    assert!(!printed(&["--namespace", "bank"]).contains("8095/HTTP"));
    let entries = printed(&["--service-entries"]);
    assert!(
        entries.contains("name: egress-api.pay.example") && entries.contains("namespace: shop"),
        "{entries}"
    );

    write(
        "Sidecar",
        "shop",
        json!({ "outboundTrafficPolicy": { "mode": "REGISTRY_ONLY" } }),
    );
    wait_for(500, bare, "/", &[]);
    write("ServiceEntry", "shop", entry);
    wait_for(200, bare, "/", &[]);
    assert_eq!(shop.clusterset.stop(), 0);
}
