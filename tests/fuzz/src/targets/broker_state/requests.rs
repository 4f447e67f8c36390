//! Commands of clusters and operators, for a few clusters, services, tokens and keys.

use std::collections::BTreeSet;

use arbitrary::Arbitrary;
use bytes::Bytes;
use tombolo_broker::command::{Command, Issued, Join, RotationStep};
use tombolo_clusterset::{Drill, DrillId, Export};
use tombolo_trust::TokenId;

use super::Group;
use crate::world::{self, addresses, description, fingerprint, root};

#[derive(Debug, Arbitrary)]
pub(super) struct Step {
    /// Negative if the leader's clock is set back.
    pub(super) wait_ms: i32,
    pub(super) request: Request,
}

#[derive(Debug, Arbitrary)]
pub(super) enum Request {
    CreateToken {
        token: u8,
        cluster: u8,
        ttl_ms: u32,
    },
    RevokeToken {
        token: u8,
    },
    Join {
        token: u8,
        secret: u8,
        cluster: u8,
        key: u8,
        replace: bool,
        skew_ms: i32,
    },
    Renew {
        cluster: u8,
        key: u8,
    },
    Leave {
        cluster: u8,
    },
    Evict {
        cluster: u8,
    },
    OpenPublish {
        cluster: u8,
        held: u8,
    },
    Upsert {
        cluster: u8,
        service: u8,
        epoch: u8,
        variant: u8,
    },
    Delete {
        cluster: u8,
        service: u8,
        epoch: u8,
    },
    Retain {
        cluster: u8,
        epoch: u8,
        services: u8,
    },
    TrustAck {
        cluster: u8,
        epoch: u8,
        revision: u8,
        lagging: String,
    },
    Lease {
        cluster: u8,
        lost: bool,
    },
    SetGrant {
        cluster: u8,
        service: u8,
        importers: Option<u8>,
    },
    Reserve {
        service: u8,
        clusters: Option<u8>,
    },
    AddBroker {
        id: u8,
        address: u8,
    },
    RemoveBroker {
        id: u8,
    },
    Stage {
        root: u8,
        force: bool,
    },
    Switch {
        force: bool,
    },
    Drop {
        force: bool,
    },
    StartDrill {
        target: u8,
        from: u8,
        service: u8,
        force: bool,
    },
    StopDrill {
        back: u8,
    },
    ReportDrill {
        cluster: u8,
        back: u8,
    },
    Tick,
}

impl Group {
    /// Creates the command for this request.
    pub(super) fn command(&self, request: Request) -> Command {
        let index = self.state.applied;
        match request {
            Request::CreateToken {
                token,
                cluster,
                ttl_ms,
            } => Command::CreateToken {
                id: token_id(token),
                hash: hash(token),
                cluster: world::cluster(cluster),
                ttl_ms: ttl_ms.into(),
                creator: None,
            },
            Request::RevokeToken { token } => Command::RevokeToken { id: token_id(token) },
            Request::Join {
                token,
                secret,
                cluster,
                key,
                replace,
                skew_ms,
            } => Command::Join(Box::new(Join {
                token: token_id(token),
                // The correct hash in most cases.
                hash: hash(if secret < 0xf0 { token } else { secret }),
                cluster: world::cluster(cluster),
                description: description(self.now.saturating_add_signed(skew_ms.into())),
                replace,
                issued: self.issued(key),
                platform: None,
            })),
            Request::Renew { cluster, key } => Command::Renew {
                cluster: world::cluster(cluster),
                joined: 0,
                issued: self.issued(key),
            },
            Request::Leave { cluster } => Command::Leave {
                cluster: world::cluster(cluster),
            },
            Request::Evict { cluster } => Command::Evict {
                cluster: world::cluster(cluster),
            },
            Request::OpenPublish { cluster, held } => Command::OpenPublish {
                cluster: world::cluster(cluster),
                held: held.into(),
                description: description(self.now),
            },
            Request::Upsert {
                cluster,
                service,
                epoch,
                variant,
            } => Command::Upsert {
                epoch: epoch.into(),
                export: Box::new(
                    Export::try_from(&world::export(cluster, service, variant)).expect("an export"),
                ),
            },
            Request::Delete {
                cluster,
                service,
                epoch,
            } => Command::Delete {
                cluster: world::cluster(cluster),
                epoch: epoch.into(),
                key: world::service(service),
            },
            Request::Retain {
                cluster,
                epoch,
                services,
            } => Command::Retain {
                cluster: world::cluster(cluster),
                epoch: epoch.into(),
                keys: selected(services, world::service),
            },
            Request::TrustAck {
                cluster,
                epoch,
                revision,
                lagging,
            } => Command::TrustAck {
                cluster: world::cluster(cluster),
                epoch: epoch.into(),
                revision: index.saturating_sub(revision.into()),
                lagging,
            },
            Request::Lease { cluster, lost: true } => Command::LoseLease {
                cluster: world::cluster(cluster),
            },
            Request::Lease { cluster, lost: false } => Command::RegainLease {
                cluster: world::cluster(cluster),
            },
            Request::SetGrant {
                cluster,
                service,
                importers,
            } => Command::SetGrant {
                key: world::service(service),
                exporter: world::cluster(cluster),
                importers: importers.map(|bits| selected(bits, world::cluster)),
            },
            Request::Reserve { service, clusters } => Command::Reserve {
                namespace: world::service(service).namespace,
                clusters: clusters.map(|bits| selected(bits, world::cluster)),
            },
            Request::AddBroker { id, address } => Command::AddBroker {
                id: id.into(),
                addresses: addresses(address),
            },
            Request::RemoveBroker { id } => Command::RemoveBroker { id: id.into() },
            Request::Stage { root: key, force } => Command::Rotate {
                step: RotationStep::Stage(root(key)),
                force,
            },
            Request::Switch { force } => Command::Rotate {
                step: RotationStep::Switch,
                force,
            },
            Request::Drop { force } => Command::Rotate {
                step: RotationStep::Drop,
                force,
            },
            Request::StartDrill {
                target,
                from,
                service,
                force,
            } => Command::StartDrill {
                drill: Box::new(Drill::try_from(&world::drill(target, from, service)).expect("a drill")),
                force,
                starter: None,
            },
            Request::StopDrill { back } => Command::StopDrill {
                id: DrillId(index.saturating_sub(back.into())),
            },
            Request::ReportDrill { cluster, back } => Command::ReportDrill {
                cluster: world::cluster(cluster),
                drill: DrillId(index.saturating_sub(back.into())),
                report: Bytes::from_static(b"report"),
            },
            Request::Tick => Command::Tick,
        }
    }

    fn issued(&self, key: u8) -> Issued {
        let signing = self.state.trust.as_ref().map(|trust| trust.signing.key);
        Issued {
            certificate: Bytes::from(vec![key; 3]),
            key: fingerprint(key),
            root: signing.unwrap_or(fingerprint(0)),
            not_after_ms: self.now + 3_600_000,
        }
    }
}

/// The values that are selected by the lowest four bits of `bits`.
fn selected<T: Ord>(bits: u8, of: impl Fn(u8) -> T) -> BTreeSet<T> {
    (0..4).filter(|at| bits & (1 << at) != 0).map(of).collect()
}

fn token_id(token: u8) -> TokenId {
    TokenId::from_bytes([token % 8; 8])
}

fn hash(token: u8) -> [u8; 32] {
    [token % 8; 32]
}
