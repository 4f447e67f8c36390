//! The tunnels of a gateway.

use tombolo_clusterset::ClusterId;
use tombolo_clusterset::peers::link::LinkProfile;
use tombolo_pool::links::{Action, TunnelInfo, TunnelStatus};
use tombolo_tunnel::health::Health;
use tombolo_tunnel::liveness::RESET_AFTER;
use tombolo_tunnel::monitor::{Monitor, Sample, TunnelTraits, Verdict};
use tombolo_tunnel::{Direction, Transport};

use super::{
    DIAL_TIMEOUT, Flow, FlowState, Gateway, REPLACED_TUNNEL_LIFE, Request, TUNNEL_TIMEOUT, number_of,
};
use crate::agent::gateways;
use crate::environment::{Environment, Fact};
use crate::mutant::Mutant;
use crate::net::{Message, Node};
use crate::tunnels::{Packet, Tunnel};

impl Gateway {
    pub(super) fn run_actions(&mut self, actions: Vec<Action>, env: &mut Environment) {
        for action in actions {
            match action {
                Action::Dial(dial) => {
                    self.counter += 1;
                    let tunnel = self.counter * 64 + self.number as u64;
                    self.dials.insert(tunnel, (dial.clone(), env.now + DIAL_TIMEOUT));
                    if let Some(peer) = number_of(dial.address) {
                        self.send(
                            peer,
                            &dial.cluster,
                            Packet::Dial {
                                tunnel,
                                cluster: self.cluster.clone(),
                            },
                            env,
                        );
                    }
                }
                Action::Retire { tunnel, .. } => {
                    if let Some(tunnel) = self.tunnels.get_mut(&tunnel) {
                        tunnel.ends_at = Some(env.now + REPLACED_TUNNEL_LIFE);
                    }
                }
                // No simulated gateway reports its flows, so none needs more tunnels.
                Action::Demand { .. } => {}
                Action::Close { tunnel, reason } => {
                    if let Some(Tunnel { peer, cluster, .. }) = self.remove_tunnel(tunnel, reason, env) {
                        env.note(format_args!(
                            "gateway {} closes a tunnel to {cluster}: {reason}",
                            self.number
                        ));
                        self.send(peer, &cluster, Packet::Closed { tunnel }, env);
                    }
                }
            }
        }
    }

    pub(super) fn poll_tunnels(&mut self, env: &mut Environment) {
        let now = env.instant();
        let late: Vec<u64> = self
            .dials
            .iter()
            .filter(|(_, dial)| dial.1 <= env.now)
            .map(|(id, _)| *id)
            .collect();
        for tunnel in late {
            if let Some((dial, _)) = self.dials.remove(&tunnel) {
                self.links
                    .on_dial_failed(&dial, "no answer".to_owned(), now, &mut env.rng);
            }
        }

        let ended = self
            .tunnels
            .iter()
            .filter(|(_, tunnel)| tunnel.ends_at.is_some_and(|at| at <= env.now));
        for id in ended.map(|(id, _)| *id).collect::<Vec<u64>>() {
            if let Some(Tunnel { peer, cluster, .. }) = self.remove_tunnel(id, "replaced", env) {
                self.send(peer, &cluster, Packet::Closed { tunnel: id }, env);
            }
        }

        let due = self
            .monitors
            .iter()
            .filter(|(_, monitor)| monitor.deadline() <= now.into());
        for cluster in due.map(|(cluster, _)| cluster.clone()).collect::<Vec<_>>() {
            self.supervise(&cluster, env);
        }
    }

    /// A flow has sent its header in the tunnel.
    pub(super) fn await_answer(&mut self, id: u64, env: &Environment) {
        if let Some(tunnel) = self.tunnels.get_mut(&id)
            && let Some(monitor) = self.monitors.get_mut(&tunnel.cluster)
        {
            tunnel.sample.awaits_answer = true;
            monitor.on_question(env.instant().into());
        }
    }

    /// Applies the product's rules for pings and silence to the tunnels to `cluster`.
    fn supervise(&mut self, cluster: &ClusterId, env: &mut Environment) {
        let Some(monitor) = self.monitors.get_mut(cluster) else {
            return;
        };
        let take = |tunnel: &mut Tunnel| Sample {
            pong: tunnel.sample.pong.take(),
            ..tunnel.sample
        };
        let sample = |id| self.tunnels.get_mut(&id).map(take).unwrap_or_default();

        monitor.set_cadence(self.links.cadence(cluster));
        for verdict in monitor.tick(sample, env.instant().into()) {
            self.apply_verdict(cluster, verdict, env);
        }
    }

    fn apply_verdict(&mut self, cluster: &ClusterId, verdict: Verdict, env: &mut Environment) {
        let id = verdict.tunnel;
        let Some(tunnel) = self.tunnels.get_mut(&id) else {
            return;
        };
        let peer = tunnel.peer;
        let silence = env.now - tunnel.last_received;

        if verdict.sends_ping {
            tunnel.sample.awaits_answer = false;
            self.send(
                peer,
                cluster,
                Packet::Ping {
                    tunnel: id,
                    sent: env.now,
                },
                env,
            );
        }
        self.links.on_status(
            cluster,
            id,
            TunnelStatus {
                health: verdict.health,
                ..TunnelStatus::default()
            },
        );

        let is_hasty = env.has(Mutant::HastyReset) && verdict.health.is_silent();
        if is_hasty || verdict.loss.is_some() {
            let of_cluster = self.tunnels.values().filter(|other| other.cluster == *cluster);
            let heard = of_cluster
                .map(|other| other.last_received)
                .chain(self.heard_in_closed.get(cluster).copied());

            env.facts.push(Fact::TunnelGivenUp {
                at: self.number,
                silence,
                cluster_silence: env.now - heard.max().unwrap_or_default(),
            });
            self.remove_tunnel(id, "silent", env);
        }
    }

    /// Tells a peer that this gateway does not know the tunnel, like a stateless reset (RFC 9000 §10.3). A tunnel that is
    /// still being dialled is not reset, because packets can overtake the end of its handshake.
    fn reset(&self, peer: usize, tunnel: u64, env: &mut Environment) {
        if self.dials.contains_key(&tunnel) {
            return;
        }
        let packet = Message::Tunnel(Packet::Closed { tunnel });
        env.net
            .send(env.now, Node::Gateway(self.number), Node::Gateway(peer), packet);
    }

    /// Removes a tunnel. Its unanswered requests are sent again through another tunnel.
    fn remove_tunnel(&mut self, id: u64, reason: &'static str, env: &mut Environment) -> Option<Tunnel> {
        let tunnel = self.tunnels.remove(&id)?;
        if let Some(monitor) = self.monitors.get_mut(&tunnel.cluster) {
            monitor.remove(id);
        }

        let heard = self.heard_in_closed.entry(tunnel.cluster.clone()).or_default();
        *heard = tunnel.last_received.max(*heard);

        let now = env.instant();
        self.links
            .on_closed(&tunnel.cluster, id, reason, now, &mut env.rng);
        let requests = |(flow_id, flow): (&u64, &Flow)| {
            let lost = flow
                .requests
                .iter()
                .filter(|(_, request)| **request == Request::Sent(id));
            lost.map(|(hop, _)| (*flow_id, *hop)).collect::<Vec<_>>()
        };
        let unanswered: Vec<(u64, usize)> = self.flows.iter().flat_map(requests).collect();
        for (flow, hop) in unanswered {
            self.request(flow, hop, env.now + TUNNEL_TIMEOUT, env);
        }
        Some(tunnel)
    }

    pub(super) fn add_tunnel(
        &mut self,
        peer: usize,
        cluster: ClusterId,
        id: u64,
        direction: Direction,
        env: &Environment,
    ) -> TunnelInfo {
        let now = env.instant().into();
        let transport = Transport::Quic;
        // Each tunnel ends at a replica of its own, as behind a load balancer with many gateways.
        let replica = id;

        let monitor = self
            .monitors
            .entry(cluster.clone())
            .or_insert_with(|| Monitor::new(LinkProfile::LAN, now));
        monitor.add(
            id,
            TunnelTraits {
                replica,
                transport,
                direction,
                reset_after: RESET_AFTER,
            },
        );
        monitor.on_question(now);

        let tunnel = Tunnel {
            peer,
            cluster,
            last_received: env.now,
            ends_at: None,
            sample: Sample::default(),
        };
        self.tunnels.insert(id, tunnel);

        TunnelInfo {
            id,
            transport,
            remote: gateways(peer)[0],
            replica,
            health: Health::default(),
        }
    }

    /// Handles a packet from gateway `from`.
    pub fn receive(&mut self, from: usize, packet: Packet, env: &mut Environment) {
        let now = env.instant();
        if !self.is_up {
            return;
        }
        match packet {
            Packet::Dial { tunnel, cluster } => {
                // The product denies the certificate of an evicted cluster. Here, membership is checked instead.
                let is_member = self
                    .snapshot
                    .as_ref()
                    .is_some_and(|snapshot| snapshot.clusters.contains_key(&cluster));
                if self.is_cut(&cluster, env) {
                    return;
                }
                if !is_member {
                    self.send(from, &cluster, Packet::Closed { tunnel }, env);
                    return;
                }
                let facts = self.add_tunnel(from, cluster.clone(), tunnel, Direction::Inbound, env);
                self.send(from, &cluster, Packet::Dialled { tunnel }, env);
                self.links.on_inbound(&cluster, facts, now);
            }
            Packet::Dialled { tunnel } => {
                if let Some((dial, _)) = self.dials.remove(&tunnel) {
                    let facts = self.add_tunnel(from, dial.cluster.clone(), tunnel, Direction::Outbound, env);
                    let actions = self.links.on_dialled(&dial, facts, now);
                    self.run_actions(actions, env);
                }
            }
            Packet::Closed { tunnel } => {
                if let Some((dial, _)) = self.dials.remove(&tunnel) {
                    self.links
                        .on_dial_failed(&dial, "refused".to_owned(), now, &mut env.rng);
                } else {
                    self.remove_tunnel(tunnel, "closed by the peer", env);
                }
            }
            Packet::Ping { tunnel, sent } => match self.on_packet(tunnel, env) {
                Some(cluster) => self.send(from, &cluster, Packet::Pong { tunnel, sent }, env),
                None => self.reset(from, tunnel, env),
            },
            Packet::Pong { tunnel, sent } => {
                if let Some(cluster) = self.on_packet(tunnel, env)
                    && let Some(tunnel) = self.tunnels.get_mut(&tunnel)
                {
                    tunnel.sample.pong = Some(env.now.saturating_sub(sent));
                    self.supervise(&cluster, env);
                }
            }
            Packet::Open {
                tunnel,
                flow,
                hop,
                service,
                port,
                endpoint,
            } => {
                let Some(cluster) = self.on_packet(tunnel, env) else {
                    return self.reset(from, tunnel, env);
                };
                let (connected, may_move) = self.admit(&cluster, &service, port, endpoint, env);
                self.send(
                    from,
                    &cluster,
                    Packet::Opened {
                        flow,
                        hop,
                        connected,
                        may_move,
                    },
                    env,
                );
            }
            Packet::Opened {
                flow,
                hop,
                connected,
                may_move,
            } => {
                if let Some(flow) = self
                    .flows
                    .get_mut(&flow)
                    .filter(|flow| flow.outcome == FlowState::Pending)
                {
                    flow.requests.remove(&hop);
                    match connected {
                        true => flow.outcome = FlowState::Connected,
                        false => flow.dispatch.on_failed(hop, may_move),
                    }
                }
            }
        }
    }

    pub(super) fn on_packet(&mut self, tunnel: u64, env: &Environment) -> Option<ClusterId> {
        let cluster = self.tunnels.get(&tunnel)?.cluster.clone();
        if self.is_cut(&cluster, env) {
            return None;
        }

        let tunnel = self.tunnels.get_mut(&tunnel)?;
        tunnel.last_received = env.now;
        tunnel.sample.received.answers += 1;
        Some(cluster)
    }
}
