//! The sidecars that are connected to this process and inject faults into HTTP requests. One of them sends the requests of a drill.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tombolo_clusterset::{Drill, ServiceKey};

use super::Interest;

/// The connected sidecars. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Sidecars(Arc<Mutex<Connected>>);

#[derive(Debug, Default)]
struct Connected {
    next: u64,
    interests: BTreeMap<u64, Interest>,
}

/// A connected sidecar, until it is dropped.
#[derive(Debug)]
pub struct Sidecar {
    number: u64,
    all: Sidecars,
}

impl Sidecars {
    /// Adds a sidecar that may call the services of `interest`.
    #[must_use]
    pub fn add(&self, interest: Interest) -> Sidecar {
        let mut connected = self.0.lock();
        let number = connected.next;
        connected.next += 1;
        connected.interests.insert(number, interest);
        Sidecar {
            number,
            all: self.clone(),
        }
    }

    /// Whether a sidecar can send requests to `service`.
    #[must_use]
    pub fn can_call(&self, service: &ServiceKey) -> bool {
        self.sender(service).is_some()
    }

    /// The sidecar that sends requests to `service`: the one that has been connected for the longest time.
    fn sender(&self, service: &ServiceKey) -> Option<u64> {
        let connected = self.0.lock();
        let mut interests = connected.interests.iter();
        let found = interests.find(|(_, interest)| interest.covers(service));
        found.map(|(number, _)| *number)
    }
}

impl Sidecar {
    /// Whether this sidecar, and no other one, sends the requests to `service`.
    #[must_use]
    pub fn sends_to(&self, service: &ServiceKey) -> bool {
        self.all.sender(service) == Some(self.number)
    }
}

/// Whether a client that follows the drills sends the traffic of `drill`. None if the drill is not for it: only sidecars know HTTP
/// faults.
#[must_use]
pub fn sends_traffic(drill: &Drill, sidecar: Option<&Sidecar>) -> Option<bool> {
    if drill.kind.properties().is_in_sidecars {
        return Some(sidecar?.sends_to(&drill.service));
    }
    Some(sidecar.is_none())
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        self.all.0.lock().interests.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sidecar_that_may_call_the_service_sends() {
        let key = |text: &str| ServiceKey::parse(text).unwrap();
        let sidecars = Sidecars::default();
        assert!(!sidecars.can_call(&key("shop/checkout")));
        let payments = sidecars.add(Interest {
            services: [key("pay/card")].into(),
            ..Interest::default()
        });
        assert!(!sidecars.can_call(&key("shop/checkout")));
        let [first, second] = [(); 2].map(|()| sidecars.add(Interest::default()));
        let senders = || [&payments, &second].map(|sidecar| sidecar.sends_to(&key("shop/checkout")));
        assert!(first.sends_to(&key("shop/checkout")) && payments.sends_to(&key("pay/card")));
        assert_eq!(senders(), [false, false]);
        drop(first);
        assert_eq!(senders(), [false, true]);
    }
}
