//! The intended brokers of the group. The leader changes Raft's membership to match.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use tombolo_daemon::address::DnsName;

use super::{Entry, EntryKey, Refusal, Verdict};
use crate::command::{BrokerAddresses, Reply};
use crate::limits::BROKERS_MAX;

/// The brokers of the group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Brokers {
    /// By id.
    pub active: BTreeMap<u64, BrokerAddresses>,
    /// The DNS names of API addresses, by id.
    pub names: BTreeMap<u64, DnsName>,
    /// Ids of removed brokers. They are never reused, because a removed broker's disk may come back.
    pub retired: BTreeSet<u64>,
}

impl Brokers {
    /// Resets the group after a restore: `broker` is the only active one, all others are retired.
    pub(super) fn restart(&mut self, broker: u64, addresses: BrokerAddresses) {
        let removed = std::mem::take(&mut self.active);
        self.retired.extend(removed.into_keys());
        self.retired.remove(&broker);
        self.active.insert(broker, addresses);
        self.names.clear();
    }

    /// Refuses addresses that another broker than `id` has.
    fn check_free(&self, id: u64, addresses: &BrokerAddresses) -> Result<(), Refusal> {
        for address in [addresses.api, addresses.peer] {
            let mut others = self.active.iter().filter(|(other, _)| **other != id);
            if let Some((&owner, _)) = others.find(|(_, other)| [other.api, other.peer].contains(&address)) {
                return Err(Refusal::BrokerAddressTaken {
                    address: address.to_string(),
                    owner,
                });
            }
        }
        Ok(())
    }
}

impl Entry<'_> {
    pub(super) fn add_broker(&mut self, id: u64, addresses: BrokerAddresses) -> Verdict {
        let brokers = &mut self.state.brokers;
        if id == 0 {
            return Err(Refusal::BrokerIdZero);
        }
        if brokers.retired.contains(&id) {
            return Err(Refusal::BrokerRetired(id));
        }
        match brokers.active.get(&id) {
            Some(known) if *known == addresses => return Ok(Reply::Done),
            Some(_) => return Err(Refusal::BrokerExists(id)),
            None => {}
        }
        if brokers.active.len() >= BROKERS_MAX {
            return Err(Refusal::TooManyBrokers);
        }
        brokers.check_free(id, &addresses)?;
        brokers.active.insert(id, addresses);
        self.changed.insert(EntryKey::Brokers);
        Ok(Reply::Done)
    }

    pub(super) fn set_broker_address(&mut self, id: u64, api: SocketAddr, name: Option<DnsName>) -> Verdict {
        let brokers = &mut self.state.brokers;
        let known = brokers.active.get(&id).ok_or(Refusal::BrokerUnknown(id))?;
        let addresses = BrokerAddresses { api, ..*known };
        brokers.check_free(id, &addresses)?;

        brokers.active.insert(id, addresses);
        match name {
            Some(name) => brokers.names.insert(id, name),
            None => brokers.names.remove(&id),
        };
        self.changed.insert(EntryKey::Brokers);
        Ok(Reply::Done)
    }

    pub(super) fn remove_broker(&mut self, id: u64) -> Verdict {
        let brokers = &mut self.state.brokers;
        if brokers.retired.contains(&id) {
            return Ok(Reply::Done);
        }
        if !brokers.active.contains_key(&id) {
            return Err(Refusal::BrokerUnknown(id));
        }
        if brokers.active.len() == 1 {
            return Err(Refusal::LastBroker(id));
        }
        brokers.active.remove(&id);
        brokers.names.remove(&id);
        brokers.retired.insert(id);
        self.delete_tokens_of_revoked();
        self.changed.insert(EntryKey::Brokers);
        Ok(Reply::Done)
    }
}
