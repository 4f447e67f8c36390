//! The gateway ports that the gateway of this pod serves. A port that disappears stays listed for a grace period. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tombolo_clusterset::ServiceKey;
use tombolo_clusterset::model::places::BoundPlaces;
use tombolo_clusterset::model::snapshot::GatewayPort;

use crate::desired::ServedPorts;

/// How long a port that the gateway stopped reporting still counts as served. A restarted gateway reports its ports again
/// within this time, so the slices of all imports need not be written twice. A port that the gateway reports as failed is
/// removed at once.
pub const GRACE: Duration = Duration::from_secs(2);

/// Served ports with their grace periods.
#[derive(Debug, Default)]
pub struct PortTracker {
    served_ports: ServedPorts,
    missing: BTreeMap<(ServiceKey, GatewayPort), Instant>,
}

impl PortTracker {
    /// The ports that count as served.
    #[must_use]
    pub fn served_ports(&self) -> &ServedPorts {
        &self.served_ports
    }

    /// Applies the bound places that the gateway reported at `now`. Returns the services whose ports changed.
    pub fn update(&mut self, places: &BoundPlaces, now: Instant) -> BTreeSet<ServiceKey> {
        let reported = ServedPorts::from_bound(places);
        let failed: BTreeSet<(&ServiceKey, u16)> = places
            .iter()
            .filter(|(_, bound)| !bound.serves)
            .map(|(place, bound)| (&bound.target.service, place.address.port()))
            .collect();
        let mut next_ports = reported.clone();
        let mut missing = BTreeMap::new();
        for (service, port, number) in self.served_ports.iter() {
            if reported.number(service, port).is_some() || failed.contains(&(service, number)) {
                continue;
            }
            let key = (service.clone(), port.clone());
            let since = self.missing.get(&key).copied().unwrap_or(now);
            if now.saturating_duration_since(since) < GRACE {
                next_ports.insert(service, port, number);
                missing.insert(key, since);
            }
        }
        self.missing = missing;
        self.replace(next_ports)
    }

    /// Removes ports whose grace period has expired at `now`. Returns the services whose ports changed.
    pub fn expire(&mut self, now: Instant) -> BTreeSet<ServiceKey> {
        let is_expired = |since: &Instant| now.saturating_duration_since(*since) >= GRACE;
        let mut next_ports = self.served_ports.clone();
        self.missing.retain(|(service, port), since| {
            if is_expired(since) {
                next_ports.remove(service, port);
            }
            !is_expired(since)
        });
        self.replace(next_ports)
    }

    /// When the next grace period ends.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Instant> {
        self.missing.values().min().map(|since| *since + GRACE)
    }

    fn replace(&mut self, next_ports: ServedPorts) -> BTreeSet<ServiceKey> {
        let changed = next_ports.changed_since(&self.served_ports).cloned().collect();
        self.served_ports = next_ports;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{bound, key};

    fn web_port(tracker: &PortTracker) -> Option<u16> {
        let port = GatewayPort {
            protocol: tombolo_clusterset::model::endpoint::Protocol::Tcp,
            port: 80,
            endpoint: None,
        };
        tracker.served_ports().number(&key("shop/web"), &port)
    }

    #[test]
    fn gateway_restart_within_the_grace_period_changes_nothing() {
        let mut tracker = PortTracker::default();
        let begin = Instant::now();
        let places = bound(&[(20_080, "shop/web", 80, None)]);
        assert_eq!(tracker.update(&places, begin), BTreeSet::from([key("shop/web")]));
        assert_eq!(tracker.update(&BoundPlaces::new(), begin), BTreeSet::new());
        assert_eq!(tracker.next_expiry(), Some(begin + GRACE));
        assert_eq!(tracker.update(&places, begin + GRACE / 2), BTreeSet::new());
        assert_eq!(tracker.next_expiry(), None);
        assert_eq!(tracker.expire(begin + GRACE), BTreeSet::new());
        assert_eq!(web_port(&tracker), Some(20_080));
    }

    #[test]
    fn missing_port_is_removed_after_the_grace_period() {
        let mut tracker = PortTracker::default();
        let begin = Instant::now();
        tracker.update(&bound(&[(20_080, "shop/web", 80, None)]), begin);
        tracker.update(&BoundPlaces::new(), begin);
        tracker.update(&BoundPlaces::new(), begin + GRACE / 2);
        assert_eq!(tracker.expire(begin + GRACE), BTreeSet::from([key("shop/web")]));
        assert_eq!(web_port(&tracker), None);
    }

    #[test]
    fn port_reported_as_failed_is_removed_at_once() {
        let mut tracker = PortTracker::default();
        let begin = Instant::now();
        let mut places = bound(&[(20_080, "shop/web", 80, None)]);
        tracker.update(&places, begin);
        places.values_mut().for_each(|bound| bound.serves = false);
        assert_eq!(tracker.update(&places, begin), BTreeSet::from([key("shop/web")]));
        assert_eq!(web_port(&tracker), None);
    }
}
