//! The cluster's identity: files in the data directory, and a Secret that all replicas share.
//!
//! The private key is created inside the cluster and never leaves it. The first leader joins the clusterset with the token or secret
//! in the Secret `tombolo-join`. It stores the identity in the Secret `tombolo-identity`, which is never overwritten while
//! joining. Later, only the leader renews the identity and updates the Secret. The other replicas read it from there.

mod binding;
mod credential;
mod expiry;
mod secret_sync;
mod stored;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use tokio::time::{Instant, timeout};
use tombolo_clusterset::Namespace;
use tombolo_daemon::ready::Blocker;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::seam::disk::Disk;
use tombolo_discovery::shell::identity::{IDENTITY_DIR, IDENTITY_FILES, membership_path};
use tombolo_discovery::{Config, JoinCredential, JoinError};
use tombolo_trust::shell::files::IdentityDir;

use self::binding::CopyReporter;
use self::credential::{join_args, new_join_secret};
use super::election::Candidate;
use crate::api::well_known::{BOUND_TO, FIELD_MANAGER, IDENTITY_SECRET, JOIN_SECRET};

pub(super) use expiry::ExpiryCheck;
pub(super) use secret_sync::SecretSync;

/// How often the Secrets are read while there is no identity. A user is waiting for `tombolo join` at this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failed join with a secret. A cluster may wait for its hash for days, and so may hundreds of others.
const SECRET_JOIN_PAUSE: Duration = Duration::from_secs(10);

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// File names and contents, as in the Secret.
type Files = BTreeMap<String, Vec<u8>>;

/// Why the identity could not be obtained.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read or written.
    #[error("cannot use {path}: {source}; check its owner, its mode and free space", path = path.display())]
    Disk { path: PathBuf, source: io::Error },
}

/// The identity files in the data directory.
#[derive(Debug, Clone)]
struct IdentityFiles {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
}

impl IdentityFiles {
    fn new(data_dir: &Path, seams: &Seams) -> Self {
        Self {
            dir: data_dir.join(IDENTITY_DIR),
            disk: Arc::clone(&seams.disk),
        }
    }

    /// Reads all files. None if one is missing.
    async fn read(&self) -> Result<Option<Files>, IdentityError> {
        let mut files = Files::new();
        for name in IDENTITY_FILES {
            let path = self.dir.join(name);
            match self.disk.read(&path).await {
                Ok(bytes) => _ = files.insert(name.to_owned(), bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                Err(source) => return Err(IdentityError::Disk { path, source }),
            }
        }
        Ok(Some(files))
    }

    async fn write(&self, files: &Files) -> Result<(), IdentityError> {
        let failed = |path: PathBuf| move |source| IdentityError::Disk { path, source };
        self.disk
            .create_dir_all(&self.dir)
            .await
            .map_err(failed(self.dir.clone()))?;
        for name in IDENTITY_FILES {
            let Some(bytes) = files.get(name) else {
                continue;
            };
            let path = self.dir.join(name);
            self.disk
                .write_atomic(&path, bytes.clone())
                .await
                .map_err(failed(path))?;
        }
        Ok(())
    }
}

/// The files in a Secret. None if one is missing.
fn files_of(secret: &Secret) -> Option<Files> {
    let data = secret.data.as_ref()?;
    let files = IDENTITY_FILES.map(|name| Some((name.to_owned(), data.get(name)?.0.clone())));
    files.into_iter().collect()
}

fn secret_of(files: &Files, uid: &str) -> Secret {
    let data = files
        .iter()
        .map(|(name, bytes)| (name.clone(), ByteString(bytes.clone())));
    Secret {
        metadata: ObjectMeta {
            name: Some(IDENTITY_SECRET.to_owned()),
            annotations: Some([(BOUND_TO.to_owned(), uid.to_owned())].into()),
            ..ObjectMeta::default()
        },
        data: Some(data.collect()),
        type_: Some("Opaque".to_owned()),
        ..Secret::default()
    }
}

/// Waits until this cluster has an identity on disk and in the Secret. It comes from the Secret, or from joining with the
/// token. Returns the UID that identifies the cluster.
pub(super) async fn acquire(
    client: &Client,
    system: &Namespace,
    config: &Config,
    candidate: &mut Candidate,
    expiry_check: &ExpiryCheck,
    blocker: &Blocker,
    seams: &Seams,
) -> Result<String, IdentityError> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), system.as_str());
    let mut copy_reporter = CopyReporter::new(config, seams);
    let mut logged = String::new();
    let mut last_failure = None;

    loop {
        let reason = match binding::cluster_uid(client).await {
            Err(reason) => reason,
            Ok(uid) => match try_acquire(
                &secrets,
                &uid,
                config,
                candidate,
                expiry_check,
                &mut last_failure,
                seams,
            )
            .await?
            {
                Attempt::Done => return Ok(uid),
                Attempt::Waiting(reason) => reason,
                Attempt::Copy(files) => {
                    copy_reporter.report_if_due(&files, config, seams).await?;
                    binding::reason_of_copy(config)
                }
            },
        };
        if reason != logged {
            tracing::warn!(reason, "waiting for a valid identity");
            logged.clone_from(&reason);
        }
        blocker.mark_unready(reason);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The result of one attempt.
enum Attempt {
    /// The identity is available.
    Done,
    /// It is not available, for this reason.
    Waiting(String),
    /// These files belong to another Kubernetes cluster.
    Copy(Files),
}

/// A join with a secret that has failed.
struct FailedJoin {
    at: Instant,
    reason: String,
}

async fn try_acquire(
    secrets: &Api<Secret>,
    uid: &str,
    config: &Config,
    candidate: &mut Candidate,
    expiry_check: &ExpiryCheck,
    last_failure: &mut Option<FailedJoin>,
    seams: &Seams,
) -> Result<Attempt, IdentityError> {
    let identity_files = IdentityFiles::new(&config.site.data_dir, seams);
    let secret = match read(secrets, IDENTITY_SECRET).await {
        Ok(secret) => secret.unwrap_or_default(),
        Err(reason) => return Ok(Attempt::Waiting(reason)),
    };

    if let Some(files) = files_of(&secret) {
        match secret.annotations().get(BOUND_TO) {
            Some(bound) if bound != uid => return Ok(Attempt::Copy(files)),
            Some(_) => {}
            None => {
                if let Err(reason) = stored::bind(secrets, uid).await {
                    return Ok(Attempt::Waiting(reason));
                }
            }
        }

        // The agent cannot start with it.
        if let Some(problem) = expiry_check.problem(&files).await {
            return Ok(Attempt::Waiting(format!(
                "{}; {}",
                problem.message, problem.advice
            )));
        }
        identity_files.write(&files).await?;
        tracing::info!(
            secret = IDENTITY_SECRET,
            "read the cluster's identity from its Secret"
        );
        return Ok(Attempt::Done);
    }
    // A previous process joined but could not write the Secret. The token can be used only once, so these files are the only
    // copy.
    if let Some(files) = identity_files.read().await?
        && is_complete(&config.site.data_dir)
    {
        return Ok(create_secret(secrets, &files, uid).await);
    }
    let args = match read_join_secret(secrets, config)
        .await
        .and_then(|secret| join_args(&secret, config))
    {
        Ok(args) => args,
        Err(reason) => return Ok(Attempt::Waiting(reason)),
    };
    let hash = match &args.credential {
        JoinCredential::Secret(secret, _) => Some(secret.hash()),
        JoinCredential::Token(_) => None,
    };
    let waiting = |reason: &str| {
        Attempt::Waiting(match hash {
            Some(hash) => format!("this cluster has the joinHash {hash}; {reason}"),
            None => reason.to_owned(),
        })
    };

    // Only the leader joins, because a token can be used only once. The other replicas wait for the Secret.
    if !candidate.is_leading() {
        candidate.run_round().await;
        if !candidate.is_leading() {
            return Ok(waiting("waiting for the leader to join the clusterset"));
        }
    }
    if let Some(failure) = last_failure
        .as_ref()
        .filter(|failure| seams.clock.now() < failure.at + SECRET_JOIN_PAUSE)
    {
        return Ok(waiting(&failure.reason));
    }
    match read(secrets, IDENTITY_SECRET).await {
        Ok(None) => {}
        // The previous leader has joined in the meantime.
        Ok(Some(_)) => {
            return Ok(Attempt::Waiting(
                "reading the identity of this cluster".to_owned(),
            ));
        }
        Err(reason) => return Ok(Attempt::Waiting(reason)),
    }
    // Finish joining even if another replica becomes leader. The broker has accepted this key and will not accept another
    // one for the same token.
    let mut joining = std::pin::pin!(tombolo_discovery::join(args, seams));
    let joined = loop {
        tokio::select! {
            joined = &mut joining => break joined,
            () = candidate.run_round() => {}
        }
    };
    match joined {
        Ok(joined) => {
            tracing::info!(cluster = %joined.cluster, trust_domain = joined.trust_domain, "joined the clusterset");
            match identity_files.read().await? {
                Some(files) => Ok(create_secret(secrets, &files, uid).await),
                None => Ok(Attempt::Waiting(
                    "the identity files on disk are incomplete".to_owned(),
                )),
            }
        }
        Err(error) if hash.is_none() => Ok(waiting(&format!("cannot join: {error}"))),
        Err(error) => {
            let reason = match error {
                JoinError::TokenRefused { reason } | JoinError::HashUnknown { reason } => reason,
                JoinError::WrongRoot { broker, reason } => {
                    format!(
                        "the broker at {broker} does not have the root in `join.root` ({reason}); compare it with `tombolo ca status`"
                    )
                }
                other => format!("cannot join: {other}"),
            };
            let at = seams.clock.now();
            Ok(waiting(&last_failure.insert(FailedJoin { at, reason }).reason))
        }
    }
}

/// The Secret to join with. If the configuration names a clusterset, a missing one is created.
async fn read_join_secret(secrets: &Api<Secret>, config: &Config) -> Result<Secret, String> {
    match read(secrets, JOIN_SECRET).await? {
        Some(secret) => Ok(secret),
        None => create(secrets, &new_join_secret(config)?).await,
    }
}

fn is_complete(data_dir: &Path) -> bool {
    let dir = IdentityDir::new(data_dir.join(IDENTITY_DIR));
    dir.load_chain_and_key().is_ok() && membership_path(data_dir).exists()
}

async fn create_secret(secrets: &Api<Secret>, files: &Files, uid: &str) -> Attempt {
    match create(secrets, &secret_of(files, uid)).await {
        Ok(_) => Attempt::Done,
        Err(reason) => Attempt::Waiting(reason),
    }
}

/// An existing Secret is not overwritten.
async fn create(secrets: &Api<Secret>, secret: &Secret) -> Result<Secret, String> {
    let name = secret.name_any();
    let params = PostParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };

    match timeout(REQUEST_TIMEOUT, secrets.create(&params, secret)).await {
        Ok(created) => created.map_err(|error| format!("cannot write the Secret {name}: {error}")),
        Err(_) => Err(format!(
            "cannot write the Secret {name}: the API server does not answer"
        )),
    }
}

async fn read(secrets: &Api<Secret>, name: &str) -> Result<Option<Secret>, String> {
    match timeout(REQUEST_TIMEOUT, secrets.get_opt(name)).await {
        Ok(Ok(secret)) => Ok(secret),
        Ok(Err(error)) => Err(format!("cannot read the Secret {name}: {error}")),
        Err(_) => Err(format!(
            "cannot read the Secret {name}: the API server does not answer"
        )),
    }
}
