//! The contents of the Raft log: batches of commands with the leader's wall clock.

mod external;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::model::settings::Settings;
use tombolo_clusterset::model::steering::{ClusterLabels, Cost};
use tombolo_clusterset::operations::drain::Schedule;
use tombolo_clusterset::operations::drill::history::{DrillRecord, RecordedResult, Starter};
use tombolo_clusterset::operations::evidence::StepTally;
use tombolo_clusterset::{ClusterId, Drill, DrillId, Export, Label, Locality, Namespace, ServiceKey};
use tombolo_daemon::address::DnsName;
use tombolo_trust::{Fingerprint, OperatorName, TokenId, TrustDomain};

pub use external::{BundleEndpoint, ExternalChange};

/// The commands of one log entry, applied in order.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    /// Wall clock of the leader when it proposed the batch, milliseconds since the Unix epoch. The replicated clock
    /// is the maximum of these values.
    pub unix_ms: u64,
    /// The commands.
    pub commands: Vec<Command>,
}

/// An intermediate certificate signed by a broker, with the data that the state machine needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// DER.
    pub certificate: Bytes,
    /// Fingerprint of the subject's public key.
    pub key: Fingerprint,
    /// Fingerprint of the signing root's public key.
    pub root: Fingerprint,
    /// When it expires, milliseconds since the Unix epoch.
    pub not_after_ms: u64,
}

/// A member's description of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// Region and zone.
    pub locality: Locality,
    /// Name of its network. Clusters in the same network reach each other's endpoints directly.
    pub network: Label,
    /// Tunnel addresses; empty if it only dials out.
    pub gateways: Vec<SocketAddr>,
    /// Tunnel addresses for clusters in the same network.
    pub network_gateways: Vec<SocketAddr>,
    /// Its running ingress gateways that have a health path.
    pub ingresses: Vec<ServiceKey>,
    /// The member's own clock, milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// A root certificate and its encrypted private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootRecord {
    /// DER.
    pub certificate: Bytes,
    /// Fingerprint of its public key.
    pub key: Fingerprint,
    /// The private key, encrypted with the key-encryption key that every broker reads from a file.
    pub wrapped: Bytes,
}

/// A broker's addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BrokerAddresses {
    /// API address for agents and operators.
    pub api: SocketAddr,
    /// Address for the other brokers.
    pub peer: SocketAddr,
}

/// A step of the root rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RotationStep {
    /// Trust a new root in addition to the old one.
    Stage(RootRecord),
    /// Sign with the new root.
    Switch,
    /// Stop trusting the old root.
    Drop,
}

/// A cluster's request to become a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Join {
    /// The token it presents.
    pub token: TokenId,
    /// Hash of the secret that the cluster presents.
    pub hash: [u8; 32],
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's description.
    pub description: Description,
    /// What the cluster runs on, if it has stated that.
    pub platform: Option<Platform>,
    /// Replace an existing member with the same id.
    pub replace: bool,
    /// The certificate that the cluster gets.
    pub issued: Issued,
}

/// An operator's change to the settings of a cluster. None leaves a value as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterChange {
    /// The new weight.
    pub weight: Option<u16>,
    /// The new cost, or none.
    pub cost: Option<Option<Cost>>,
    /// New and changed labels.
    pub labels: ClusterLabels,
    /// Names of labels to remove.
    pub removed_labels: BTreeSet<String>,
}

/// Position of a write among all writes that a cluster publishes. Later writes have greater positions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamPosition {
    /// Log index at which the publish stream was opened. It is 0 for writes of brokers that do not record streams.
    pub stream: u64,
    /// Number of the write in the stream, from 1 on. Commands that are proposed together are one write.
    pub write: u64,
}

/// A command for the state machine. Its result depends only on the command and the state.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the field names use the terms of ARCHITECTURE.md")]
pub enum Command {
    /// Creates the clusterset: the first entry of every log.
    CreateClusterset {
        clusterset: Label,
        trust_domain: TrustDomain,
        root: RootRecord,
        broker: u64,
        addresses: BrokerAddresses,
    },
    CreateToken {
        id: TokenId,
        hash: [u8; 32],
        cluster: ClusterId,
        ttl_ms: u64,
        /// None: a revocation of its creator leaves the token valid.
        creator: Option<OperatorName>,
    },
    RevokeToken {
        id: TokenId,
    },
    Join(Box<Join>),
    Renew {
        cluster: ClusterId,
        /// Log index of the join that the caller's certificate belongs to; 0 if the proposing broker does not send it.
        joined: u64,
        issued: Issued,
    },
    /// Records what the membership that began at log index `joined` runs on.
    SetPlatform {
        cluster: ClusterId,
        joined: u64,
        platform: Platform,
    },
    Leave {
        cluster: ClusterId,
    },
    Evict {
        cluster: ClusterId,
    },
    /// Applies a write of a publish stream, unless the cluster has already made a later write. An abandoned or
    /// repeated write may be committed late, and must not undo later ones.
    InStream {
        cluster: ClusterId,
        position: StreamPosition,
        command: Box<Command>,
    },
    /// Opens a publish stream, like [`Command::OpenPublish`], but is refused if the cluster has opened another stream
    /// since.
    OpenStream {
        cluster: ClusterId,
        held: u64,
        /// The cluster's publish epoch when the agent sent the request. An agent that holds no epoch can only
        /// supersede this one.
        known: u64,
        description: Description,
    },
    /// Grants a publish epoch, or confirms the held one.
    OpenPublish {
        cluster: ClusterId,
        held: u64,
        description: Description,
    },
    Upsert {
        epoch: u64,
        export: Box<Export>,
    },
    Delete {
        cluster: ClusterId,
        epoch: u64,
        key: ServiceKey,
    },
    /// Ends a full state: exports that are not in `keys` are removed.
    Retain {
        cluster: ClusterId,
        epoch: u64,
        keys: BTreeSet<ServiceKey>,
    },
    TrustAck {
        cluster: ClusterId,
        epoch: u64,
        revision: u64,
        lagging: String,
    },
    /// A lease expired on the leader's clock.
    LoseLease {
        cluster: ClusterId,
    },
    /// A member with a lost lease sent a message.
    RegainLease {
        cluster: ClusterId,
    },
    /// None for `importers` clears the grant.
    SetGrant {
        key: ServiceKey,
        exporter: ClusterId,
        importers: Option<BTreeSet<ClusterId>>,
    },
    /// None for `clusters` clears the reservation.
    Reserve {
        namespace: Namespace,
        clusters: Option<BTreeSet<ClusterId>>,
    },
    AddBroker {
        id: u64,
        addresses: BrokerAddresses,
    },
    /// Changes where agents and operators reach a broker.
    SetBrokerAddress {
        id: u64,
        api: SocketAddr,
        name: Option<DnsName>,
    },
    RemoveBroker {
        id: u64,
    },
    AddOperator {
        name: OperatorName,
    },
    RevokeOperator {
        name: OperatorName,
        by: OperatorName,
    },
    External(ExternalChange),
    Rotate {
        step: RotationStep,
        force: bool,
    },
    /// `drill.id` is ignored; the log index becomes the id.
    StartDrill {
        drill: Box<Drill>,
        force: bool,
        /// None: the drill gets no record.
        starter: Option<Starter>,
    },
    /// Adds the result to the record of a drill.
    JudgeDrill {
        id: DrillId,
        result: RecordedResult,
    },
    /// Records a scheduled drill that did not begin. The replicated clock replaces its time.
    SkipDrill(Box<DrillRecord>),
    StopDrill {
        id: DrillId,
    },
    /// The report as `v1::DrillReport`, encoded.
    ReportDrill {
        cluster: ClusterId,
        drill: DrillId,
        report: Bytes,
    },
    /// Changes the accepted share of a cluster step by step, down or up.
    StartDrain {
        cluster: ClusterId,
        schedule: Schedule,
        force: bool,
    },
    /// The cluster accepts all calls at once.
    CancelDrain {
        cluster: ClusterId,
    },
    /// Callers end their connections to the drained cluster after this time.
    CloseConnections {
        cluster: ClusterId,
        after: Duration,
    },
    /// `cluster` has counted these calls. A repeated report counts twice, which hardly changes a ratio.
    ReportDrain {
        cluster: ClusterId,
        report: Box<StepTally>,
    },
    SetCluster {
        cluster: ClusterId,
        change: ClusterChange,
    },
    /// None for `label` ends the confinement.
    Confine {
        namespace: Namespace,
        label: Option<String>,
    },
    /// Changes all of these settings, or none.
    Apply(Settings),
    /// An operator has set or cleared these restrictions. Members stop keeping those that they had before the last restore.
    Settle(BTreeSet<Restriction>),
    /// Advances the replicated clock and removes expired items.
    Tick,
    /// Sets the replicated clock to the leader's wall clock, and moves all deadlines with it.
    CorrectClock {
        /// The wall time, milliseconds since the Unix epoch.
        to_ms: u64,
    },
}

impl Command {
    /// Whether the command can be proposed again after its answer got lost: the state stays the same, and the second
    /// answer is as good as the first.
    #[must_use]
    pub fn may_be_repeated(&self) -> bool {
        !matches!(
            self,
            Self::CreateClusterset { .. }
                | Self::AddOperator { .. }
                | Self::Evict { .. }
                | Self::External(_)
                | Self::Leave { .. }
                | Self::Rotate { .. }
                | Self::RevokeToken { .. }
                | Self::SkipDrill(_)
                | Self::StartDrain { .. }
                | Self::StartDrill { .. }
        )
    }
}

/// Result of a command that was not refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The command was applied.
    Done,
    /// The current publish epoch.
    Granted {
        /// The epoch.
        epoch: u64,
    },
    /// The intermediate certificate.
    Issued {
        /// DER.
        certificate: Bytes,
    },
    /// The member was removed.
    Removed {
        /// Number of its exports that were removed.
        exports: u32,
    },
    /// The drill was started.
    DrillStarted {
        /// Its id.
        id: DrillId,
    },
}
