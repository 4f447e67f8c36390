//! The streams between agents and a broker.

use std::time::Duration;

use prost::Message as _;
use tombolo_broker::command::Command;
use tombolo_clusterset::ClusterId;
use tombolo_wire::v1;

use super::{Broker, Origin, PING_AFTER, PROGRESS_INTERVAL, Proposal, Session};
use crate::environment::Environment;
use crate::mutant::Mutant;
use crate::net::{Frame, Node};
use crate::publishing::{Stream, StreamEnd};
use crate::watching::{Watcher, next_events};

impl Broker {
    /// Handles a frame from an agent. `joined` is the log index of the join that issued its certificate.
    pub fn handle_frame(
        &mut self,
        conn: u64,
        agent: Node,
        cluster: ClusterId,
        joined: u64,
        frame: Frame,
        env: &mut Environment,
    ) {
        let is_member = self
            .state
            .members
            .get(&cluster)
            .is_some_and(|member| member.joined == joined);
        if !self.sessions.contains_key(&conn) {
            if !is_member {
                env.net
                    .send_frame(env.now, conn, self.node(), Frame::End { superseded: false });
                return;
            }
            let stream = Stream::new(cluster.clone(), joined);
            let session = Session {
                agent,
                cluster: cluster.clone(),
                joined,
                stream,
                proposal: None,
                watcher: None,
                last_progress: (false, Duration::ZERO),
                last_received: env.now,
                pinged: false,
            };
            self.sessions.insert(conn, session);
        }
        let Some(session) = self.sessions.get_mut(&conn) else {
            return;
        };
        session.last_received = env.now;
        session.pinged = false;
        let taken = match frame {
            Frame::PublishRequest(bytes) => v1::PublishRequest::decode(bytes.as_slice())
                .map_err(|_| StreamEnd { superseded: false })
                .and_then(|request| session.stream.handle(request, &self.state)),
            Frame::WatchRequest(bytes) => {
                if let Ok(request) = v1::WatchRequest::decode(bytes.as_slice()) {
                    session.watcher = Some(Watcher {
                        at: (request.incarnation, request.revision),
                        is_new: true,
                        joined,
                    });
                    session.last_progress.1 = Duration::ZERO;
                }
                Ok(())
            }
            Frame::Ping(true) => {
                env.net
                    .send_frame(env.now, conn, Node::Broker(self.id), Frame::Ping(false));
                Ok(())
            }
            Frame::End { .. } => {
                self.remove_session(conn);
                return;
            }
            Frame::Ping(false) | Frame::PublishReply(_) | Frame::WatchEvent(_) => Ok(()),
        };
        if let Err(end) = taken {
            self.end_session(conn, end, env);
        }
    }

    pub(super) fn poll_sessions(&mut self, env: &mut Environment) {
        let conns: Vec<u64> = self.sessions.keys().copied().collect();
        for conn in conns {
            if let Err(end) = self.poll_session(conn, env) {
                self.end_session(conn, end, env);
            }
        }
    }

    pub(super) fn poll_session(&mut self, conn: u64, env: &mut Environment) -> Result<(), StreamEnd> {
        let disconnected = StreamEnd { superseded: false };
        let here = self.node();
        let reports_uncommitted = env.has(Mutant::UncommittedLeaseLoss) && self.raft.is_leader();
        let Some(session) = self.sessions.get_mut(&conn) else {
            return Ok(());
        };
        let silent = env.now.saturating_sub(session.last_received);
        if silent >= PING_AFTER * 2 || !env.net.is_open(conn) {
            return Err(disconnected);
        }
        if silent >= PING_AFTER && !session.pinged {
            session.pinged = true;
            env.net.send_frame(env.now, conn, here, Frame::Ping(true));
        }
        let is_member = self
            .state
            .members
            .get(&session.cluster)
            .is_some_and(|member| member.joined == session.joined);
        if !is_member {
            return Err(disconnected);
        }
        session.stream.check_publisher(&self.state)?;
        if let Some(mut watcher) = session.watcher {
            let fresh = self.raft.is_fresh(env.now);
            let news = watcher.at.1 != self.state.applied || session.last_progress.0 != fresh;
            if news || session.last_progress.1 <= env.now {
                let unix_ms = env.wall_ms(self.skew_ms);
                let expired = self
                    .leases
                    .as_ref()
                    .map(|table| table.expired(env.instant()))
                    .unwrap_or_default();
                let uncommitted = expired.first().filter(|_| reports_uncommitted);
                let (frames, at) =
                    next_events(&self.state, &self.changes, watcher, fresh, unix_ms, uncommitted);
                for frame in frames {
                    env.net.send_frame(env.now, conn, here, frame);
                }
                watcher.at = at;
                watcher.is_new = false;
                session.watcher = Some(watcher);
                session.last_progress = (fresh, env.now + PROGRESS_INTERVAL);
            }
        }
        if let Some((alive, commands)) = session.stream.next_proposal() {
            let cluster = session.cluster.clone();
            if alive {
                self.request_renewal(cluster, env);
            }
            self.propose_or_finish(conn, commands, env);
        }
        Ok(())
    }

    pub(super) fn propose_or_finish(&mut self, conn: u64, commands: Vec<Command>, env: &mut Environment) {
        let origin = Origin::Stream(conn);
        if commands.is_empty() {
            let now = env.now;
            let proposal = Proposal {
                origin,
                commands,
                until: now,
                retry_at: now,
                position: None,
                forwarded_result: None,
            };
            self.finish(proposal, Vec::new(), self.state.applied, env);
        } else {
            self.propose(origin, commands, env);
        }
    }

    pub(super) fn end_session(
        &mut self,
        conn: u64,
        StreamEnd { superseded }: StreamEnd,
        env: &mut Environment,
    ) {
        if let Some(session) = self.sessions.get(&conn) {
            env.note(format_args!(
                "broker {} ends the stream of {:?}, superseded: {superseded}",
                self.id, session.agent
            ));
        }
        env.net
            .send_frame(env.now, conn, self.node(), Frame::End { superseded });
        self.remove_session(conn);
    }

    /// Removes a stream and its proposals.
    pub(super) fn remove_session(&mut self, conn: u64) {
        self.sessions.remove(&conn);
        self.proposals
            .retain(|_, proposal| proposal.origin != Origin::Stream(conn));
    }
}
