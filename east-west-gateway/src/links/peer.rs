//! The paths to one other cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tombolo_clusterset::link::SUPPRESSED_MAX;
use tombolo_clusterset::reachability::{BothLost, best_path};
use tombolo_clusterset::{ClusterId, Lease, Link, LinkState};
use tombolo_wire::convert::LinkReport;

use super::path::{ADDRESS_REMOVED, DUPLICATE, Path, PathKey};
use super::{Action, BOTH_DIAL_OUT, FIRST_DIAL_DELAY, LinkSettings, TunnelId, TunnelInfo};

#[derive(Debug)]
pub(super) struct Peer {
    id: ClusterId,
    lease: Lease,
    both_lost: BothLost,
    both_lost_for: Option<Duration>,
    paths: BTreeMap<PathKey, Path>,
    /// Paths to removed addresses that still have tunnels.
    withdrawn: Vec<Path>,
    dialable: bool,
    /// When the first dial is allowed.
    deferred_until: Instant,
}

impl Peer {
    pub(super) fn new(id: ClusterId, settings: &LinkSettings, now: Instant) -> Self {
        let deferred = !settings.outbound_only && id < settings.here;
        Self {
            id,
            lease: Lease::Unknown,
            both_lost: BothLost::default(),
            both_lost_for: None,
            paths: BTreeMap::new(),
            withdrawn: Vec::new(),
            dialable: false,
            deferred_until: if deferred { now + FIRST_DIAL_DELAY } else { now },
        }
    }

    pub(super) fn set_view(
        &mut self,
        gateways: &[SocketAddr],
        lease: Lease,
        settings: &LinkSettings,
        now: Instant,
    ) -> Vec<Action> {
        self.lease = lease;
        self.dialable = !gateways.is_empty();
        let mut actions = Vec::new();
        let is_withdrawn = |key: &PathKey, _: &mut Path| matches!(key, PathKey::Dialled(address) if !gateways.contains(address));
        for (_, mut path) in self.paths.extract_if(.., is_withdrawn) {
            actions.extend(path.withdraw());
            self.withdrawn.push(path);
        }
        for address in gateways {
            let key = PathKey::Dialled(*address);
            let begin = || Path::new(key, settings, now);
            self.paths.entry(key).or_insert_with(begin);
        }
        actions
    }

    pub(super) fn close_all(&mut self, reason: &'static str) -> Vec<Action> {
        let paths = self.paths.values().chain(&self.withdrawn);
        let tunnels = paths.flat_map(Path::tunnels);
        tunnels.map(|tunnel| Action::Close { tunnel, reason }).collect()
    }

    pub(super) fn on_dialled(
        &mut self,
        address: SocketAddr,
        tunnel: TunnelInfo,
        settings: &LinkSettings,
        now: Instant,
    ) -> Vec<Action> {
        let yields = self.yields_to_inbound(settings);
        let Some(path) = self.paths.get_mut(&PathKey::Dialled(address)) else {
            return vec![Action::Close {
                tunnel: tunnel.id,
                reason: ADDRESS_REMOVED,
            }];
        };
        if yields {
            vec![path.refuse(tunnel, now)]
        } else {
            path.on_dialled(tunnel, now).into_iter().collect()
        }
    }

    pub(super) fn on_dial_failed(
        &mut self,
        address: SocketAddr,
        reason: String,
        now: Instant,
        rng: &mut impl rand::Rng,
    ) {
        if let Some(path) = self.paths.get_mut(&PathKey::Dialled(address)) {
            path.on_dial_failed(reason, now, rng);
        }
    }

    pub(super) fn on_inbound(&mut self, tunnel: TunnelInfo, settings: &LinkSettings, now: Instant) {
        let key = PathKey::Inbound(tunnel.remote);
        let begin = || Path::new(key, settings, now);
        let path = self.paths.entry(key).or_insert_with(begin);
        path.on_inbound(tunnel, now);
    }

    /// Retires our own tunnels if the peer has the lower id and both sides use its tunnel.
    fn retire_duplicates(&mut self, settings: &LinkSettings, now: Instant) -> Vec<Action> {
        let confirmed = |(key, path): (&PathKey, &Path)| {
            matches!(key, PathKey::Inbound(_)) && path.is_confirmed(settings, now)
        };
        if self.id >= settings.here || !self.paths.iter().any(confirmed) {
            return Vec::new();
        }
        let dialled = self
            .paths
            .iter_mut()
            .filter(|(key, _)| matches!(key, PathKey::Dialled(_)));
        let retired = dialled.flat_map(|(_, path)| [path.retire_previous(), path.retire(DUPLICATE)]);
        retired.flatten().collect()
    }

    pub(super) fn on_pong(&mut self, tunnel: TunnelId, rtt: Duration, now: Instant) {
        for path in self.all_paths() {
            path.on_pong(tunnel, rtt, now);
        }
    }

    /// All paths, including those to removed addresses.
    fn all_paths(&mut self) -> impl Iterator<Item = &mut Path> {
        self.paths.values_mut().chain(&mut self.withdrawn)
    }

    pub(super) fn on_going_away(&mut self, tunnel: TunnelId, now: Instant) {
        for path in self.paths.values_mut() {
            path.on_going_away(tunnel, now);
        }
    }

    pub(super) fn on_outdated(&mut self, tunnel: TunnelId, now: Instant) {
        for path in self.paths.values_mut() {
            path.on_outdated(tunnel, now);
        }
    }

    pub(super) fn on_closed(
        &mut self,
        tunnel: TunnelId,
        reason: &str,
        now: Instant,
        rng: &mut impl rand::Rng,
    ) {
        for path in self.all_paths() {
            path.on_closed(tunnel, reason, now, rng);
        }
    }

    pub(super) fn poll(&mut self, settings: &LinkSettings, now: Instant) -> Vec<Action> {
        let mut actions: Vec<Action> = self
            .all_paths()
            .flat_map(|path| path.poll(settings, now))
            .collect();
        actions.extend(self.retire_duplicates(settings, now));
        self.withdrawn.retain(Path::has_tunnels);
        self.remove_old_inbound(now);
        self.both_lost_for = self.both_lost.update(self.lease, self.best().state, now);
        actions.extend(self.due_dials(settings, now));
        actions
    }

    pub(super) fn deadline(&self, settings: &LinkSettings, now: Instant) -> Option<Instant> {
        // While the peer's tunnel is used, no dial is due. The end of that tunnel triggers a new check.
        let may_dial = !self.yields_to_inbound(settings);
        let of_path = |path: &Path| {
            let dial = path.dial_due(now).filter(|_| may_dial);
            let dial = dial.map(|at| at.max(self.deferred_until));
            [dial, path.deadline(settings, now)].into_iter().flatten().min()
        };
        self.paths
            .values()
            .filter_map(of_path)
            .chain(
                self.withdrawn
                    .iter()
                    .filter_map(|path| path.deadline(settings, now)),
            )
            .chain(self.both_lost.deadline().filter(|at| *at > now))
            .min()
    }

    pub(super) fn link(&self) -> Link {
        Link {
            both_lost_for: self.both_lost_for,
            ..self.best()
        }
    }

    pub(super) fn tunnels(&self) -> Vec<TunnelId> {
        let mut live: Vec<(Link, TunnelId)> = self
            .paths
            .values()
            .filter_map(|path| Some((path.link(), path.tunnel()?.id)))
            .collect();
        live.sort_by_key(|(link, _)| rank(link));
        live.into_iter().map(|(_, tunnel)| tunnel).collect()
    }

    pub(super) fn report(&self, settings: &LinkSettings) -> LinkReport {
        let link = self.best();
        let used = self
            .paths
            .iter()
            .filter(|(_, path)| path.tunnel().is_some())
            .min_by_key(|(_, path)| rank(&path.link()));
        let info = used.and_then(|(_, path)| path.tunnel());
        LinkReport {
            relay: None,
            cluster: self.id.clone(),
            state: link.state,
            rtt: link.rtt,
            transport: info.map(|info| info.transport.to_owned()).unwrap_or_default(),
            peer: info.map(|info| info.remote.to_string()).unwrap_or_default(),
            reversed: matches!(used, Some((PathKey::Inbound(_), _))),
            reason: self.reason(link.state, settings),
        }
    }

    fn reason(&self, state: LinkState, settings: &LinkSettings) -> String {
        if state == LinkState::Up {
            return String::new();
        }
        if !self.dialable && settings.outbound_only {
            return BOTH_DIAL_OUT.to_owned();
        }
        if self.paths.values().any(Path::is_damped) {
            return "answers, but was lost several times; it gets full traffic again once it is stable"
                .to_owned();
        }
        if state == LinkState::Suspect {
            return "answers are overdue".to_owned();
        }
        let best = self.paths.values().min_by_key(|path| rank(&path.link()));
        best.map_or_else(
            || "the cluster only dials out, and has not dialled yet".to_owned(),
            |path| path.reason().to_owned(),
        )
    }

    fn best(&self) -> Link {
        best_path(self.paths.values().map(Path::link))
    }

    /// Whether the peer has the lower id and its tunnel works: then ours is not needed.
    fn yields_to_inbound(&self, settings: &LinkSettings) -> bool {
        let inbound = |(key, path): (&PathKey, &Path)| matches!(key, PathKey::Inbound(_)) && path.is_live();
        self.id < settings.here && self.paths.iter().any(inbound)
    }

    fn due_dials(&mut self, settings: &LinkSettings, now: Instant) -> Vec<Action> {
        if now < self.deferred_until || self.yields_to_inbound(settings) {
            return Vec::new();
        }
        let mut actions = Vec::new();
        for (key, path) in &mut self.paths {
            if let PathKey::Dialled(address) = key
                && path.dial_due(now).is_some_and(|at| at <= now)
            {
                path.on_dial_begun();
                actions.push(Action::Dial {
                    cluster: self.id.clone(),
                    address: *address,
                });
            }
        }
        actions
    }

    /// Removes inbound paths without tunnels once their damping has ended. The peer comes back from another address.
    fn remove_old_inbound(&mut self, now: Instant) {
        self.paths.retain(|key, path| {
            let silent = now.saturating_duration_since(path.last_answer()) >= SUPPRESSED_MAX;
            matches!(key, PathKey::Dialled(_)) || path.has_tunnels() || !silent
        });
    }
}

/// The same order as in [`best_path`].
fn rank(link: &Link) -> (u8, bool, Option<Duration>) {
    let state = match link.state {
        LinkState::Up => 0,
        LinkState::Suspect => 1,
        LinkState::Unknown => 2,
        LinkState::Down => 3,
    };
    (state, link.rtt.is_none(), link.rtt)
}
