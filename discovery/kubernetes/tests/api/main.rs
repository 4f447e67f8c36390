//! The agent in Kubernetes against real API servers (etcd and kube-apiserver), with a real broker and real gateways. It has the
//! rights that an installation gives it, and no others.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests fail by panicking, and start at any instant"
)]

mod clusterset;
mod member;
mod objects;
mod outside;
mod replica;
mod sightings;

mod cilium;
mod copies;
mod drift;
mod expired;
mod exports;
mod join_hash;
mod kinds;
mod label;
mod leaving;
mod policies;
mod propagation;
mod replicas;
mod rights;
mod scale;
mod sidecars;
mod stored_state;
mod storms;

use clusterset::Clusterset;
use member::Member;
use outside::Outside;
use replica::Replica;
use tombolo_bed::Options;
use tombolo_daemon::telemetry;

/// A member with one replica, and another cluster on another network. Dropped in order: processes before what they speak to.
struct Stage {
    replica: Replica,
    far: Outside,
    east: Member,
    clusterset: Clusterset,
}

impl Stage {
    fn set(options: Options) -> Self {
        show_logs();
        let clusterset = Clusterset::start();
        let far = Outside::join(&clusterset, "far", "wan");
        let east = Member::start(&clusterset, "east", "lan", options);
        Self {
            replica: east.replica("tombolo-1"),
            far,
            east,
            clusterset,
        }
    }
}

/// Logs to stderr, when the filter variable of the roles is set.
fn show_logs() {
    if std::env::var_os(telemetry::FILTER_VARIABLE).is_some() {
        let identity = telemetry::Identity {
            role: "test".to_owned(),
            cluster: String::new(),
            member: String::new(),
            version: String::new(),
        };
        // Every test asks for it, and the first one gets it.
        drop(telemetry::init(&identity));
    }
}
