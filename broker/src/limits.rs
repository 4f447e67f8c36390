//! All limits of the broker, each with its reason.

use std::time::Duration;

use tombolo_wire::listen::Limits;

/// Members of one clusterset: the number of clusters that Tombolo is designed for.
pub const CLUSTERS_MAX: usize = 250;
/// Distinct exported services: the number that Tombolo is designed for.
pub const SERVICES_MAX: usize = 10_000;
/// Endpoints of all exports together: the number that Tombolo is designed for.
pub const ENDPOINTS_MAX: usize = 250_000;
/// Largest encoded export, bytes. 10,000 endpoints of about 60 bytes each fit with room to spare, and one export never
/// fills a log entry.
pub const EXPORT_MAX_BYTES: usize = 1024 * 1024;
/// All encoded exports together, bytes. The limits above use about 30 MiB of it; the rest is for labels and
/// annotations. Every broker holds all exports in memory, and a second copy while it sends them to watchers.
pub const EXPORTS_MAX_BYTES: usize = 128 * 1024 * 1024;
/// Join tokens that are neither used nor expired: four for each possible cluster.
pub const TOKENS_MAX: usize = 1_000;
/// Longest life of a join token. A week covers a change window; a longer life raises the risk of a leak.
pub const TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long a used or expired token is kept, so that a late join gets the right reason for its refusal.
pub const TOKEN_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Grants: two for each service.
pub const GRANTS_MAX: usize = 20_000;
/// Grants for all exporters: two for each service, because a grant outlasts its service.
pub const SERVICE_GRANTS_MAX: usize = 20_000;
/// Encoded size of all settings, bytes. Each `apply` reads all of them. 10,000 services with ten importers each need a third of it.
pub const SETTINGS_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Clusters that settings have named, members or not.
pub const DECLARED_CLUSTERS_MAX: usize = 1_000;
/// Join hashes that were ever applied. Each cluster can be rebuilt 400 times. A hash takes 8 bytes of the state.
pub const JOIN_HASHES_MAX: usize = 100_000;
/// Reserved namespaces: as many as there can be services.
pub const RESERVATIONS_MAX: usize = 10_000;
/// Confined namespaces. Each new watch stream gets all of them.
pub const CONFINEMENTS_MAX: usize = 2_000;
/// Recorded decisions about restrictions since the last restore: two for each service. Watchers get them in one message.
pub const SETTLED_MAX: usize = 20_000;
/// Operators that can be created, revoked ones included: those of a large team over many years.
pub const OPERATORS_MAX: usize = 5_000;

/// Other trust domains. Every sidecar gets all their roots.
pub const FOREIGN_DOMAINS_MAX: usize = 16;

/// Length of the URL of a bundle, bytes.
pub const BUNDLE_URL_MAX: usize = 2_048;
/// Gateways one member may advertise.
pub const GATEWAYS_MAX: usize = tombolo_clusterset::model::snapshot::GATEWAYS_MAX;
/// Brokers of one group: five voters, and two more while some are replaced.
pub const BROKERS_MAX: usize = 7;
/// Finished drills that are kept with their reports. All of them are part of every snapshot.
pub const DRILLS_KEPT: usize = 4;
/// Records of drills: more than a year with ten drills a day. Each has at most 1,300 bytes, so all fit into one message.
pub const DRILL_RECORDS_KEPT: usize = 5_000;
/// A record keeps so many bytes of the path that its drill has called.
pub const DRILL_RECORD_PATH_MAX: usize = 200;
/// Largest encoded drill report, bytes: 20,000 samples of at most 101 bytes each, the most that a gateway sends in
/// one drill.
pub const DRILL_REPORT_MAX_BYTES: usize = 2 * 1024 * 1024;
/// Requests per second of a drill (`Drill::rate_per_second`).
pub const DRILL_RATE_MAX: u32 = 1_000;
/// Unexpired keys of one member. One renewal every two weeks needs three. At the limit, further renewals are refused
/// until a key expires.
pub const KEYS_MAX: usize = 64;
/// Longest text in which a member names the users of an old root, bytes.
pub const LAGGING_MAX_BYTES: usize = 1024;
/// Changes in the watch log. A watcher that missed more gets the full state.
pub const WATCH_LOG_MAX: usize = 100_000;
/// Watch streams of one broker: agent, gateway and an operator's view for every cluster, with room for reconnects.
pub const WATCHERS_MAX: usize = 1_000;
/// Watch streams of one member, or of all operators together: nine replicas of an agent, doubled for reconnects, with
/// room to spare.
pub const WATCHERS_PER_MEMBER: usize = 64;
/// How long a watcher may take to receive one event before its stream is closed. A link of 0.5 Mbit/s can carry the
/// largest export in this time.
pub const WATCHER_SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Publish streams of one broker: one per cluster, doubled for reconnects.
pub const PUBLISHERS_MAX: usize = 2 * CLUSTERS_MAX;
/// Publish streams of one member: one replica is the leader, and others may have been.
pub const PUBLISHERS_PER_MEMBER: usize = 8;
/// How long a new publish stream may take to send `open`, which is always its first message.
pub const PUBLISH_OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections of one broker, authenticated or not.
pub const CONNECTIONS_MAX: usize = 4_096;
/// Connections from one host (for IPv6, from its /64). It takes four hosts to use up all connections. 250 clusters
/// behind one address have room for a few connections each.
pub const CONNECTIONS_PER_SOURCE: usize = CONNECTIONS_MAX / 4;
/// Connections of one identity: an agent has a few, an operator's tools have some more.
pub const CONNECTIONS_PER_IDENTITY: usize = 32;
/// Connections without a certificate. They can only join, so there are as many as there can be clusters.
pub const ANONYMOUS_MAX: usize = CLUSTERS_MAX;
/// Connections without a certificate from one host: clusters behind one address that join at the same time.
pub const ANONYMOUS_PER_SOURCE: usize = 32;
/// Lifetime of a connection without a certificate. A join takes a few round trips and at most two writes of
/// [`PROPOSE_TIMEOUT`].
pub const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(30);
/// Concurrent TLS handshakes. Each costs a signature and about 50 KiB. The limit allows two handshakes for each of 250
/// clusters that reconnect at once. Above it, a new connection replaces one of the host with the most handshakes.
pub const HANDSHAKES_MAX: usize = 2 * CLUSTERS_MAX;
/// Concurrent TLS handshakes of one host.
pub const HANDSHAKES_PER_SOURCE: usize = HANDSHAKES_MAX / 4;
/// Failed joins of one host before its joins are delayed; after that, one join is allowed every
/// [`FAILED_JOIN_EXPIRY`]. An operator who mistypes a token needs a few attempts, and each costs the group a Raft
/// write.
pub const FAILED_JOINS_MAX: u32 = 20;
/// A failed join no longer counts after this time.
pub const FAILED_JOIN_EXPIRY: Duration = Duration::from_secs(6);
/// Hosts with their own count of failed joins. All other hosts share one count.
pub const FAILED_JOIN_HOSTS_MAX: usize = 4_096;
/// How long a TLS handshake may take. It normally takes two round trips.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest gRPC message of members and operators. It is above the limits for its contents, so that too large contents
/// get a refusal with a reason instead of a stream error.
pub const MESSAGE_MAX_BYTES: usize = 8 * 1024 * 1024;
/// Largest gRPC message of the Membership service, which is read before the caller is authenticated: a signing
/// request of a few hundred bytes, a name, and a few addresses.
pub const MEMBERSHIP_MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// Concurrent requests of one connection; further ones wait. Each may hold a message of [`MESSAGE_MAX_BYTES`].
pub const REQUESTS_PER_CONNECTION: usize = 16;
/// Concurrent streams of one API connection: an agent has a handful, an operator's tools have a few.
pub const STREAMS_PER_CONNECTION: u32 = 64;
/// Largest gRPC message between brokers: twice a Raft append, which has at most [`APPEND_MAX_BYTES`] plus one entry of
/// [`BATCH_MAX_BYTES`]. A larger append could never be delivered, and replication would stop.
pub const PEER_MESSAGE_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Commands in one log entry. Larger batches are not faster.
pub const BATCH_MAX_COMMANDS: usize = 512;
/// Size of one log entry, so that a Raft append stays below [`PEER_MESSAGE_MAX_BYTES`]. The largest command, a drill
/// report, fits in twice.
pub const BATCH_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Bytes of one publish stream that are collected for one proposal. The command that exceeds this still fits in a log
/// entry: an export, or the end of a full state with twice [`SERVICES_MAX`] keys of at most 140 bytes.
pub const PUBLISH_BATCH_BYTES: usize = 1024 * 1024;
/// Bytes of log entries in one Raft append. An append is at most this plus one entry. A new leader may send some in
/// vain, while it searches for the end of a follower's log.
pub const APPEND_MAX_BYTES: usize = 1024 * 1024;
/// Proposals that wait for the current write. Further ones are refused at once, and agents retry them with jitter.
pub const PROPOSALS_MAX: usize = 4_096;
/// How long a write may take before the caller gets a timeout error. It covers several elections.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A larger difference between two clocks needs a correction, milliseconds. Synchronised clocks differ by much less.
pub const CLOCK_DIFFERENCE_MAX_MS: u64 = 500;
/// Changes of one publish stream that wait for their acknowledgement.
pub const PUBLISH_WINDOW: usize = 256;
/// Problems that one member may report to operators. An agent knows of a handful.
pub const PROBLEMS_MAX: usize = 8;
/// Length of each text of such a problem. It is one sentence.
pub const PROBLEM_TEXT_MAX_BYTES: usize = 1_024;
/// Chunk of a snapshot or back-up on the wire, bytes.
pub const CHUNK_BYTES: usize = 1024 * 1024;
/// Largest snapshot accepted from a peer, bytes: four times the sum of the limits above.
pub const SNAPSHOT_MAX_BYTES: usize = 512 * 1024 * 1024;
/// Log entries between two snapshots.
pub const SNAPSHOT_EVERY: u64 = 5_000;
/// Limit for the bytes of log entries after the last snapshot, and for the bytes of older entries that are kept. If all
/// exports together are larger, their size is the limit instead.
pub const LOG_BYTES: usize = 16 * 1024 * 1024;
/// Log entries kept behind a snapshot, so that a broker that was offline briefly does not need the snapshot.
pub const LOG_KEPT: u64 = 1_000;

// An oversized entry in the leader's log would stop replication, so these checks run at compile time.
const _: () = assert!(2 * (APPEND_MAX_BYTES + BATCH_MAX_BYTES) <= PEER_MESSAGE_MAX_BYTES);
const _: () =
    assert!(2 * DRILL_REPORT_MAX_BYTES <= BATCH_MAX_BYTES && 2 * DRILL_REPORT_MAX_BYTES <= MESSAGE_MAX_BYTES);
const _: () = assert!(PUBLISH_BATCH_BYTES + 2 * SERVICES_MAX * 140 <= BATCH_MAX_BYTES);
const _: () = assert!(PUBLISH_BATCH_BYTES + 2 * EXPORT_MAX_BYTES <= BATCH_MAX_BYTES);
const _: () = assert!(
    ANONYMOUS_MAX < CONNECTIONS_MAX / 4,
    "connections with a certificate always have free places"
);

/// The limits of a listener.
#[must_use]
pub fn connections() -> Limits {
    Limits {
        connections: CONNECTIONS_MAX,
        connections_per_source: CONNECTIONS_PER_SOURCE,
        connections_per_identity: CONNECTIONS_PER_IDENTITY,
        handshakes: HANDSHAKES_MAX,
        handshakes_per_source: HANDSHAKES_PER_SOURCE,
        handshake_timeout: HANDSHAKE_TIMEOUT,
        anonymous: ANONYMOUS_MAX,
        anonymous_per_source: ANONYMOUS_PER_SOURCE,
        anonymous_lifetime: ANONYMOUS_LIFETIME,
        authenticated_lifetime: None,
    }
}
