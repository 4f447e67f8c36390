//! The cluster's description of itself for other clusters, and when to send it again.

use std::time::{Duration, Instant};

use tombolo_clusterset::model::snapshot::ClusterView;
use tombolo_clusterset::{Label, Locality, ServiceKey};

use crate::platform::OwnGateways;

/// If the brokers have a different description for this long, the agent sends its own again. An update takes a moment to come
/// back through the watch. During an upgrade of the brokers, which drops fields that an old broker does not know, it takes
/// minutes.
pub const RESEND_AFTER: Duration = Duration::from_secs(30);

/// What a cluster publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// Region and zone.
    pub locality: Locality,
    /// Name of the network. Clusters on the same network reach each other's endpoints directly.
    pub network: Label,
    /// Addresses of its gateways.
    pub gateways: OwnGateways,
    /// Its running ingress gateways that have a health path.
    pub ingresses: Vec<ServiceKey>,
}

impl Description {
    /// Whether the brokers have this description.
    #[must_use]
    pub fn matches(&self, known: &ClusterView) -> bool {
        (&known.locality.region, &known.locality.zone) == (&self.locality.region, &self.locality.zone)
            && known.network == self.network
            && known.gateways == self.gateways.external
            && known.network_gateways == self.gateways.network
            && known.ingresses == self.ingresses
    }
}

/// Decides when to send the description again.
#[derive(Debug, Default)]
pub struct ResendTimer {
    /// Since when the brokers have a different description, or when it was last sent again.
    since: Option<Instant>,
}

impl ResendTimer {
    /// Records whether the brokers have the current description. Returns true when it must be sent again.
    #[must_use]
    pub fn is_due(&mut self, is_known: bool, now: Instant) -> bool {
        if is_known {
            self.since = None;
            return false;
        }
        let since = self.since.get_or_insert(now);
        let due = now.duration_since(*since) >= RESEND_AFTER;
        if due {
            *since = now;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::ClusterId;
    use tombolo_clusterset::model::lease::Lease;

    use super::*;

    #[test]
    fn description_is_sent_again_until_the_brokers_have_it() {
        let start = Instant::now();
        let mut timer = ResendTimer::default();
        // Seconds, whether the brokers have the description, whether it is sent again.
        let table = [
            (0, true, false),
            (1, false, false),
            (30, false, false),
            (31, false, true),
            (60, false, false),
            (61, false, true),
            (62, true, false),
            (91, false, false),
            (120, false, false),
            (121, false, true),
        ];
        for (second, is_known, sent) in table {
            let now = start + Duration::from_secs(second);
            assert_eq!(timer.is_due(is_known, now), sent, "after {second} s");
        }
    }

    #[test]
    fn description_matches_only_if_every_part_matches() {
        let description = Description {
            locality: Locality::default(),
            network: "net".parse().unwrap(),
            ingresses: vec!["shop/public".parse().unwrap()],
            gateways: OwnGateways {
                awaits_dns: false,
                external: vec!["192.0.2.1:7443".parse().unwrap()],
                network: vec!["10.0.0.1:7443".parse().unwrap()],
            },
        };
        let known = ClusterView {
            id: ClusterId::parse("west").unwrap(),
            locality: description.locality.clone(),
            network: description.network.clone(),
            gateways: description.gateways.external.clone(),
            network_gateways: description.gateways.network.clone(),
            ingresses: description.ingresses.clone(),
            lease: Lease::Alive,
            labels: Default::default(),
            steering: Default::default(),
        };
        assert!(description.matches(&known));
        let other_place = Locality {
            region: "elsewhere".to_owned(),
            ..Locality::default()
        };
        let wrong = [
            ClusterView {
                locality: other_place,
                ..known.clone()
            },
            ClusterView {
                network: "other".parse().unwrap(),
                ..known.clone()
            },
            ClusterView {
                gateways: Vec::new(),
                ..known.clone()
            },
            ClusterView {
                network_gateways: Vec::new(),
                ..known.clone()
            },
            ClusterView {
                ingresses: Vec::new(),
                ..known
            },
        ];
        for known in wrong {
            assert!(!description.matches(&known), "{known:?}");
        }
    }
}
