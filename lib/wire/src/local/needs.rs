//! What the pod of a sidecar needs to know. The agent sends details only of these Services.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::stream::{Stream, unfold};
use tokio::sync::watch;
use tombolo_clusterset::{ServiceKey, Snapshot};

use crate::convert::address_bytes;
use crate::v1;
use crate::version::PROTOCOL_VERSION;

/// Most addresses and Services that one sidecar asks for. A request with all of them, 20 bytes each, fits into
/// [`POD_REQUEST_MAX`](super::POD_REQUEST_MAX). Connections to others go to the address that the application called, with mTLS where
/// the pods have a sidecar.
pub const NEEDS_MAX: usize = 3_000;

/// Most headless Services that a restarted sidecar asks for again. A name takes up to seven times the room of an address.
const RESUMED_NAMES_MAX: usize = 64;

/// Something that a sidecar needs to know.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The Services with this address, or with an endpoint there.
    Address(IpAddr),
    /// This Service.
    Service(ServiceKey),
}

/// The needs of one sidecar.
#[derive(Debug, Clone)]
pub struct Needs {
    /// These are never forgotten.
    first: Arc<[Need]>,
    asked: watch::Sender<PendingNeeds>,
    /// How many needs the current snapshot takes into account.
    answered: watch::Sender<usize>,
}

#[derive(Debug, Default)]
struct PendingNeeds {
    /// With their order.
    needs: BTreeMap<Need, usize>,
    /// Increases when needs were forgotten. Streams of requests end then.
    generation: u64,
}

impl PendingNeeds {
    fn add(&mut self, need: Need) {
        let next = self.needs.len();
        self.needs.entry(need).or_insert(next);
    }
}

impl Needs {
    /// `service` and the Services with these addresses are always needed.
    #[must_use]
    pub fn always(addresses: &[IpAddr], service: Option<ServiceKey>) -> Self {
        let addresses = addresses.iter().map(|address| Need::Address(*address));
        let first: Arc<[Need]> = addresses.chain(service.map(Need::Service)).collect();
        let mut asked = PendingNeeds::default();
        first.iter().for_each(|need| asked.add(need.clone()));
        Self {
            first,
            asked: watch::Sender::new(asked),
            answered: watch::Sender::new(0),
        }
    }

    /// Asks for the Services that an earlier process has `stored`. The sidecar serves them without asking, so they must be in the
    /// agent's first snapshot too.
    pub(super) fn resume(&self, stored: &Snapshot) {
        let services = || stored.services.values().chain(stored.imports.values());
        let addresses = services().filter_map(|service| service.ips.first().copied().map(Need::Address));
        let headless = services().filter(|service| service.ips.is_empty());
        let names = headless.map(|service| Need::Service(service.key.clone()));

        for need in names.take(RESUMED_NAMES_MAX).chain(addresses) {
            if !self.ask(&need, stored) {
                return;
            }
        }
    }

    /// Asks for `need`. Returns false if there are too many needs. Addresses that `snapshot` no longer knows make room.
    pub(super) fn ask(&self, need: &Need, snapshot: &Snapshot) -> bool {
        self.asked.send_if_modified(|asked| {
            if asked.needs.contains_key(need) {
                return false;
            }
            if asked.needs.len() >= NEEDS_MAX {
                self.forget_unknown(asked, snapshot);
            }
            let has_room = asked.needs.len() < NEEDS_MAX;
            if has_room {
                asked.add(need.clone());
            }
            has_room
        });
        self.asked.borrow().needs.contains_key(need)
    }

    fn forget_unknown(&self, asked: &mut PendingNeeds, snapshot: &Snapshot) {
        let is_known = |need: &Need| match need {
            Need::Address(address) => snapshot.addresses.contains_key(address),
            Need::Service(_) => true,
        };
        let old = std::mem::take(&mut asked.needs);
        if old.keys().all(is_known) {
            asked.needs = old;
            return;
        }
        asked.generation += 1;
        let known = old.into_keys().filter(is_known);
        self.first
            .iter()
            .cloned()
            .chain(known)
            .for_each(|need| asked.add(need));
    }

    /// Waits until the snapshot has what the agent knows about `need`.
    pub(super) async fn answered(&self, need: &Need) {
        let mut answered = self.answered.subscribe();
        let is_answered = |answered: &usize| {
            let asked = self.asked.borrow();
            asked.needs.get(need).is_none_or(|order| order < answered)
        };
        // The sender is in `self`.
        drop(answered.wait_for(is_answered).await);
    }

    /// The current snapshot takes the first `count` needs into account.
    pub(super) fn answer(&self, count: usize) {
        self.answered.send_replace(count);
    }

    /// The requests for a new stream: first all needs, then further ones.
    pub(super) fn requests(&self) -> impl Stream<Item = v1::NeedRequest> + Send + 'static {
        self.answer(0);
        let asked = self.asked.subscribe();
        let generation = asked.borrow().generation;
        unfold((asked, None), move |(mut asked, sent)| async move {
            let first_unsent = sent.unwrap_or(0);
            let is_due = |asked: &PendingNeeds| {
                sent.is_none() || asked.needs.len() > first_unsent || asked.generation != generation
            };
            let (request, count) = {
                let asked = asked.wait_for(is_due).await.ok()?;
                if asked.generation != generation {
                    return None;
                }
                (request(&asked, first_unsent), asked.needs.len())
            };
            Some((request, (asked, Some(count))))
        })
    }
}

fn request(asked: &PendingNeeds, first: usize) -> v1::NeedRequest {
    let mut request = v1::NeedRequest {
        protocol_version: PROTOCOL_VERSION,
        ..Default::default()
    };
    for (need, _) in asked.needs.iter().filter(|(_, order)| **order >= first) {
        match need {
            Need::Address(address) => request.addresses.push(address_bytes(*address)),
            Need::Service(service) => request.services.push(service.into()),
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tombolo_clusterset::ClusterId;

    use super::*;

    #[tokio::test]
    async fn a_new_stream_repeats_all_needs_and_continues_with_new_ones() {
        let empty = Snapshot::empty(ClusterId::parse("here").unwrap());
        let service = Need::Service(ServiceKey::parse("shop/web").unwrap());
        let needs = Needs::always(&["10.1.0.7".parse().unwrap()], None);
        let mut stream = Box::pin(needs.requests());
        assert_eq!(stream.next().await.unwrap().addresses.len(), 1);
        assert!(needs.ask(&service, &empty));
        let second = stream.next().await.unwrap();
        assert_eq!((second.addresses.len(), second.services.len()), (0, 1));

        let answered = tokio::spawn({
            let needs = needs.clone();
            let service = service.clone();
            async move { needs.answered(&service).await }
        });
        needs.answer(1);
        tokio::task::yield_now().await;
        assert!(!answered.is_finished(), "only the first need is answered");
        needs.answer(2);
        answered.await.unwrap();

        let again = Box::pin(needs.requests()).next().await.unwrap();
        assert_eq!((again.addresses.len(), again.services.len()), (1, 1));
    }

    #[tokio::test]
    async fn addresses_that_are_gone_make_room() {
        let empty = Snapshot::empty(ClusterId::parse("here").unwrap());
        let needs = Needs::always(&["10.1.0.7".parse().unwrap()], None);
        let mut stream = Box::pin(needs.requests());
        stream.next().await.unwrap();
        for number in 1..u32::try_from(NEEDS_MAX).unwrap() {
            assert!(needs.ask(&Need::Address(IpAddr::V4(number.into())), &empty));
        }
        let last = Need::Address("10.1.0.8".parse().unwrap());
        assert!(needs.ask(&last, &empty));
        assert!(stream.next().await.is_none(), "a new stream begins");
        let kept = Box::pin(needs.requests()).next().await.unwrap();
        assert_eq!(kept.addresses.len(), 2, "the pod's own address and the last one");
    }
}
