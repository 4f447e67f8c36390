//! Tombolo between two real clusters that use the same pod and Service ranges. All traffic goes through the gateways, and no
//! cluster may use an address of the other.
//!
//! Needs root. `TOMBOLO_BIN` names the Tombolo binary (default: `target/release/tombolo`). `FAMILIES=dual` tests both
//! address families. All tests share one testbed, because it takes a minute to start.

mod addresses;
mod churn;
mod clusters;
mod datagrams;
mod headless;
mod losses;
mod services;
mod verify;

use tombolo_bed::ClusterSpec;

use clusters::JoinedClusters;

#[test]
#[ignore = "needs real clusters; `make gateways` runs it"]
fn clusters_with_equal_ranges_serve_each_other_through_gateways() {
    let clusters = JoinedClusters::start(&equal_clusters());
    let one = clusters.testbed.cluster("c1");
    let two = clusters.testbed.cluster("c2");

    services::check_calls(one, two);
    services::check_session_affinity(one, two);
    datagrams::check_all_sizes(one, two);
    headless::check_pod_names(&[one, two]);
    addresses::check_addresses(&[one, two]);
    verify::check_command(&clusters.testbed);
    churn::check_port_reuse(one, two);
    losses::check_pod_loss(two);
    losses::check_process_loss(two);
    addresses::check_addresses(&[one, two]);
}

/// Two clusters that differ only in name and network.
fn equal_clusters() -> [ClusterSpec; 2] {
    let dual = std::env::var("FAMILIES").is_ok_and(|families| families == "dual");
    ["c1", "c2"].map(|name| {
        let cluster = ClusterSpec {
            name: name.to_owned(),
            ..ClusterSpec::numbered(1)
        };
        if dual {
            cluster.dual_stack().apart()
        } else {
            cluster.apart()
        }
    })
}
