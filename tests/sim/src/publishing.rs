//! One publish stream at a broker. It sends one proposal at a time, and replies in order.
//!
//! Replaces `broker::shell::grpc::publish`, which needs tonic. The product's code handles the requests.

use std::collections::VecDeque;
use std::net::SocketAddr;

use tombolo_broker::command::{Command, Description, Reply};
use tombolo_broker::publishing::{Proposal, PublishStream, RequestEffect};
use tombolo_broker::state::{Class, State};
use tombolo_broker::stored::CommandResult;
use tombolo_clusterset::{ClusterId, Label, Locality, ServiceKey};
use tombolo_wire::refusal::SUPERSEDED;
use tombolo_wire::v1;
use tombolo_wire::v1::publish_reply::Reply as Body;
use tombolo_wire::v1::publish_request::Request;

/// The end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamEnd {
    /// Whether a newer publisher has replaced this one.
    pub superseded: bool,
}

const DISCONNECTED: StreamEnd = StreamEnd { superseded: false };

/// The stream of one agent.
#[derive(Debug)]
pub struct Stream {
    /// The cluster of the agent.
    pub cluster: ClusterId,
    /// Log index of the agent's join.
    pub joined: u64,
    /// The granted epoch, and the log index of the grant. None before the grant.
    pub granted: Option<(u64, u64)>,
    /// Requests for the next proposal.
    pub queue: VecDeque<RequestEffect>,
    /// Requests of the current proposal.
    pub in_flight: Vec<RequestEffect>,
    /// None before the grant.
    publishing: Option<PublishStream>,
}

impl Stream {
    /// Creates the stream of an agent that joined at index `joined`.
    #[must_use]
    pub fn new(cluster: ClusterId, joined: u64) -> Self {
        Self {
            cluster,
            joined,
            granted: None,
            queue: VecDeque::new(),
            in_flight: Vec::new(),
            publishing: None,
        }
    }

    /// Checks that the stream may still publish for its cluster.
    ///
    /// # Errors
    /// [`StreamEnd`] if it may not.
    pub fn check_publisher(&self, state: &State) -> Result<(), StreamEnd> {
        let member = state
            .members
            .get(&self.cluster)
            .filter(|member| member.joined == self.joined)
            .ok_or(DISCONNECTED)?;
        match self.granted {
            Some((epoch, _)) if member.publish_epoch > epoch => Err(StreamEnd { superseded: true }),
            Some((_, opened)) if member.resync > opened || member.last_write.stream > opened => {
                Err(DISCONNECTED)
            }
            _ => Ok(()),
        }
    }

    /// Handles one request. `state` is the state that the broker has applied.
    ///
    /// # Errors
    /// [`StreamEnd`] if the request violates the protocol.
    pub fn handle(&mut self, request: v1::PublishRequest, state: &State) -> Result<(), StreamEnd> {
        let effect = match (&mut self.publishing, request.request) {
            (None, Some(Request::Open(open))) => {
                let description = description(&open).ok_or(DISCONNECTED)?;
                let opening = PublishStream::open(state, self.cluster.clone(), open.epoch, description);
                RequestEffect::Proposal(Proposal {
                    sequence: None,
                    key: None,
                    command: Box::new(opening),
                })
            }
            (None, _) => return Err(DISCONNECTED),
            (Some(publishing), request) => {
                let standing = |key: &ServiceKey| state.export(key, &self.cluster).cloned();
                let request = v1::PublishRequest { request };
                publishing.handle(request, standing).map_err(|_| DISCONNECTED)?
            }
        };
        self.queue.push_back(effect);
        Ok(())
    }

    /// Combines all waiting requests into one proposal. Returns None if there are none, or if a proposal is in flight. The
    /// first value tells whether the lease is renewed.
    pub fn next_proposal(&mut self) -> Option<(bool, Vec<Command>)> {
        if !self.in_flight.is_empty() || self.queue.is_empty() {
            return None;
        }
        self.in_flight = self.queue.drain(..).collect();
        let alive = self
            .in_flight
            .iter()
            .any(|effect| matches!(effect, RequestEffect::LeaseRenewal));
        let commands = match (&mut self.publishing, self.in_flight.as_mut_slice()) {
            (Some(publishing), effect) => publishing.next_write(effect),
            (None, [RequestEffect::Proposal(opening)]) => vec![opening.command.as_ref().clone()],
            (None, _) => Vec::new(),
        };
        Some((alive, commands))
    }

    /// Returns the replies to the current proposal, which was decided at log index `index`. `state` must include this index.
    ///
    /// # Errors
    /// [`StreamEnd`] if the broker refused the stream.
    pub fn replies(
        &mut self,
        state: &State,
        outcomes: Vec<CommandResult>,
        index: u64,
        unix_ms: u64,
    ) -> Result<Vec<Body>, StreamEnd> {
        if self
            .in_flight
            .iter()
            .any(|effect| matches!(effect, RequestEffect::Unchanged(_)))
        {
            self.check_publisher(state)?;
        }
        let accepted = |sequence| {
            let log_index = index;
            Body::Accepted(v1::PublishAccepted { sequence, log_index })
        };
        let mut outcomes = outcomes.into_iter();
        let mut replies = Vec::new();
        for effect in std::mem::take(&mut self.in_flight) {
            match effect {
                RequestEffect::NoReply => {}
                RequestEffect::Rejected { sequence, reason, .. } => replies.push(rejected(sequence, reason)),
                RequestEffect::LeaseRenewal => {
                    replies.push(Body::LeaseRenewed(v1::PublishLeaseRenewed {
                        broker_unix_ms: unix_ms,
                    }));
                }
                RequestEffect::Unchanged(Proposal { sequence, .. }) => replies.extend(sequence.map(accepted)),
                RequestEffect::Proposal(Proposal { sequence, .. }) => {
                    match (outcomes.next().ok_or(DISCONNECTED)?, sequence) {
                        (CommandResult::Done(Reply::Granted { epoch }), _) => {
                            self.granted = Some((epoch, index));
                            self.publishing.get_or_insert_with(|| {
                                PublishStream::new(self.cluster.clone(), epoch, index)
                            });
                        }
                        (CommandResult::Done(_), Some(sequence)) => replies.push(accepted(sequence)),
                        (CommandResult::Done(_), None) => {}
                        (
                            CommandResult::Refused {
                                class: Class::Precondition,
                                message,
                            },
                            _,
                        ) => {
                            return Err(StreamEnd {
                                superseded: message.contains(SUPERSEDED),
                            });
                        }
                        (CommandResult::Refused { message, .. }, Some(sequence)) => {
                            replies.push(rejected(sequence, message))
                        }
                        (CommandResult::Refused { .. }, None) => return Err(DISCONNECTED),
                    }
                }
            }
        }
        Ok(replies)
    }
}

fn rejected(sequence: u64, reason: String) -> Body {
    Body::Rejected(v1::PublishRejected {
        sequence,
        key: None,
        reason,
    })
}

fn description(open: &v1::PublishOpen) -> Option<Description> {
    let parsed = |gateways: &[String]| -> Option<Vec<SocketAddr>> {
        gateways.iter().map(|gateway| gateway.parse().ok()).collect()
    };
    Some(Description {
        locality: Locality::try_from(open.locality.as_ref()?).ok()?,
        network: Label::parse(&open.network).ok()?,
        gateways: parsed(&open.gateways)?,
        network_gateways: parsed(&open.network_gateways)?,
        ingresses: Vec::new(),
        unix_ms: open.unix_ms,
    })
}
