//! Decides which messages go to the broker: first the full state, then deltas.
//!
//! Call order for one stream: [`Publisher::open`], [`Publisher::granted`], then [`Publisher::next_message`] until it returns
//! None. Call it again after each [`Publisher::set_wanted`], [`Publisher::accepted`] and [`Publisher::rejected`]. At the end of the
//! stream, call [`Publisher::lost`].

mod backlog;
mod broker_answers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tombolo_clusterset::{Export, ServiceKey};
use tombolo_wire::v1;
use tombolo_wire::v1::publish_request::Request;

use self::backlog::{Backlog, Cost};
use self::broker_answers::{BrokerAnswers, NextMessage};

pub(crate) use self::broker_answers::same_declaration;

/// Most unacknowledged changes. Enough for 5,000 changes a second to a broker 50 ms away, and a limit on what a slow broker
/// must buffer.
pub const MAX_IN_FLIGHT: usize = 256;

/// No export is sent while so many bytes are unacknowledged. A later change waits for them, a second at 2 Mbit/s.
const MAX_BYTES_IN_FLIGHT: usize = 256 * 1024;

/// The broker's grant for this stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// Publish epoch.
    pub epoch: u64,
    /// Lease term, milliseconds.
    pub lease_term_ms: u64,
    /// Incarnation of the clusterset.
    pub incarnation: u64,
}

#[derive(Debug, Clone)]
enum Sent {
    Upsert(Arc<Export>),
    Delete(ServiceKey),
    InitDone,
}

/// One stream.
#[derive(Debug, Default)]
struct Stream {
    sequence: u64,
    /// The state of the broker after it has processed everything sent. None: it refused the last export and has an earlier
    /// version.
    held: BTreeMap<ServiceKey, Option<Arc<Export>>>,
    /// By sequence number, with their bytes.
    in_flight: BTreeMap<u64, (Sent, usize)>,
    bytes_in_flight: usize,
    init: Init,
    /// The number of services in the full state.
    full_state: usize,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Init {
    #[default]
    NotBegun,
    Running,
    Done,
}

/// Decides what to publish. Pure: creates messages and processes replies.
#[derive(Debug, Default)]
pub struct Publisher {
    wanted: BTreeMap<ServiceKey, Arc<Export>>,
    /// Empty without a granted stream, because a grant adds all services.
    backlog: Backlog,
    answers: BrokerAnswers,
    stream: Option<Stream>,
    granted: bool,
    epoch: u64,
    incarnation: u64,
    lease_term: Option<Duration>,
}

impl Publisher {
    /// Sets the export to publish for `key`. None withdraws it.
    pub fn set_wanted(&mut self, key: ServiceKey, export: Option<Arc<Export>>) {
        let old = self.wanted.get(&key);
        if old == export.as_ref() {
            return;
        }
        let is_same_declaration =
            matches!((old, &export), (Some(old), Some(export)) if same_declaration(old, export));
        if !is_same_declaration {
            self.answers.clear_refusal(&key);
        }
        match export {
            Some(export) => _ = self.wanted.insert(key.clone(), export),
            None => _ = self.wanted.remove(&key),
        }
        self.mark_dirty(key);
    }

    fn mark_dirty(&mut self, key: ServiceKey) {
        if !self.granted {
            return;
        }

        let slices = self
            .wanted
            .get(&key)
            .into_iter()
            .flat_map(|export| export.slices.iter());
        let cost = Cost {
            is_repeat: self.accepted_at(&key).is_some(),
            endpoints: slices.map(|slice| slice.endpoints.len()).sum(),
        };
        self.backlog.push(key, cost);
    }

    /// The epoch to request: the current one, or 0 for a new one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Starts a new stream. The caller sends the first message, a `PublishOpen` with [`Publisher::epoch`].
    pub fn open(&mut self) {
        self.stream = Some(Stream::default());
        self.granted = false;
    }

    /// The broker granted the stream. The full state follows.
    pub fn granted(&mut self, grant: Grant) {
        self.granted = true;
        self.epoch = grant.epoch;
        self.incarnation = grant.incarnation;
        self.lease_term = Some(Duration::from_millis(grant.lease_term_ms));
        self.answers.retain_accepted(|key| self.wanted.contains_key(key));
        // This broker may accept what the last one refused.
        self.answers.retry_refused();

        self.backlog = Backlog::default();
        for key in Vec::from_iter(self.wanted.keys().cloned()) {
            self.mark_dirty(key);
        }
        if let Some(stream) = &mut self.stream {
            stream.full_state = self.wanted.len();
        }
    }

    /// The stream ended. Unacknowledged changes are sent again on the next stream.
    pub fn lost(&mut self) {
        self.stream = None;
        self.granted = false;
        self.backlog = Backlog::default();
    }

    /// The epoch is void: a newer agent took over, or the clusterset was restored.
    pub fn forget_epoch(&mut self) {
        self.epoch = 0;
        self.answers.forget_accepted();
        self.lost();
    }

    /// The incarnation in which the epoch was granted; 0 before the first grant.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The last granted lease term; None before the first grant.
    #[must_use]
    pub fn lease_term(&self) -> Option<Duration> {
        self.lease_term
    }

    /// The next message. None if there is nothing to send, or if too many changes are unacknowledged.
    pub fn next_message(&mut self) -> Option<v1::PublishRequest> {
        let stream = self.stream.as_mut().filter(|_| self.granted)?;
        if stream.init == Init::NotBegun {
            stream.init = Init::Running;
            return Some(request(Request::Init(v1::PublishInit {})));
        }
        if stream.in_flight.len() >= MAX_IN_FLIGHT || stream.bytes_in_flight >= MAX_BYTES_IN_FLIGHT {
            return None;
        }

        loop {
            // Later changes do not delay the end of the full state, which withdraws what it lacks.
            if stream.init == Init::Running && !self.backlog.has_any_of_first(stream.full_state) {
                stream.init = Init::Done;
                return Some(stream.init_done());
            }

            let key = self.backlog.pop()?;
            let next = match self.wanted.get(&key) {
                Some(wanted) => self.answers.next_message(wanted),
                None => NextMessage::Withdraw,
            };
            match (next, stream.held.get(&key)) {
                (NextMessage::Upsert(export), Some(Some(held))) if export == *held => {}
                (NextMessage::Upsert(export), _) => return Some(stream.upsert(key, export)),
                (NextMessage::Withdraw, Some(_)) => return Some(stream.delete(key)),
                (NextMessage::Withdraw, None) | (NextMessage::Nothing, _) => {}
            }
        }
    }

    /// The broker accepted a change. Replies arrive in the order of the messages. Returns the export if its current declaration
    /// was refused before and is accepted now.
    pub fn accepted(&mut self, sequence: u64, log_index: u64) -> Option<Arc<Export>> {
        let export = match self.acknowledge(sequence)? {
            Sent::Upsert(export) => export,
            Sent::Delete(key) => {
                self.answers.withdrawn(&key);
                return None;
            }
            Sent::InitDone => return None,
        };
        self.answers.accepted(Arc::clone(&export), log_index);
        let is_cleared = self.is_declared(&export) && self.answers.clear_refusal(&export.key);
        is_cleared.then(|| {
            // The fallback may have been sent since.
            self.mark_dirty(export.key.clone());
            export
        })
    }

    /// The broker refused one export; all others stay in place. The publisher then sends a fallback: the last accepted
    /// declaration with the current endpoints. It tries the refused declaration again after an edit or
    /// [`Publisher::retry_refused`]. Returns the export if it is still the current declaration.
    pub fn rejected(&mut self, sequence: u64) -> Option<Arc<Export>> {
        let Sent::Upsert(export) = self.acknowledge(sequence)? else {
            return None;
        };
        let held = self.stream.as_mut()?.held.get_mut(&export.key);
        if let Some(held) = held
            && held.as_ref().is_some_and(|held| Arc::ptr_eq(held, &export))
        {
            *held = None;
        }
        self.mark_dirty(export.key.clone());
        if self.is_declared(&export) {
            self.answers.refused(Arc::clone(&export));
            Some(export)
        } else {
            self.answers.fallback_refused(export);
            None
        }
    }

    /// Sends all refused declarations again. The reason for the refusal may be gone.
    pub fn retry_refused(&mut self) {
        for key in self.answers.retry_refused() {
            self.mark_dirty(key);
        }
    }

    /// Restores the last accepted version of a refused export from the brokers' state. A restarted agent needs it as the
    /// fallback. Returns true if there is something to send now.
    pub fn restore_last_accepted(&mut self, export: &Export) -> bool {
        let stream = self.stream.as_ref();
        // The watch may still show a service that this stream has withdrawn.
        let is_held = stream.is_some_and(|stream| stream.held.contains_key(&export.key));
        let is_restored = is_held && self.answers.restore_last_accepted(export);
        if is_restored {
            self.mark_dirty(export.key.clone());
        }
        is_restored
    }

    fn is_declared(&self, export: &Export) -> bool {
        let wanted = self.wanted.get(&export.key);
        wanted.is_some_and(|wanted| same_declaration(wanted, export))
    }

    fn acknowledge(&mut self, sequence: u64) -> Option<Sent> {
        let stream = self.stream.as_mut()?;
        let (sent, bytes) = stream.in_flight.remove(&sequence)?;

        stream.bytes_in_flight -= bytes;
        Some(sent)
    }

    /// The log index at which the brokers accepted the current export of `key`. None if they have not accepted it.
    #[must_use]
    pub fn accepted_at(&self, key: &ServiceKey) -> Option<u64> {
        self.answers.accepted_at(self.wanted.get(key)?)
    }

    /// Number of changes that were sent and not acknowledged.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.in_flight.len())
    }

    /// Whether the broker has acknowledged everything.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.backlog.is_empty()
            && self
                .stream
                .as_ref()
                .is_some_and(|stream| stream.init == Init::Done && stream.in_flight.is_empty())
    }
}

impl Stream {
    fn sequence(&mut self, sent: Sent, bytes: usize) -> u64 {
        self.sequence += 1;
        self.bytes_in_flight += bytes;
        self.in_flight.insert(self.sequence, (sent, bytes));
        self.sequence
    }

    fn upsert(&mut self, key: ServiceKey, export: Arc<Export>) -> v1::PublishRequest {
        self.held.insert(key, Some(Arc::clone(&export)));
        let message = v1::Export::from(export.as_ref());
        let sequence = self.sequence(Sent::Upsert(export), message.encoded_len());
        request(Request::Upsert(v1::PublishUpsert {
            sequence,
            export: Some(message),
        }))
    }

    fn delete(&mut self, key: ServiceKey) -> v1::PublishRequest {
        self.held.remove(&key);
        let message = v1::ServiceKey::from(&key);
        let sequence = self.sequence(Sent::Delete(key), 0);
        request(Request::Delete(v1::PublishDelete {
            sequence,
            key: Some(message),
        }))
    }

    fn init_done(&mut self) -> v1::PublishRequest {
        let sequence = self.sequence(Sent::InitDone, 0);
        request(Request::InitDone(v1::PublishInitDone { sequence }))
    }
}

/// A message of the publish stream.
#[must_use]
pub fn request(request: Request) -> v1::PublishRequest {
    v1::PublishRequest {
        request: Some(request),
    }
}

#[cfg(test)]
mod tests;
