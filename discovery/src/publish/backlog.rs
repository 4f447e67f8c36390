//! The order in which changed services are published.

use std::collections::{BTreeMap, BTreeSet};

use tombolo_clusterset::ServiceKey;

/// What it costs to send a service now. The lowest cost is the most urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cost {
    /// The brokers have this version already. It is sent only to complete a full state.
    pub(super) is_repeat: bool,
    pub(super) endpoints: usize,
}

/// Services whose wanted state may differ from what was sent, each once. The cheapest and the oldest take turns. So a small
/// change does not wait behind a burst, and a large one does not wait for ever.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Each service has a ticket, which rises with the time of its first change.
    services: BTreeMap<ServiceKey, (Cost, u64)>,
    by_ticket: BTreeMap<u64, ServiceKey>,
    by_cost: BTreeSet<(Cost, u64)>,
    next_ticket: u64,
    is_turn_of_oldest: bool,
}

impl Backlog {
    /// Adds a service, or updates its cost.
    pub(super) fn push(&mut self, key: ServiceKey, cost: Cost) {
        let ticket = match self.services.get(&key) {
            Some(known) => {
                self.by_cost.remove(known);
                known.1
            }
            None => {
                self.next_ticket += 1;
                self.by_ticket.insert(self.next_ticket - 1, key.clone());
                self.next_ticket - 1
            }
        };

        self.by_cost.insert((cost, ticket));
        self.services.insert(key, (cost, ticket));
    }

    pub(super) fn pop(&mut self) -> Option<ServiceKey> {
        let ticket = match self.is_turn_of_oldest {
            true => *self.by_ticket.first_key_value()?.0,
            false => self.by_cost.first()?.1,
        };
        self.is_turn_of_oldest = !self.is_turn_of_oldest;

        let key = self.by_ticket.remove(&ticket)?;
        self.by_cost.remove(&self.services.remove(&key)?);
        Some(key)
    }

    /// Whether one of the first `count` services is still here.
    pub(super) fn has_any_of_first(&self, count: usize) -> bool {
        self.by_ticket.range(..count as u64).next().is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.services.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cheapest_and_the_oldest_take_turns() {
        let mut backlog = Backlog::default();
        let services = [
            ("large", false, 900),
            ("repeat", true, 1),
            ("changed", true, 50),
            ("medium", false, 60),
            ("small", false, 2),
            ("changed", false, 50),
        ];
        for (name, is_repeat, endpoints) in services {
            let key = ServiceKey::parse(&format!("shop/{name}")).unwrap();
            backlog.push(key, Cost { is_repeat, endpoints });
        }

        let order = Vec::from_iter(std::iter::from_fn(|| Some(backlog.pop()?.name.to_string())));
        assert_eq!(order, ["small", "large", "changed", "repeat", "medium"]);
    }
}
