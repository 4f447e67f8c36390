//! Tombolo on a kernel as old as those of most nodes, with cgroup v2 and AppArmor. `tests/in-old-kernel` boots it. The tests
//! change the whole machine, so they run nowhere else.

mod node;
mod node_mode;

use std::fs;

use tombolo_test_support::{Clusterset, HANG_LIMIT, within};

/// Fails outside the virtual machine.
fn assert_in_guest() {
    let network_devices = fs::read_dir("/sys/class/net").expect("sysfs is mounted");
    let mut network_devices = network_devices.map(|entry| entry.expect("an entry").path());

    assert!(
        fs::exists("/job").expect("the root is readable"),
        "run `make old-kernel`"
    );
    assert!(!network_devices.any(|device| device.join("device").exists()));
}

#[test]
#[ignore = "needs QEMU; `make old-kernel` runs it"]
fn a_drill_moves_all_calls_to_the_other_cluster() {
    assert_in_guest();
    let mut clusterset = Clusterset::prepared();
    fs::remove_dir_all(clusterset.clusters().join("eks-us-east-1")).expect("the third cluster is removed");
    clusterset.up_with(&["--brokers=1"]);

    let drill = "drill run --kind link-cut --target aks-westeurope --from gke-us-central1 --service shop/checkout \
                 --rate 20 --duration 10s --baseline 3s --recovery 10s --output json";
    within(HANG_LIMIT, "the status has no problem", || {
        let status = clusterset.tombolo(&["status"]);
        (status.code == 0).then_some(()).ok_or(status)
    });
    let finished = clusterset.tombolo(&Vec::from_iter(drill.split(' ')));

    let result = finished.json();
    assert_eq!(result["verdict"], "passed", "{finished:?}");
    assert_eq!(result["requests_failed"], 0, "{finished:?}");
    assert!(result["failover_ms"].is_number(), "{finished:?}");
}
