//! Turns the requests of an agent's publish stream into commands. An invalid export is rejected alone. A protocol error
//! ends the stream.
//!
//! After a reconnect, an agent sends all its exports, and most of them are unchanged. Unchanged exports do not go
//! through the Raft log again: the next command of the stream proves that no other write came between
//! ([`RequestEffect::Unchanged`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message as _;
use tombolo_clusterset::{ClusterId, Export, Label, Locality, ServiceKey};
use tombolo_wire::convert::{self, InvalidField, service_key};
use tombolo_wire::v1;
use tombolo_wire::v1::publish_request::Request as RequestBody;

use crate::command::{Command, Description, StreamPosition};
use crate::limits::{EXPORT_MAX_BYTES, SERVICES_MAX};
use crate::state::{Refusal, State, StoredExport, truncated_lagging};
use crate::stored::encoded_len;

/// A command to propose to the broker group.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal {
    /// None for requests without an acknowledgement.
    pub sequence: Option<u64>,
    /// Set for an export, whose refusal does not affect the others.
    pub key: Option<v1::ServiceKey>,
    /// The command.
    pub command: Box<Command>,
}

/// Effect of one publish request.
#[derive(Debug, Clone, PartialEq)]
pub enum RequestEffect {
    /// Propose this command.
    Proposal(Proposal),
    /// The export is unchanged. The next proposal of the same write confirms it.
    Unchanged(Proposal),
    /// The export is invalid. Other exports are not affected.
    Rejected {
        /// Sequence number of the agent's change.
        sequence: u64,
        /// The key as sent by the agent.
        key: Option<v1::ServiceKey>,
        /// Why it is invalid.
        reason: String,
    },
    /// Renews the lease.
    LeaseRenewal,
    /// Needs no proposal and no reply.
    NoReply,
}

impl RequestEffect {
    /// Bytes that the request adds to the log. The end of a full state contains the keys of many earlier requests.
    #[must_use]
    pub fn bytes(&self, request: usize) -> usize {
        match self {
            Self::Proposal(Proposal { command, .. }) if matches!(**command, Command::Retain { .. }) => {
                encoded_len(command)
            }
            _ => request,
        }
    }
}

/// A protocol error, which ends the stream.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// A request without a body.
    #[error("an empty publish request")]
    Empty,
    /// A second `open`.
    #[error("a publish stream is opened once")]
    OpenedTwice,
    /// An `init_done` without an `init`.
    #[error("`init_done` without `init`: begin the full state with `init`")]
    NotBegun,
    /// The cluster's description is invalid.
    #[error(transparent)]
    Description(#[from] InvalidField),
}

/// Checks a member's description.
///
/// # Errors
/// [`InvalidField`] names the field.
pub fn description(request: &v1::PublishDescribe) -> Result<Description, InvalidField> {
    let locality = request.locality.as_ref().map(Locality::try_from).transpose()?;
    Ok(Description {
        locality: locality.unwrap_or_default(),
        network: Label::parse(&request.network)
            .map_err(|error| InvalidField::new("network", error.to_string()))?,
        gateways: convert::gateways("gateways", &request.gateways)?,
        network_gateways: convert::gateways("network_gateways", &request.network_gateways)?,
        ingresses: convert::ingresses(&request.ingresses)?,
        unix_ms: request.unix_ms,
    })
}

/// A publish stream of one cluster whose `open` was granted.
#[derive(Debug)]
pub struct PublishStream {
    cluster: ClusterId,
    epoch: u64,
    /// Position of the last proposed write.
    last: StreamPosition,
    /// Between `init` and `init_done`: the keys of the full state so far.
    full_state: Option<BTreeSet<ServiceKey>>,
    /// Exports that the next write may change.
    next: Changes,
    /// Exports that the last write may change. It may not be applied yet.
    in_flight: Changes,
}

/// Exports that a write may change.
#[derive(Debug, Default)]
struct Changes {
    keys: BTreeSet<ServiceKey>,
    /// Whether the write ends a full state, which may change every export.
    ends_full_state: bool,
}

impl Changes {
    fn may_change(&self, key: &ServiceKey) -> bool {
        self.ends_full_state || self.keys.contains(key)
    }
}

impl PublishStream {
    /// The command that opens a stream. `state` is the applied state of the proposing broker. `held` is the agent's
    /// epoch, or 0.
    #[must_use]
    pub fn open(state: &State, cluster: ClusterId, held: u64, description: Description) -> Command {
        let member = state.members.get(&cluster);
        Command::OpenStream {
            held,
            known: member.map_or(0, |member| member.publish_epoch),
            cluster,
            description,
        }
    }

    /// A stream that was granted `epoch` at log index `opened`.
    #[must_use]
    pub fn new(cluster: ClusterId, epoch: u64, opened: u64) -> Self {
        Self {
            next: Changes::default(),
            in_flight: Changes::default(),
            cluster,
            epoch,
            last: StreamPosition {
                stream: opened,
                write: 0,
            },
            full_state: None,
        }
    }

    /// The commands for the stream's next write, in order. If the last one would be an unchanged export, it is
    /// proposed anyway, to confirm the unchanged exports before it.
    pub fn next_write(&mut self, effects: &mut [RequestEffect]) -> Vec<Command> {
        self.last.write += 1;
        let decides = |effect: &&mut RequestEffect| {
            matches!(effect, RequestEffect::Proposal(_) | RequestEffect::Unchanged(_))
        };
        if let Some(last) = effects.iter_mut().rev().find(decides)
            && let RequestEffect::Unchanged(proposal) = last
        {
            *last = RequestEffect::Proposal(proposal.clone());
        }
        let in_stream = |effect: &RequestEffect| match effect {
            RequestEffect::Proposal(proposal) => Some(Command::InStream {
                cluster: self.cluster.clone(),
                position: self.last,
                command: proposal.command.clone(),
            }),
            RequestEffect::Unchanged(_)
            | RequestEffect::Rejected { .. }
            | RequestEffect::LeaseRenewal
            | RequestEffect::NoReply => None,
        };
        let commands: Vec<Command> = effects.iter().filter_map(in_stream).collect();
        // A write without commands does not replace the last one: a repeated copy of that one may still be applied
        // late.
        if !commands.is_empty() {
            self.in_flight = std::mem::take(&mut self.next);
        }
        commands
    }

    /// Handles one request. `stored_export` returns the cluster's stored export of a service, from a state that has
    /// applied every write except the last.
    ///
    /// # Errors
    /// A [`ProtocolError`] error ends the stream.
    pub fn handle(
        &mut self,
        request: v1::PublishRequest,
        stored_export: impl FnOnce(&ServiceKey) -> Option<Arc<StoredExport>>,
    ) -> Result<RequestEffect, ProtocolError> {
        let cluster = self.cluster.clone();
        let epoch = self.epoch;
        Ok(match request.request.ok_or(ProtocolError::Empty)? {
            RequestBody::Open(_) => return Err(ProtocolError::OpenedTwice),
            RequestBody::Init(v1::PublishInit {}) => {
                self.full_state = Some(BTreeSet::new());
                RequestEffect::NoReply
            }
            RequestBody::Upsert(upsert) => self.upsert(upsert, stored_export),
            RequestBody::Delete(delete) => match service_key("key", delete.key.as_ref()) {
                Ok(key) => {
                    if let Some(named) = &mut self.full_state {
                        named.remove(&key);
                    }
                    self.next.keys.insert(key.clone());
                    proposal(Some(delete.sequence), Command::Delete { cluster, epoch, key })
                }
                Err(error) => rejected(delete.sequence, delete.key, &error),
            },
            RequestBody::InitDone(done) => {
                let keys = self.full_state.take().ok_or(ProtocolError::NotBegun)?;
                self.next.ends_full_state = true;
                proposal(Some(done.sequence), Command::Retain { cluster, epoch, keys })
            }
            RequestBody::RenewLease(v1::PublishRenewLease { .. }) => RequestEffect::LeaseRenewal,
            // Confirms the agent's epoch and replaces its description.
            RequestBody::Describe(request) => {
                let description = description(&request)?;
                let held = epoch;
                proposal(
                    None,
                    Command::OpenPublish {
                        cluster,
                        held,
                        description,
                    },
                )
            }
            RequestBody::TrustAck(ack) => {
                let lagging = truncated_lagging(&ack.lagging).replace(char::is_control, " ");
                let revision = ack.revision;
                proposal(
                    None,
                    Command::TrustAck {
                        cluster,
                        epoch,
                        revision,
                        lagging,
                    },
                )
            }
        })
    }

    fn upsert(
        &mut self,
        upsert: v1::PublishUpsert,
        stored_export: impl FnOnce(&ServiceKey) -> Option<Arc<StoredExport>>,
    ) -> RequestEffect {
        let v1::PublishUpsert { sequence, export } = upsert;
        let Some(offered) = export else {
            return rejected(sequence, None, "field export: is missing");
        };
        let key = offered.key.clone();
        // A valid key is enough to keep the stored export, even if the new one is invalid.
        let named = match service_key("key", key.as_ref()) {
            Ok(named) => named,
            Err(error) => return rejected(sequence, key, &error),
        };
        let stored_export = stored_export(&named);
        if !self.keep_in_full_state(&named, stored_export.is_some()) {
            return rejected(sequence, key, &Refusal::TooManyServices(named));
        }
        let bytes = offered.encoded_len();
        if bytes > EXPORT_MAX_BYTES {
            return rejected(sequence, key, &Refusal::ExportTooLarge { key: named, bytes });
        }
        let export = match Export::try_from(&offered) {
            Ok(export) => export,
            Err(error) => return rejected(sequence, key, &error),
        };
        if export.cluster != self.cluster {
            let refusal = Refusal::ForeignExport {
                key: export.key,
                found: export.cluster,
                publisher: self.cluster.clone(),
            };
            return rejected(sequence, key, &refusal);
        }
        let is_unchanged = stored_export.is_some_and(|stored_export| stored_export.export == export)
            && !self.next.may_change(&named)
            && !self.in_flight.may_change(&named);
        let proposal = Proposal {
            sequence: Some(sequence),
            key,
            command: Box::new(Command::Upsert {
                epoch: self.epoch,
                export: Box::new(export),
            }),
        };
        if is_unchanged {
            return RequestEffect::Unchanged(proposal);
        }
        self.next.keys.insert(named);
        RequestEffect::Proposal(proposal)
    }

    /// Adds `key` to the full state, so that its stored export is kept even if the new one is refused. Returns false
    /// if the full state has too many keys and `key` has no stored export.
    fn keep_in_full_state(&mut self, key: &ServiceKey, is_stored: bool) -> bool {
        let Some(named) = &mut self.full_state else {
            return true;
        };
        let has_room = named.len() < SERVICES_MAX || named.contains(key) || is_stored;
        if has_room {
            named.insert(key.clone());
        }
        has_room
    }
}

fn proposal(sequence: Option<u64>, command: Command) -> RequestEffect {
    RequestEffect::Proposal(Proposal {
        sequence,
        key: None,
        command: Box::new(command),
    })
}

fn rejected(sequence: u64, key: Option<v1::ServiceKey>, reason: &(impl ToString + ?Sized)) -> RequestEffect {
    RequestEffect::Rejected {
        sequence,
        key,
        reason: reason.to_string(),
    }
}
