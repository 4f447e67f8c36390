//! The operator. It creates the clusterset, adds and evicts clusters, and changes grants, reservations, labels, drains and drills. A call
//! without an answer is repeated at another broker.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tombolo_broker::command::{
    Batch, BrokerAddresses, ClusterChange, Command, Description, Issued, Join, Reply, RootRecord,
};
use tombolo_broker::stored::{CommandResult, encode_batch};
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drain::{Rules, Schedule};
use tombolo_clusterset::{ClusterId, Drill, DrillId, DrillKind, Label, ServiceKey};
use tombolo_trust::{Fingerprint, TokenId, TrustDomain};

use crate::environment::Environment;
use crate::net::{Message, Node};

/// A call without an answer is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Call {
    commands: Vec<Command>,
    retry_at: Duration,
    joins: Option<usize>,
}

/// The operator.
#[derive(Debug)]
pub struct Operator {
    brokers: u64,
    counter: u64,
    calls: BTreeMap<u64, Call>,
    /// Clusters that have joined since the last tick.
    pub joined: Vec<usize>,
}

impl Operator {
    /// Creates the operator of a group of `brokers`.
    #[must_use]
    pub fn new(brokers: u64) -> Self {
        Self {
            brokers,
            counter: 0,
            calls: BTreeMap::new(),
            joined: Vec::new(),
        }
    }

    /// Whether all calls are answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// Creates the clusterset.
    pub fn create_clusterset(&mut self, env: &Environment) {
        let key = Fingerprint::from_bytes([1; 32]);
        let Ok(trust_domain) = TrustDomain::derive("sim", &key) else {
            return;
        };
        let Ok(clusterset) = Label::parse("sim") else {
            return;
        };
        let root = RootRecord {
            certificate: Bytes::from_static(b"root"),
            key,
            wrapped: Bytes::new(),
        };
        let address = SocketAddr::from(([10, 255, 0, 1], 7400));
        let addresses = BrokerAddresses {
            api: address,
            peer: SocketAddr::from(([10, 255, 0, 1], 7401)),
        };
        self.call(
            vec![Command::CreateClusterset {
                clusterset,
                trust_domain,
                root,
                broker: 1,
                addresses,
            }],
            None,
            env,
        );
    }

    /// Adds cluster `number` with a new key.
    pub fn join(
        &mut self,
        number: usize,
        cluster: ClusterId,
        description: Description,
        replace: bool,
        env: &Environment,
    ) {
        let life = u8::try_from(self.counter % 250).unwrap_or_default() + 2;
        let Some(token) = TokenId::parse(&format!("{:016x}", self.counter + 1)) else {
            return;
        };
        let hash = [life; 32];
        let issued = Issued {
            certificate: Bytes::from_static(b"intermediate"),
            key: Fingerprint::from_bytes([life; 32]),
            root: Fingerprint::from_bytes([1; 32]),
            not_after_ms: env.wall_ms(0) + 30 * 24 * 3_600_000,
        };
        let create = Command::CreateToken {
            id: token,
            hash,
            cluster: cluster.clone(),
            ttl_ms: 3_600_000,
            creator: None,
        };
        let join = Command::Join(Box::new(Join {
            token,
            hash,
            cluster,
            description,
            replace,
            issued,
            platform: None,
        }));
        self.call(vec![create, join], Some(number), env);
    }

    /// Changes a random grant or reservation, or starts a drill. Brokers refuse some of these changes.
    pub fn change_policy(&mut self, clusters: &[ClusterId], keys: &[ServiceKey], env: &mut Environment) {
        let pick = |env: &mut Environment| clusters[env.rng.random_range(0..clusters.len())].clone();
        let some = |env: &mut Environment| {
            clusters
                .iter()
                .filter(|_| env.rng.random_bool(0.5))
                .cloned()
                .collect()
        };
        let key = keys[env.rng.random_range(0..keys.len())].clone();
        let command = match env.rng.random_range(0..10) {
            0..=3 => Command::SetGrant {
                key,
                exporter: pick(env),
                importers: Some(some(env)),
            },
            4..=5 => Command::SetGrant {
                key,
                exporter: pick(env),
                importers: None,
            },
            6 => Command::Reserve {
                namespace: key.namespace,
                clusters: Some(some(env)),
            },
            7 => Command::Reserve {
                namespace: key.namespace,
                clusters: None,
            },
            _ => {
                let target = pick(env);
                let others: Vec<&ClusterId> = clusters.iter().filter(|other| **other != target).collect();
                let from = others[env.rng.random_range(0..others.len())].clone();
                Command::StartDrill {
                    drill: Box::new(drill(key, target, from, env)),
                    force: true,
                    starter: None,
                }
            }
        };
        env.note(format_args!("operator: {command:?}"));
        self.call(vec![command], None, env);
    }

    /// Drains or undrains a random cluster, changes its settings, or confines a namespace. Brokers refuse some of these changes.
    pub fn steer(&mut self, clusters: &[ClusterId], key: &ServiceKey, env: &mut Environment) {
        let cluster = clusters[env.rng.random_range(0..clusters.len())].clone();
        let namespace = key.namespace.clone();
        let zone = "zone".to_owned();
        let Some(error_budget) = Share::of_steps(100) else {
            return;
        };
        let command = match env.rng.random_range(0..12) {
            choice @ 0..5 => Command::StartDrain {
                cluster,
                schedule: Schedule {
                    latency_budget: None,
                    rules: Rules::LostPublicCalls,
                    steps: [&[50, 0][..], &[0], &[0], &[10], &[50, 100]][choice].to_vec(),
                    step_duration: Duration::from_secs(1),
                    error_budget,
                },
                force: true,
            },
            5 => Command::CancelDrain { cluster },
            choice @ 6..10 => Command::SetCluster {
                cluster,
                change: ClusterChange {
                    weight: Some(env.rng.random_range(1..300)),
                    labels: [(zone, ["eu", "us"][usize::from(choice == 9)].to_owned())].into(),
                    ..ClusterChange::default()
                },
            },
            _ => Command::Confine {
                namespace,
                label: env.rng.random_bool(0.8).then_some(zone),
            },
        };
        env.note(format_args!("operator: {command:?}"));
        self.call(vec![command], None, env);
    }

    /// Evicts a cluster.
    pub fn evict(&mut self, cluster: ClusterId, env: &mut Environment) {
        env.note(format_args!("operator evicts {cluster}"));
        self.call(vec![Command::Evict { cluster }], None, env);
    }

    /// Lets all clusters accept all calls.
    pub fn undrain(&mut self, clusters: Vec<ClusterId>, env: &Environment) {
        for cluster in clusters {
            self.call(vec![Command::CancelDrain { cluster }], None, env);
        }
    }

    /// Removes all grants, reservations and confinements, so that every cluster can import every service.
    pub fn remove_policies(&mut self, clusters: &[ClusterId], keys: &[ServiceKey], env: &Environment) {
        for key in keys {
            self.call(
                vec![
                    Command::Reserve {
                        namespace: key.namespace.clone(),
                        clusters: None,
                    },
                    Command::Confine {
                        namespace: key.namespace.clone(),
                        label: None,
                    },
                ],
                None,
                env,
            );
            for exporter in clusters {
                let key = key.clone();
                let exporter = exporter.clone();
                self.call(
                    vec![Command::SetGrant {
                        key,
                        exporter,
                        importers: None,
                    }],
                    None,
                    env,
                );
            }
        }
    }

    fn call(&mut self, commands: Vec<Command>, joins: Option<usize>, env: &Environment) {
        self.counter += 1;
        self.calls.insert(
            self.counter,
            Call {
                commands,
                retry_at: env.now,
                joins,
            },
        );
    }

    /// Sends the calls that are due.
    pub fn poll(&mut self, env: &mut Environment) {
        for (id, call) in self.calls.iter_mut().filter(|(_, call)| call.retry_at <= env.now) {
            call.retry_at = env.now + RETRY_AFTER;
            let broker = Node::Broker(env.rng.random_range(1..=self.brokers));
            let batch = Batch {
                unix_ms: 0,
                commands: call.commands.clone(),
            };
            let message = Message::Call {
                call: *id,
                commands: encode_batch(&batch),
            };
            env.net.send(env.now, Node::Operator, broker, message);
        }
    }

    /// Handles the answer to a call.
    pub fn receive(&mut self, call: u64, outcomes: Bytes) {
        let Some(done) = self.calls.remove(&call) else {
            return;
        };
        let outcomes = CommandResult::decode_all(outcomes).unwrap_or_default();
        if matches!(outcomes.last(), Some(CommandResult::Done(Reply::Issued { .. }))) {
            self.joined.extend(done.joins);
        }
    }
}

fn drill(service: ServiceKey, target: ClusterId, from: ClusterId, env: &mut Environment) -> Drill {
    let kinds = [DrillKind::ClusterDown, DrillKind::GatewayKill, DrillKind::LinkCut];
    Drill {
        id: DrillId(0),
        kind: kinds[env.rng.random_range(0..kinds.len())],
        target,
        from,
        service,
        port: None,
        http_get: None,
        rate_per_second: 10,
        baseline: Duration::from_secs(1),
        duration: Duration::from_secs(env.rng.random_range(1..5)),
        recovery: Duration::from_secs(1),
        real: false,
    }
}
