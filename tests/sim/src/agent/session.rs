//! The session of an agent with a broker.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use rand::RngExt;
use rand::seq::SliceRandom;
use tombolo_discovery::publish::{Grant, request};
use tombolo_discovery::renewal::{RenewalAction, Renewals};
use tombolo_discovery::watched::{BatchStatus, WatchError};
use tombolo_wire::v1;
use tombolo_wire::v1::publish_reply::Reply;
use tombolo_wire::v1::publish_request::Request;

use super::{Agent, OPEN_TIMEOUT, PING_INTERVAL, RETRY_MAX_MS, Session, gateways, rank_by_arrival};
use crate::environment::{Environment, Fact};
use crate::mutant::Mutant;
use crate::net::{Frame, Node};

/// The share of changes whose digest is damaged, so that the agent must get the whole export.
const DAMAGED_CHANGES: f64 = 0.1;

impl Agent {
    pub(super) fn poll_session(&mut self, env: &mut Environment) {
        let here = self.node();
        let joined = self.joined;
        let Some(process) = &mut self.process else { return };
        let Some(session) = &mut process.session else {
            if process.retry_at <= env.now && joined != 0 {
                self.connect(env);
            }
            return;
        };
        let silent = env.now.saturating_sub(session.last_received);
        let slow = session.renewals.is_none()
            && !process.superseded
            && env.now.saturating_sub(session.opened) >= OPEN_TIMEOUT;
        if silent >= PING_INTERVAL * 2 || slow || !env.net.is_open(session.conn) {
            self.disconnect("the broker does not answer", env);
        } else if session.ping_at <= env.now {
            session.ping_at = env.now + PING_INTERVAL;
            env.net.send_frame(env.now, session.conn, here, Frame::Ping(true));
        }
    }

    pub(super) fn connect(&mut self, env: &mut Environment) {
        let here = self.node();
        let mut order: Vec<u64> = (1..=self.brokers).collect();
        order.shuffle(&mut env.rng);
        let unix_ms = env.wall_ms(self.skew_ms);
        let Some(process) = &mut self.process else { return };
        let conn = env.net.connect(here, Node::Broker(order[0]));
        let (incarnation, revision) = process.reconciler.watch().resume_from();
        let watch = v1::WatchRequest {
            protocol_version: 1,
            incarnation,
            revision,
            confinements: true,
            endpoint_changes: true,
        };
        env.net
            .send_frame(env.now, conn, here, Frame::WatchRequest(watch.encode_to_vec()));
        if !process.superseded {
            process.publisher.open();
            let open = v1::PublishOpen {
                protocol_version: 1,
                locality: Some((&self.site.locality).into()),
                network: self.site.network.to_string(),
                gateways: gateways(self.number).iter().map(ToString::to_string).collect(),
                epoch: process.publisher.epoch(),
                unix_ms,
                network_gateways: Vec::new(),
                ingresses: Vec::new(),
                platform: v1::Platform::Machine.into(),
            };
            env.net.send_frame(
                env.now,
                conn,
                here,
                Frame::PublishRequest(request(Request::Open(open)).encode_to_vec()),
            );
        }
        let now = env.now;
        process.is_watch_new = true;
        process.session = Some(Session {
            conn,
            opened: now,
            last_received: now,
            ping_at: now + PING_INTERVAL,
            renewals: None,
        });
    }

    pub(super) fn disconnect(&mut self, why: &str, env: &mut Environment) {
        let here = self.node();
        let Some(process) = &mut self.process else { return };
        let Some(session) = process.session.take() else {
            return;
        };
        env.note(format_args!(
            "agent {} disconnects from its broker: {why}",
            self.number
        ));
        env.net
            .send_frame(env.now, session.conn, here, Frame::End { superseded: false });
        process.publisher.lost();
        process.reconciler.watch_lost();
        process.retry_at = env.now + Duration::from_millis(env.rng.random_range(20..RETRY_MAX_MS));
    }

    pub(super) fn publish(&mut self, env: &mut Environment) {
        let here = self.node();
        let is_silenced = self.is_silenced(env);
        let unix_ms = env.wall_ms(self.skew_ms);
        let Some(process) = &mut self.process else { return };
        let Some(session) = &mut process.session else {
            return;
        };
        let Some(renewals) = &mut session.renewals else {
            return;
        };
        while let Some(message) = process.publisher.next_message() {
            env.net.send_frame(
                env.now,
                session.conn,
                here,
                Frame::PublishRequest(message.encode_to_vec()),
            );
        }
        if renewals.next() > env.now {
            return;
        }
        match renewals.due(env.now, is_silenced) {
            RenewalAction::Leave => self.disconnect("the lease cannot be renewed", env),
            RenewalAction::Nothing => {}
            RenewalAction::Renew => {
                let renew = request(Request::RenewLease(v1::PublishRenewLease {
                    unix_ms,
                    problems: Vec::new(),
                    follows_drains: true,
                    follows_priorities: true,
                    reports_copies: true,
                }));
                env.net.send_frame(
                    env.now,
                    session.conn,
                    here,
                    Frame::PublishRequest(renew.encode_to_vec()),
                );
            }
        }
    }

    /// Handles a frame from the broker.
    pub fn handle_frame(&mut self, conn: u64, frame: Frame, env: &mut Environment) {
        let here = self.node();
        let Some(process) = &mut self.process else { return };
        let Some(session) = process.session.as_mut().filter(|session| session.conn == conn) else {
            return;
        };
        session.last_received = env.now;
        match frame {
            Frame::PublishReply(bytes) => {
                let Ok(v1::PublishReply { reply: Some(reply) }) = v1::PublishReply::decode(bytes.as_slice())
                else {
                    return;
                };
                self.handle_reply(reply, env);
            }
            Frame::WatchEvent(bytes) => {
                let Ok(mut event) = v1::WatchEvent::decode(bytes.as_slice()) else {
                    return;
                };
                if env.has(Mutant::MergeByArrival) {
                    rank_by_arrival(&mut event, &mut process.arrivals);
                }
                if env.has(Mutant::IgnoredConfinement) && is_about_confinement(&event) {
                    return;
                }
                let mut is_damaged = false;
                if let Some(v1::watch_event::Event::Endpoints(changes)) = &mut event.event {
                    if env.has(Mutant::IgnoredChange) {
                        return;
                    }
                    is_damaged = env.rng.random_bool(DAMAGED_CHANGES);
                    changes.digest ^= u64::from(is_damaged);
                }

                let number = self.number;
                let handled = process.reconciler.handle_watch_event(event, |_| {});
                if is_damaged != matches!(handled, Err(WatchError::Inapplicable(_))) {
                    env.facts.push(Fact::ChangeMisjudged { cluster: number });
                }

                match handled {
                    Ok(BatchStatus::Part) => {}
                    Ok(BatchStatus::Batch {
                        changes,
                        fresh,
                        unix_ms,
                    }) => {
                        process.restore_last_accepted();
                        let is_first = std::mem::take(&mut process.is_watch_new);
                        if let Some(since) = process.drill_start.on_batch(changes.drills, is_first, fresh) {
                            self.update_drill(since, unix_ms, env);
                        }
                        self.resume_publishing(env);
                    }
                    Err(error) => {
                        env.note(format_args!("agent {number}: {error}"));
                        self.disconnect("the watch stream is invalid", env);
                    }
                }
            }
            Frame::Ping(true) => env.net.send_frame(env.now, conn, here, Frame::Ping(false)),
            Frame::End { superseded } => {
                if superseded {
                    env.note(format_args!("agent {} is superseded", self.number));
                    process.superseded = true;
                    process.publisher.forget_epoch();
                }
                self.disconnect("the broker ended the stream", env);
            }
            Frame::Ping(false) | Frame::PublishRequest(_) | Frame::WatchRequest(_) => {}
        }
    }

    /// Publishes again after the newer publisher has ended. The newer publisher may also have been a delayed attempt of this
    /// agent.
    fn resume_publishing(&mut self, env: &mut Environment) {
        let process = self.process.as_mut();
        let Some(process) =
            process.filter(|process| process.superseded && process.reconciler.has_no_publisher())
        else {
            return;
        };
        process.superseded = false;
        self.disconnect("the cluster has no publisher", env);
    }

    pub(super) fn handle_reply(&mut self, reply: Reply, env: &mut Environment) {
        let Some(process) = &mut self.process else { return };
        let Some(session) = &mut process.session else {
            return;
        };
        match reply {
            Reply::Granted(granted) => {
                let term = Duration::from_millis(granted.lease_term_ms);
                session.renewals = Some(Renewals::granted(term, env.now));
                let v1::PublishGranted {
                    epoch,
                    lease_term_ms,
                    incarnation,
                    ..
                } = granted;
                process.publisher.granted(Grant {
                    epoch,
                    lease_term_ms,
                    incarnation,
                });
                env.note(format_args!(
                    "agent {} publishes under epoch {epoch}",
                    self.number
                ));
            }
            Reply::Accepted(accepted) => {
                let relented = process.publisher.accepted(accepted.sequence, accepted.log_index);
                if let Some(export) = relented {
                    process.reconciler.record_broker_answer(&export, None);
                }
            }
            Reply::Rejected(rejected) => {
                let refused = process.publisher.rejected(rejected.sequence);
                if let Some(export) = refused {
                    process
                        .reconciler
                        .record_broker_answer(&export, Some(rejected.reason));
                    process.restore_last_accepted();
                }
            }
            Reply::LeaseRenewed(_) => {
                if let Some(renewals) = &mut session.renewals {
                    renewals.confirmed();
                }
            }
        }
        for (key, export) in &process.exports {
            if let Some(index) = process.publisher.accepted_at(key)
                && process.acknowledged.insert(key.clone(), index) != Some(index)
            {
                let cluster = self.number;
                let key = key.clone();
                let export = Arc::clone(export);
                env.facts.push(Fact::Acknowledged {
                    cluster,
                    key,
                    export,
                    index,
                });
            }
        }
    }
}

fn is_about_confinement(event: &v1::WatchEvent) -> bool {
    let Some(v1::watch_event::Event::Apply(apply)) = &event.event else {
        return false;
    };
    let entry = apply.decoded().ok().and_then(|entry| entry.entry);
    matches!(entry, Some(v1::entry::Entry::Confinement(_)))
}
