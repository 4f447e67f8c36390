//! Joins and leaves a clusterset.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::snapshot::GATEWAYS_MAX;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::lookup::NameCache;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_trust::shell::files::{FileError, IdentityDir, PENDING_KEY_FILE};
use tombolo_trust::{
    CertificateDer, Intermediate, JoinSecret, JoinToken, Permit, PinnedRoot, PrivateKeyDer, TokenError,
    TokenId, TrustError, WallClock, client_config, csr_of, new_key_and_csr, pinned_client_config,
    pinned_root,
};
use tombolo_wire::convert::platform_value;
use tombolo_wire::refusal::CLOCK;
use tombolo_wire::v1;
use tombolo_wire::v1::membership_client::MembershipClient;
use tombolo_wire::v1::sync_client::SyncClient;
use tombolo_wire::v1::watch_event::Event;
use tombolo_wire::version::PROTOCOL_VERSION;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::agent::{CACHE_FILE, EXPORT_IDENTITIES_FILE, VIPS_FILE};
use super::broker_channel::{ALPN, BrokerChannel, ConnectError, MAX_MESSAGE, connect};
use super::identity::{
    self, ClusterIdentity, IDENTITY_DIR, IDENTITY_FILES, MACHINE_ID_FILE, MachineTie, Membership,
    load_membership, save_membership,
};
use super::known_brokers::{Unreached, ip_addresses, known_brokers};
use crate::config::Config;

/// Timeout for a broker to admit or remove a cluster. It allows for an election.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Arguments of `tombolo join`.
#[derive(Debug)]
pub struct JoinArgs {
    /// What admits the cluster.
    pub credential: JoinCredential,
    /// Brokers to try, in this order.
    pub brokers: Vec<HostPort>,
    /// The cluster's configuration.
    pub config: Config,
    /// Whether to replace a member with the same id.
    pub replace: bool,
}

/// What a cluster presents to the brokers.
#[derive(Debug)]
pub enum JoinCredential {
    /// The text of a join token.
    Token(String),
    /// A secret whose hash is in the settings of the clusterset with this root.
    Secret(JoinSecret, PinnedRoot),
}

/// A [`JoinCredential`] that is ready to be sent.
struct Proof {
    id: TokenId,
    root: PinnedRoot,
    /// The fields of the request that carry it.
    request: v1::JoinRequest,
}

impl Proof {
    fn new(credential: JoinCredential, cluster: &ClusterId) -> Result<Self, JoinError> {
        let mut request = v1::JoinRequest::default();

        let (id, root) = match credential {
            JoinCredential::Secret(secret, root) => {
                request.join_secret = secret.as_bytes().to_vec().into();
                (TokenId::of_hash(&secret.hash()), root)
            }
            JoinCredential::Token(text) => {
                let token = JoinToken::parse(&text)?;
                if token.cluster() != cluster {
                    return Err(JoinError::TokenOfOther {
                        token: token.cluster().clone(),
                        config: cluster.clone(),
                    });
                }

                request.token_secret = token.secret().to_vec().into();
                let root = PinnedRoot {
                    trust_domain: token.trust_domain().clone(),
                    key: token.root_pin(),
                };
                (token.id(), root)
            }
        };
        request.token_id = id.to_string();
        Ok(Self { id, root, request })
    }
}

/// Result of a successful join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResult {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Trust domain of the clusterset.
    pub trust_domain: String,
    /// API addresses of all brokers.
    pub brokers: Vec<String>,
    /// Directory of the identity files.
    pub identity: PathBuf,
    /// Expiry of the cluster's intermediate.
    pub not_after: SystemTime,
}

/// Why a join or leave failed. Each message says what to do.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum JoinError {
    #[error("the token cannot be used: {0}")]
    Token(#[from] TokenError),
    #[error(
        "the token is for cluster {token}, but the configuration says {config}; use the token of {config}: `tombolo token create --cluster {config}`"
    )]
    TokenOfOther { token: ClusterId, config: ClusterId },
    #[error("cluster {cluster} has already joined: {path} holds its identity; run `tombolo leave` first, or join with --replace. In a copy of a member, delete that folder instead, because `leave` would remove the member", path = path.display())]
    AlreadyJoined { cluster: ClusterId, path: PathBuf },
    #[error("no broker is configured; name at least one with --broker HOST:PORT")]
    NoBrokers,
    #[error("no broker could be reached:{}", .0.iter().map(|(broker, error)| format!("\n  {broker}: {error}")).collect::<String>())]
    NoneReached(Unreached),
    #[error(
        "the broker at {broker} does not belong to the clusterset of this token ({reason}); check the broker's address and the token"
    )]
    WrongRoot { broker: SocketAddr, reason: String },
    /// The token is used, expired, revoked or unknown, or its secret is wrong.
    #[error("the broker refused the token: {reason}")]
    TokenRefused { reason: String },
    /// The settings do not have the hash of the secret yet.
    #[error("{reason}")]
    HashUnknown { reason: String },
    #[error("{reason}")]
    DuplicateId { reason: String },
    #[error("{reason}")]
    ClockSkew { reason: String },
    #[error("the broker at {broker} refused the request: {reason}")]
    Refused { broker: SocketAddr, reason: String },
    #[error(
        "the reply of the broker at {broker} is invalid: {reason}; nothing was written, but the token may be used up"
    )]
    BadReply { broker: SocketAddr, reason: String },
    #[error("cannot create a key: {0}")]
    Key(#[from] tombolo_trust::IssueError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error("cannot write to {path}: {source}; check its owner, its mode and free space", path = path.display())]
    Disk { path: PathBuf, source: std::io::Error },
}

/// Joins the clusterset of `args.credential`. Creates a key, lets a broker with the pinned root sign the cluster's intermediate, and
/// writes the identity files. The key never leaves this machine.
///
/// # Errors
/// [`JoinError`]. The token remains valid unless the message says otherwise. After a lost reply, this machine can use the token
/// again, because it sends the same key.
pub fn join<'a>(args: JoinArgs, seams: &'a Seams) -> BoxFuture<'a, Result<JoinResult, JoinError>> {
    Box::pin(join_clusterset(args, seams))
}

async fn join_clusterset(args: JoinArgs, seams: &Seams) -> Result<JoinResult, JoinError> {
    let JoinArgs {
        credential,
        brokers,
        config,
        replace,
    } = args;
    let site = &config.site;
    let proof = Proof::new(credential, &site.cluster)?;
    let dir = IdentityDir::new(site.data_dir.join(IDENTITY_DIR));
    if !replace && dir.load_chain_and_key().is_ok() {
        return Err(JoinError::AlreadyJoined {
            cluster: site.cluster.clone(),
            path: dir.path().to_owned(),
        });
    }
    if brokers.is_empty() {
        return Err(JoinError::NoBrokers);
    }
    // If a reply was lost, the broker repeats it for the same token and key. With another key, the token counts as used.
    let (key, csr) = match dir.load_pending_key(proof.id)? {
        Some(key) => {
            let csr = csr_of(&key)?;
            (key, csr)
        }
        None => new_key_and_csr()?,
    };
    let mut gateways = NameCache::default();
    gateways.refresh(&config.gateways).await;

    let request = v1::JoinRequest {
        protocol_version: PROTOCOL_VERSION,
        cluster: site.cluster.to_string(),
        locality: Some((&site.locality).into()),
        network: site.network.to_string(),
        gateways: gateways
            .of(&config.gateways)
            .iter()
            .take(GATEWAYS_MAX)
            .map(ToString::to_string)
            .collect(),
        csr: csr.to_vec().into(),
        replace,
        platform: platform_value(Some(config.section.platform.kind())),
        ..proof.request
    };

    let mut unreached = Vec::new();
    let mut foreign = Vec::new();
    let mut waiting = None;
    for broker in ip_addresses(&brokers, &mut unreached).await {
        let clock = Some(WallClock::new(seams.wall()));
        let tls = pinned_client_config(proof.root.trust_domain.clone(), proof.root.key, clock, ALPN);
        let BrokerChannel { channel, certs } = match connect(seams, tls, broker).await {
            Ok(connected) => connected,
            // The address of a former broker may belong to someone else now.
            Err(ConnectError::Untrusted(error)) => {
                let error = untrusted(broker, &error);
                unreached.push((broker.into(), error.to_string()));
                foreign.push(error);
                continue;
            }
            Err(error) => {
                unreached.push((broker.into(), error.to_string()));
                continue;
            }
        };
        dir.save_pending_key(proof.id, &key)?;
        let mut client = MembershipClient::new(channel);
        let request = v1::JoinRequest {
            unix_ms: unix_ms(seams.clock.wall()),
            ..request.clone()
        };
        let reply = match timeout(JOIN_TIMEOUT, client.join(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) if is_retryable(status.code()) => {
                unreached.push((broker.into(), status.message().to_owned()));
                continue;
            }
            // This broker may lag, or be cut off from the others.
            Ok(Err(status)) if status.code() == Code::NotFound => {
                waiting = Some(refusal(broker, &status));
                continue;
            }
            Ok(Err(status)) => return Err(refusal(broker, &status)),
            Err(_) => {
                unreached.push((
                    broker.into(),
                    format!(
                        "no reply within {} s; its group may have no leader",
                        JOIN_TIMEOUT.as_secs()
                    ),
                ));
                continue;
            }
        };

        let admission = Admission {
            reply,
            broker,
            certs,
            names: brokers
                .into_iter()
                .filter(|broker| broker.ip().is_none())
                .collect(),
        };
        return install_identity(admission, &proof.root, &key, &config, seams).await;
    }

    // A broker that may still return is worth another try, so its failure decides.
    let are_all_foreign = foreign.len() == unreached.len();
    let first_foreign = foreign.into_iter().next().filter(|_| are_all_foreign);
    Err(waiting
        .or(first_foreign)
        .unwrap_or(JoinError::NoneReached(unreached)))
}

/// The answer of the broker that has admitted the cluster.
struct Admission {
    reply: v1::JoinReply,
    broker: SocketAddr,
    /// The chain that it presented.
    certs: Vec<CertificateDer<'static>>,
    /// The DNS names among the brokers that were tried.
    names: Vec<HostPort>,
}

/// Checks the admission, and writes the identity files.
async fn install_identity(
    admission: Admission,
    pinned: &PinnedRoot,
    key: &PrivateKeyDer<'_>,
    config: &Config,
    seams: &Seams,
) -> Result<JoinResult, JoinError> {
    let site = &config.site;
    let Admission {
        reply,
        broker,
        certs,
        names,
    } = admission;
    let bad = |reason: String| JoinError::BadReply { broker, reason };
    let root = pinned_root(&certs, &pinned.key)
        .ok_or_else(|| bad("its certificate chain lacks the root that the token pins".to_owned()))?;
    let trust = reply
        .trust
        .ok_or_else(|| bad("it has no trust bundle".to_owned()))?;
    let roots: Vec<CertificateDer<'static>> = trust
        .roots
        .iter()
        .map(|root| CertificateDer::from(root.to_vec()))
        .collect();
    if !roots.contains(&root) {
        return Err(bad(
            "its trust bundle lacks the root that the token pins".to_owned()
        ));
    }
    let certificate = CertificateDer::from(reply.intermediate.to_vec());
    let intermediate =
        Intermediate::load(certificate.clone(), key).map_err(|error| bad(error.to_string()))?;
    if intermediate.cluster() != &site.cluster || *intermediate.trust_domain() != pinned.trust_domain {
        return Err(bad(format!(
            "its certificate is for cluster {}",
            intermediate.cluster()
        )));
    }
    let not_after = intermediate
        .validity()
        .map_err(|error| bad(error.to_string()))?
        .not_after;

    let membership = Membership {
        cluster: site.cluster.clone(),
        trust_domain: pinned.trust_domain.to_string(),
        brokers: if reply.brokers.is_empty() {
            vec![broker.to_string()]
        } else {
            reply.brokers
        },
        join_names: names,
        incarnation: reply.incarnation,
    };
    let dir = IdentityDir::new(site.data_dir.join(IDENTITY_DIR));
    // The cache may belong to an earlier membership in another clusterset.
    delete_files(&site.data_dir, &[CACHE_FILE], seams).await?;
    // Write the certificate last: an identity without it is ignored, so an interrupted join can start again.
    dir.save_roots(&roots)?;
    save_membership(&site.data_dir, &membership, seams).await?;
    dir.save(&[certificate], key)?;
    // Only now, or an interrupted join would give a clone the earlier identity.
    if config.section.directory().is_some() {
        MachineTie::on_host(&site.data_dir).replace()?;
    }
    delete_files(dir.path(), &[PENDING_KEY_FILE], seams).await?;
    Ok(JoinResult {
        cluster: membership.cluster,
        trust_domain: membership.trust_domain,
        brokers: membership.brokers,
        identity: dir.path().to_owned(),
        not_after,
    })
}

/// Leaves the clusterset. A broker removes the cluster's exports, lease and trust. Then the local identity and caches are
/// deleted.
///
/// # Errors
/// [`JoinError`]. Nothing is deleted unless a broker has removed the cluster.
pub fn leave<'a>(config: &'a Config, seams: &'a Seams) -> BoxFuture<'a, Result<(), JoinError>> {
    Box::pin(leave_clusterset(config, seams))
}

/// Checks that [`leave`] can reach a broker with a quorum. Changes nothing.
///
/// # Errors
/// [`JoinError`]
pub fn check_leave<'a>(config: &'a Config, seams: &'a Seams) -> BoxFuture<'a, Result<(), JoinError>> {
    Box::pin(call_as_member(config, seams, require_quorum))
}

/// The end of the first state in a watch says whether the broker has a quorum.
async fn require_quorum(channel: Channel) -> Result<(), Status> {
    let request = v1::WatchRequest {
        protocol_version: PROTOCOL_VERSION,
        ..v1::WatchRequest::default()
    };
    let mut client = SyncClient::new(channel).max_decoding_message_size(MAX_MESSAGE);
    let mut events = client.watch(request).await?.into_inner();

    loop {
        match events.message().await?.map(|event| event.event) {
            Some(Some(Event::InitDone(progress))) if progress.fresh => return Ok(()),
            Some(Some(Event::InitDone(_))) | None => {
                return Err(Status::unavailable(
                    "it has no quorum; start a majority of the brokers",
                ));
            }
            Some(_) => {}
        }
    }
}

async fn leave_clusterset(config: &Config, seams: &Seams) -> Result<(), JoinError> {
    let leave = |channel| async move {
        let mut client = MembershipClient::new(channel);
        client.leave(v1::LeaveRequest {}).await.map(drop)
    };
    call_as_member(config, seams, leave).await?;

    let data_dir = &config.site.data_dir;
    delete_files(data_dir, &[CACHE_FILE, VIPS_FILE, EXPORT_IDENTITIES_FILE], seams).await?;

    // Delete the certificate first: without it, the remaining files are ignored.
    let mut inside = IDENTITY_FILES;
    inside.reverse();
    let identity = data_dir.join(IDENTITY_DIR);
    delete_files(&identity, &inside, seams).await?;
    delete_files(&identity, &[MACHINE_ID_FILE], seams).await
}

/// Makes `call` at one broker after the other, until one accepts or refuses it. They are the brokers that the agent would try.
async fn call_as_member<F: Future<Output = Result<(), Status>>>(
    config: &Config,
    seams: &Seams,
    call: impl Fn(Channel) -> F,
) -> Result<(), JoinError> {
    let site = &config.site;
    MachineTie::on_host(&site.data_dir).check(&site.cluster)?;
    let identity = ClusterIdentity::load(&site.data_dir, &site.cluster, seams.clone())?;
    let membership = load_membership(&site.data_dir, seams).await?;
    let brokers = known_brokers(&membership, &config.section.configured_brokers());
    if brokers.is_empty() {
        return Err(JoinError::NoBrokers);
    }

    let mut unreached = Vec::new();
    for broker in ip_addresses(&brokers, &mut unreached).await {
        let tls = client_config(identity.trust(), identity.certs(), Permit::AnyBroker, ALPN);
        let reason = match connect(seams, tls, broker).await {
            // The address of a former broker may belong to someone else now.
            Err(ConnectError::Untrusted(error)) => untrusted(broker, &error).to_string(),
            Err(error) => error.to_string(),
            Ok(connected) => match timeout(JOIN_TIMEOUT, call(connected.channel)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(status)) if is_retryable(status.code()) => status.message().to_owned(),
                Ok(Err(status)) => {
                    return Err(JoinError::Refused {
                        broker,
                        reason: status.message().to_owned(),
                    });
                }
                Err(_) => format!("no reply within {} s", JOIN_TIMEOUT.as_secs()),
            },
        };
        unreached.push((broker.into(), reason));
    }
    Err(JoinError::NoneReached(unreached))
}

async fn delete_files(dir: &std::path::Path, files: &[&str], seams: &Seams) -> Result<(), JoinError> {
    for file in files {
        let path = dir.join(file);
        seams
            .disk
            .remove(&path)
            .await
            .map_err(|source| JoinError::Disk { path, source })?;
    }
    Ok(())
}

/// Converts a failed TLS verification. A certificate that is not valid now usually means that this machine's clock is wrong.
fn untrusted(broker: SocketAddr, error: &TrustError) -> JoinError {
    match error {
        TrustError::Expired { .. } | TrustError::NotYetValid { .. } => JoinError::ClockSkew {
            reason: format!(
                "the certificate of the broker at {broker} is not valid at this machine's time ({error}); synchronize the clock with NTP and try again"
            ),
        },
        _ => JoinError::WrongRoot {
            broker,
            reason: error.to_string(),
        },
    }
}

/// Whether another broker may succeed.
fn is_retryable(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::Aborted
    )
}

/// Converts a broker's refusal. Its message already says what to do.
fn refusal(broker: SocketAddr, status: &Status) -> JoinError {
    let reason = status.message().to_owned();
    match status.code() {
        Code::Unauthenticated => JoinError::TokenRefused { reason },
        Code::NotFound => JoinError::HashUnknown { reason },
        Code::AlreadyExists => JoinError::DuplicateId { reason },
        Code::FailedPrecondition | Code::OutOfRange if reason.contains(CLOCK) => {
            JoinError::ClockSkew { reason }
        }
        _ => JoinError::Refused { broker, reason },
    }
}
