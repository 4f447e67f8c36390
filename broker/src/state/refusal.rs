//! Why a command is refused. Each message says what is wrong, where, and what to do.

use tombolo_clusterset::{ClusterId, DrillId, Namespace, ServiceKey, shortened_list};
use tombolo_trust::{CLOCK_SKEW_MAX, OperatorName};

use crate::limits;

/// Number of services that a message lists by name; the rest are only counted.
const SERVICES_NAMED: usize = 5;

/// The kind of a refusal, which decides the gRPC status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// The request is invalid.
    Invalid,
    /// The caller did not prove its identity.
    Unauthenticated,
    /// The caller has no permission.
    Denied,
    /// The requested object does not exist.
    NotFound,
    /// The object to create exists already.
    Exists,
    /// The current state of the clusterset does not allow it.
    Precondition,
    /// A limit is reached.
    Exhausted,
}

/// Why a command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum Refusal {
    // Creation of the clusterset.
    #[error("the clusterset exists already; this broker must join it: tombolo broker add")]
    ClustersetExists,
    #[error("the clusterset does not exist yet; wait until the broker with bootstrap = true is ready")]
    ClustersetMissing,

    // Tokens and joining.
    #[error(
        "join token {0} is unknown to this clusterset, or was revoked; create one with `tombolo token create`"
    )]
    TokenUnknown(String),
    #[error("join token {0} has been used; a token joins once: create another with `tombolo token create`")]
    TokenUsed(String),
    #[error("join token {0} expired {1} s ago; create another with `tombolo token create`")]
    TokenExpired(String, u64),
    #[error(
        "join token {token} was made for cluster {made_for}, not for {asked}; create one with `tombolo token create --cluster {asked}`"
    )]
    TokenWrongCluster {
        token: String,
        made_for: ClusterId,
        asked: ClusterId,
    },
    #[error("join token {0} does not match: its secret is wrong; copy the whole token again")]
    TokenWrongSecret(String),
    #[error("a join token lives 1 s to {most} s, not {0} ms; choose a --ttl in between", most = limits::TOKEN_TTL_MAX.as_secs())]
    TokenTtl(u64),
    #[error("join token {0} exists already with another secret; create another")]
    TokenExists(String),
    #[error("{most} join tokens are outstanding; revoke some with `tombolo token revoke`", most = limits::TOKENS_MAX)]
    TooManyTokens,
    #[error(
        "cluster {0} is a member already; give this cluster another id, or take its place with `tombolo join --replace`"
    )]
    DuplicateCluster(ClusterId),
    #[error(
        "the brokers do not have this joinHash of cluster {0} yet; add it to the settings, and run `tombolo apply`"
    )]
    JoinHashUnknown(ClusterId),
    #[error(
        "this joinHash is used up, expired, revoked, or was not for cluster {0}; give the cluster a new secret, and apply its hash"
    )]
    JoinHashSpent(ClusterId),
    #[error(
        "cluster {0} is a member already; if this cluster replaces it, set `join.replace` to true in its values"
    )]
    JoinHashOfMember(ClusterId),
    #[error("the clusterset has had {most} join hashes, its maximum; join further clusters with tokens", most = limits::JOIN_HASHES_MAX)]
    TooManyJoinHashes,
    #[error("the settings would name more than {most} clusters; remove those that are gone with `tombolo evict`", most = limits::DECLARED_CLUSTERS_MAX)]
    TooManyDeclaredClusters,
    #[error("the clusterset has {most} clusters, its maximum; remove an unused one with `tombolo evict`", most = limits::CLUSTERS_MAX)]
    TooManyClusters,
    #[error("the clock of cluster {cluster} is {seconds} s {direction} the broker's; set it by NTP to within {most} s and try again", most = CLOCK_SKEW_MAX.as_secs())]
    ClockSkew {
        cluster: ClusterId,
        seconds: u64,
        direction: &'static str,
    },
    #[error("cluster {0} advertises {1} gateways; at most {most} are allowed", most = limits::GATEWAYS_MAX)]
    TooManyGateways(ClusterId, usize),
    #[error(
        "the key of this request was denied when its cluster was evicted or replaced; make a new key (remove the data_dir's identity/) and join again"
    )]
    KeyDenied,
    #[error("cluster {0} has renewed {most} times within the life of one certificate; find out which process keeps renewing", most = limits::KEYS_MAX)]
    TooManyKeys(ClusterId),
    #[error(
        "cluster {0} is not a member of this clusterset; it may have left or been evicted: join with a new token"
    )]
    NotAMember(ClusterId),

    // Publishing.
    #[error(
        "publish epoch {held} of cluster {cluster} was superseded by {current}: another agent publishes for this cluster; stop one of them"
    )]
    Superseded {
        cluster: ClusterId,
        held: u64,
        current: u64,
    },
    #[error(
        "a newer write of cluster {0} was applied before this one; publish on the cluster's newest stream"
    )]
    StaleWrite(ClusterId),
    #[error(
        "service {key} is in namespace {namespace}, which is reserved for {reserved_for}; export it from another namespace, or ask for the reservation"
    )]
    Reserved {
        key: ServiceKey,
        namespace: Namespace,
        reserved_for: String,
    },
    #[error(
        "service {key} names cluster {found}, but {publisher} publishes it; a cluster exports only its own services"
    )]
    ForeignExport {
        key: ServiceKey,
        found: ClusterId,
        publisher: ClusterId,
    },
    #[error("service {0}: the clusterset has {most} exported services, its maximum; remove some exports", most = limits::SERVICES_MAX)]
    TooManyServices(ServiceKey),
    #[error("service {key} would bring the clusterset to {endpoints} endpoints, over its maximum of {most}; remove some exports", most = limits::ENDPOINTS_MAX)]
    TooManyEndpoints { key: ServiceKey, endpoints: usize },
    #[error("service {key} would bring all exports to {bytes} bytes, over their maximum of {most}; remove some, or their labels and annotations", most = limits::EXPORTS_MAX_BYTES)]
    TooManyBytes { key: ServiceKey, bytes: usize },
    #[error("service {key} is {bytes} bytes long; at most {most} are allowed: it has too many endpoints, labels or annotations", most = limits::EXPORT_MAX_BYTES)]
    ExportTooLarge { key: ServiceKey, bytes: usize },

    // Grants and reservations.
    #[error("there are {most} grants, the maximum; clear some with `tombolo grant clear`", most = limits::GRANTS_MAX)]
    TooManyGrants,
    #[error("more than {most} services would have a grant for all exporters; lift some with `importers: all`", most = limits::SERVICE_GRANTS_MAX)]
    TooManyServiceGrants,
    #[error(
        "all settings together would take {bytes} bytes, and at most {most} are allowed; replace long lists of importers by `confineBy`, or lift some with `importers: all`",
        most = limits::SETTINGS_MAX_BYTES
    )]
    SettingsTooLarge { bytes: usize },
    #[error("{most} namespaces are reserved, the maximum; clear some", most = limits::RESERVATIONS_MAX)]
    TooManyReservations,
    #[error("the reservation of namespace {0} names no cluster; name one, or clear it")]
    EmptyReservation(Namespace),

    // Trust.
    #[error(transparent)]
    External(#[from] super::ExternalRefusal),
    #[error("the root cannot be {asked}: the rotation is {stage}; {next}")]
    RotationStep {
        asked: &'static str,
        stage: &'static str,
        next: &'static str,
    },
    #[error("the root cannot be {asked} yet: {lagging}; wait, or force it")]
    RotationLags { asked: &'static str, lagging: String },
    #[error(
        "cluster {cluster} acknowledges trust revision {acked}, but the newest is {newest}; its agent is connected to another clusterset"
    )]
    UnknownTrustRevision {
        cluster: ClusterId,
        acked: u64,
        newest: u64,
    },

    // Brokers.
    #[error("broker id {0} was used before and removed; ids are never used again: choose another")]
    BrokerRetired(u64),
    #[error("broker id 0 means no broker; choose another")]
    BrokerIdZero,
    #[error("broker {0} exists already with other addresses; remove it first, and add it under a new id")]
    BrokerExists(u64),
    #[error("address {address} belongs to broker {owner}; give each broker its own")]
    BrokerAddressTaken { address: String, owner: u64 },
    #[error("the group has {most} brokers, its maximum; remove one first", most = limits::BROKERS_MAX)]
    TooManyBrokers,
    #[error("there is no broker {0}; see `tombolo status`")]
    BrokerUnknown(u64),
    #[error("broker {0} is the last one; removing it would destroy the clusterset")]
    LastBroker(u64),
    #[error("broker {0} runs an older release, and cannot read this change; upgrade it first")]
    BrokerOutdated(u64),

    // Operators.
    #[error("the operator {0} exists or was revoked; names are never used again: choose another")]
    OperatorExists(OperatorName),
    #[error("the operator {0} was revoked; use the identity of another one")]
    OperatorRevoked(OperatorName),
    #[error("an operator cannot revoke itself; create another one, and use its identity")]
    OperatorRevokesItself,
    #[error("the clusterset has had {most} operators, its maximum", most = limits::OPERATORS_MAX)]
    TooManyOperators,

    // Drains and the settings of clusters.
    #[error(
        "a drain of {0} is running; one drain or drill at a time: wait, or end it with `tombolo undrain {0} --now`"
    )]
    DrainRunning(ClusterId),
    #[error("{0}")]
    DrainSchedule(String),
    #[error("{0} is not drained, so its connections stay; run `tombolo drain {0}`")]
    NotDrained(ClusterId),
    #[error(
        "calls to {} cannot leave {cluster}; `tombolo drain {cluster} --dry-run` says why, and --force drains the other services",
        shortened_list(.services, SERVICES_NAMED)
    )]
    DrainLeavesCalls {
        cluster: ClusterId,
        services: Vec<ServiceKey>,
    },
    #[error("cluster {0} would have more than {most} labels; remove some with --remove-label", most = tombolo_clusterset::model::steering::LABELS_MAX)]
    TooManyLabels(ClusterId),
    #[error(
        "no cluster has the label {0}, so no call could cross clusters; first run `tombolo cluster set CLUSTER --label {0}=VALUE`"
    )]
    LabelUnused(String),
    #[error("{most} namespaces are confined, the maximum; free some with `tombolo grant unconfine`", most = limits::CONFINEMENTS_MAX)]
    TooManyConfinements,

    // Drills.
    #[error("drill {id} is running; one at a time: wait, or stop it with `tombolo drill stop`", id = running.0)]
    DrillRunning { running: DrillId },
    #[error("a drill lasts at most {most} s in all, this one {0} s; shorten its baseline, duration or recovery", most = tombolo_clusterset::operations::drill::DRILL_MAX.as_secs())]
    DrillTooLong(u64),
    #[error("a drill needs a baseline and a duration of at least one second each")]
    DrillTooShort,
    #[error("a drill sends 1 to {most} requests per second, not {0}", most = limits::DRILL_RATE_MAX)]
    DrillRate(u32),
    #[error(
        "a drill of kind {0} kills a process; only the one machine of `tombolo up` can do it: add --real"
    )]
    DrillNeedsReal(&'static str),
    #[error("no cluster exports {0}, so a drill has nothing to call; see `tombolo get exports`")]
    DrillWithoutExport(ServiceKey),
    #[error("cluster {0} cannot fail and send the drill's traffic at once; choose another --from")]
    DrillFromTarget(ClusterId),
    #[error(
        "cluster {target} does not export {service}: a drill against it would prove nothing; choose a service it serves"
    )]
    DrillNotExported { target: ClusterId, service: ServiceKey },
    #[error(
        "without cluster {target} there is no healthy endpoint of {}; the drill sends its requests from {from} and does not count the endpoints there; export from a third cluster, or force the drill",
        shortened_list(.services, SERVICES_NAMED)
    )]
    DrillLeavesNoEndpoint {
        target: ClusterId,
        from: ClusterId,
        services: Vec<ServiceKey>,
    },
    #[error(
        "without cluster {target}, some callers have no healthy endpoint of {}; for the first one: {obstacle}; --force runs the drill anyway",
        shortened_list(.services, SERVICES_NAMED)
    )]
    DrillStrandsCallers {
        target: ClusterId,
        services: Vec<ServiceKey>,
        obstacle: String,
    },
    #[error("{0} is headless, so its clients choose their pods; rehearse its loss with --kind cluster-down")]
    DrillOfHeadless(ServiceKey),
    #[error("a drill of kind {0} does not kill a process; run it without --real")]
    DrillKillsNothing(&'static str),
    #[error("there is no drill {0}; the last {most} are remembered", most = limits::DRILLS_KEPT)]
    DrillUnknown(u64),
    #[error("drill {0} has no record; the brokers may have been restored from a backup")]
    DrillUnrecorded(u64),
    #[error("drill {0} has another verdict already")]
    DrillJudged(u64),
    #[error("drill {drill} is reported by cluster {from}, not by {asked}")]
    DrillForeignReport {
        drill: u64,
        from: ClusterId,
        asked: ClusterId,
    },
    #[error("the report of drill {drill} is {bytes} bytes long; at most {most} are kept: lower the rate or the duration", most = limits::DRILL_REPORT_MAX_BYTES)]
    DrillReportTooLarge { drill: u64, bytes: usize },
}

impl Refusal {
    /// What the caller can do about it.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::External(refusal) => refusal.class(),
            Self::TokenUnknown(_)
            | Self::TokenUsed(_)
            | Self::TokenExpired(..)
            | Self::TokenWrongCluster { .. }
            | Self::JoinHashSpent(_)
            | Self::TokenWrongSecret(_) => Class::Unauthenticated,
            Self::TokenTtl(_)
            | Self::TooManyGateways(..)
            | Self::ForeignExport { .. }
            | Self::ExportTooLarge { .. }
            | Self::EmptyReservation(_)
            | Self::UnknownTrustRevision { .. }
            | Self::BrokerIdZero
            | Self::OperatorRevokesItself
            | Self::DrainSchedule(_)
            | Self::DrillTooLong(_)
            | Self::DrillTooShort
            | Self::DrillRate(_)
            | Self::DrillNeedsReal(_)
            | Self::DrillKillsNothing(_)
            | Self::DrillOfHeadless(_)
            | Self::DrillFromTarget(_)
            | Self::DrillReportTooLarge { .. } => Class::Invalid,
            Self::Reserved { .. }
            | Self::KeyDenied
            | Self::OperatorRevoked(_)
            | Self::NotAMember(_)
            | Self::DrillForeignReport { .. } => Class::Denied,
            Self::BrokerUnknown(_)
            | Self::DrillUnknown(_)
            | Self::DrillUnrecorded(_)
            | Self::JoinHashUnknown(_) => Class::NotFound,
            Self::ClustersetExists
            | Self::TokenExists(_)
            | Self::DuplicateCluster(_)
            | Self::JoinHashOfMember(_)
            | Self::BrokerExists(_)
            | Self::OperatorExists(_)
            | Self::BrokerAddressTaken { .. } => Class::Exists,
            Self::ClustersetMissing
            | Self::ClockSkew { .. }
            | Self::StaleWrite(_)
            | Self::Superseded { .. }
            | Self::RotationStep { .. }
            | Self::RotationLags { .. }
            | Self::BrokerRetired(_)
            | Self::LastBroker(_)
            | Self::BrokerOutdated(_)
            | Self::DrainRunning(_)
            | Self::DrainLeavesCalls { .. }
            | Self::LabelUnused(_)
            | Self::DrillRunning { .. }
            | Self::DrillNotExported { .. }
            | Self::DrillJudged(_)
            | Self::DrillWithoutExport(_)
            | Self::DrillStrandsCallers { .. }
            | Self::NotDrained(_)
            | Self::DrillLeavesNoEndpoint { .. } => Class::Precondition,
            Self::TooManyTokens
            | Self::TooManyClusters
            | Self::TooManyKeys(_)
            | Self::TooManyServices(_)
            | Self::TooManyEndpoints { .. }
            | Self::TooManyBytes { .. }
            | Self::TooManyGrants
            | Self::TooManyServiceGrants
            | Self::SettingsTooLarge { .. }
            | Self::TooManyJoinHashes
            | Self::TooManyDeclaredClusters
            | Self::TooManyLabels(_)
            | Self::TooManyConfinements
            | Self::TooManyOperators
            | Self::TooManyReservations
            | Self::TooManyBrokers => Class::Exhausted,
        }
    }
}

#[cfg(test)]
mod tests {
    use tombolo_wire::refusal::{CLOCK, SUPERSEDED};

    use super::*;

    #[test]
    fn messages_contain_the_words_that_agents_match() {
        let cluster = ClusterId::parse("west").expect("an id");
        let superseded = Refusal::Superseded {
            cluster: cluster.clone(),
            held: 1,
            current: 2,
        };
        let skewed = Refusal::ClockSkew {
            cluster,
            seconds: 3_600,
            direction: "behind",
        };
        for (refusal, word) in [(superseded, SUPERSEDED), (skewed, CLOCK)] {
            assert_eq!(refusal.class(), Class::Precondition);
            assert!(refusal.to_string().contains(word), "{refusal}");
        }
    }
}
