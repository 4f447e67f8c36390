//! The clusterset of a story: three brokers, two clusters that serve, and one that calls.

use tombolo_lab::fleet::Role;
use tombolo_lab::wide_area::{AKS, BROKERS, CLUSTERS, EKS, GKE, Link};
use tombolo_lab::{Cluster, Clusterset, Port, Protocol, Service};

use crate::story::Needs;

/// The headless services, and their `tombolo.io/on-loss`.
pub const HEADLESS: [(&str, &str); 2] = [("ledger", "degrade"), ("audit", "withdraw")];

/// The pods of each service in each cluster.
pub const PODS: usize = 2;

/// Clusters are 20 to 40 ms apart, and AKS is nearest to the clients. Brokers are 10 ms from all other nodes.
pub fn clusterset(needs: Needs) -> Clusterset {
    let link = |one, other, rtt_ms| (one, other, Link::clean(rtt_ms).with_jitter(1));
    let mut links = vec![link(AKS, GKE, 20), link(EKS, GKE, 40), link(AKS, EKS, 30)];
    for broker in BROKERS {
        links.extend(
            CLUSTERS
                .into_iter()
                .chain(BROKERS)
                .map(|other| link(broker, other, 10)),
        );
    }

    // Only one cluster exports this service, so there is no failover.
    let invoices = service("invoices", 8081, Protocol::Http);
    let mut clusters = [
        Cluster::new(AKS)
            .exporting(shared_services())
            .exporting([invoices]),
        Cluster::new(EKS).exporting(shared_services()),
        Cluster::new(GKE).with(Role::Sidecar),
    ];
    for cluster in &mut clusters {
        cluster.gateway.profile = needs.profile;
        cluster.knows_all_brokers = true;
    }

    Clusterset {
        brokers: BROKERS.len(),
        profile: needs.profile,
        links,
        has_clocks: needs.clocks,
        ..Clusterset::of(clusters)
    }
}

/// A temporary export without callers.
pub fn temporary_export(name: &str) -> Service {
    Service::new(name, Port::new("main", 80, Protocol::Http), 1)
}

fn shared_services() -> Vec<Service> {
    let mut services = vec![
        service("checkout", 8080, Protocol::Http),
        service("orders", 8090, Protocol::Lines),
        service("telemetry", 8125, Protocol::Udp),
    ];

    services.extend(
        HEADLESS
            .into_iter()
            .zip(8082..)
            .map(|((name, on_loss), port)| Service {
                is_headless: true,
                annotations: vec![("tombolo.io/on-loss", on_loss)],
                ..service(name, port, Protocol::Lines)
            }),
    );
    services
}

fn service(name: &str, port: u16, protocol: Protocol) -> Service {
    Service::new(name, Port::new("main", port, protocol), PODS)
}
