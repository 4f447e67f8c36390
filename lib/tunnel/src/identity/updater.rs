//! Keeps the certificate and trust up to date, and saves both in the cache.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tombolo_clusterset::Snapshot;
use tombolo_daemon::backoff::Backoff;
use tombolo_daemon::seam::Seams;
use tombolo_daemon::shutdown::Shutdown;
use tombolo_trust::shell::files::{FileError, IdentityDir};
use tombolo_trust::{
    CertificateDer, Fingerprint, Identity, PrivateKeyDer, SpiffeId, TrustDomain, TrustError, TrustState,
    TrustStore, Usage, denied_in_chain, new_key_and_csr, verify_chain,
};
use tombolo_wire::v1;

use super::{IdentityConfig, LocalIdentity, LocalIdentityError};

/// File with the denied intermediates next to the cached certificate, one fingerprint per line.
const DENIED_FILE: &str = "denied";

/// Longest pause between checks of the wall clock, which may have jumped.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Timeout of one request to the agent, which signs in memory.
const ISSUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delays between attempts to replace a certificate with an old root or a denied intermediate. The first
/// delay spreads the processes of a cluster, which all start at the same time. The longest is still short for
/// an operator who waits.
const ROTATION_BASE: Duration = Duration::from_millis(500);
const ROTATION_MAX: Duration = Duration::from_secs(30);

/// Restarts the updater whenever it fails. Without it, no certificate is renewed and no eviction applies.
pub(super) async fn supervise(updater: Arc<Updater>, identity: LocalIdentity) {
    let mut rng = updater.seams.entropy.rng();
    let mut backoff = Backoff::default();

    loop {
        let begun = updater.seams.clock.now();
        // The set stops the updater if this future is dropped.
        let mut tasks = JoinSet::new();
        let running = Arc::clone(&updater);
        let updated = identity.clone();
        tasks.spawn(async move { running.run(updated).await });

        let ended = tasks.join_next().await;
        if updater.seams.clock.now().saturating_duration_since(begun) > backoff.max() {
            backoff.reset();
        }

        let pause = backoff.next(&mut rng);
        let retry_in_ms = pause.as_millis();
        match ended {
            Some(Err(error)) => {
                tracing::warn!(%error, retry_in_ms, "the certificate updater panicked and is restarted; this is a bug, please report it with the log");
            }
            _ => tracing::warn!(retry_in_ms, "the certificate updater stopped and is restarted"),
        }
        tokio::time::sleep(pause).await;
    }
}

/// Keeps an identity up to date.
pub(super) struct Updater {
    config: IdentityConfig,
    dir: IdentityDir,
    seams: Seams,
    shutdown: Shutdown,
    /// The newest certificate, until it is saved.
    unsaved: Mutex<Option<Leaf>>,
    /// Notified when the certificate or trust must be saved.
    changed: Notify,
}

/// A checked answer of the agent.
pub(super) struct IssuedLeaf {
    identity: Identity,
    trust: TrustState,
    leaf: Leaf,
}

/// A certificate chain and its key.
struct Leaf {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Updater {
    pub(super) fn new(config: IdentityConfig, seams: Seams, shutdown: Shutdown) -> Self {
        Self {
            dir: IdentityDir::new(&config.cache_dir),
            config,
            seams,
            shutdown,
            unsaved: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Loads the cached certificate and trust, if they are still valid.
    pub(super) async fn load_cached(&self) -> Option<(Identity, TrustState)> {
        let dir = self.dir.clone();
        let disk = &self.seams.disk;
        let read = disk.blocking(move || Ok::<_, FileError>((dir.load()?, dir.load_roots()?)));
        let (identity, roots) = match read.await {
            Ok(Ok(found)) => found,
            Ok(Err(FileError::Missing { .. })) => return None,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cached certificate is unusable; asking the agent for a new one");
                return None;
            }
            Err(error) => {
                tracing::warn!(%error, "reading the cached certificate failed; asking the agent for a new one");
                return None;
            }
        };

        if identity.validity().is_expired(self.seams.clock.wall()) || !self.is_ours(identity.id()) {
            tracing::info!(id = %identity.id(), "cached certificate is expired or has another subject; asking the agent for a new one");
            return None;
        }

        let denied = self.load_denied().await;
        match TrustState::new(identity.id().trust_domain().clone(), roots, denied, 0) {
            Ok(trust) => Some((identity, trust)),
            Err(error) => {
                tracing::warn!(%error, "cached roots are unusable; asking the agent for new ones");
                None
            }
        }
    }

    async fn load_denied(&self) -> BTreeSet<Fingerprint> {
        let path = self.dir.path().join(DENIED_FILE);
        match self.seams.disk.read(&path).await {
            Ok(bytes) => String::from_utf8_lossy(&bytes)
                .lines()
                .filter_map(fingerprint)
                .collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
            Err(error) => {
                tracing::warn!(%error, "cannot read the cached list of evicted clusters; the next snapshot contains it");
                BTreeSet::new()
            }
        }
    }

    /// Requests the first certificate until the agent issues one.
    pub(super) async fn issue_until_done(&self) -> IssuedLeaf {
        let mut backoff = Backoff::default();
        let mut rng = self.seams.entropy.rng();

        loop {
            match self.issue().await {
                Ok(issued) => return issued,
                Err(error) => {
                    let pause = backoff.next(&mut rng);
                    tracing::warn!(%error, retry_in_ms = pause.as_millis(), "no certificate yet");
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    /// Requests a certificate for a new key from the agent.
    async fn issue(&self) -> Result<IssuedLeaf, LocalIdentityError> {
        let agent = self.config.agent.to_string();
        let unusable = |reason: String| LocalIdentityError::Answer {
            agent: agent.clone(),
            reason,
        };
        let refused = |reason: String| {
            let subject = self.config.subject.clone();
            LocalIdentityError::Agent {
                agent: agent.clone(),
                subject,
                reason,
            }
        };

        let (key, csr) = new_key_and_csr()?;
        let request = v1::IssueLeafRequest {
            subject: self.config.subject.clone(),
            csr: csr.as_ref().to_vec().into(),
            token: self.read_token().await?,
        };

        let mut client = self.config.agent.client();
        let reply = match tokio::time::timeout(ISSUE_TIMEOUT, client.issue_leaf(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => return Err(refused(status.message().to_owned())),
            Err(late) => return Err(refused(late.to_string())),
        };

        let chain: Vec<_> = reply
            .chain
            .into_iter()
            .map(|der| CertificateDer::from(der.to_vec()))
            .collect();
        let identity = Identity::new(chain.clone(), &key).map_err(|error| unusable(error.to_string()))?;
        if !self.is_ours(identity.id()) {
            return Err(unusable(format!(
                "its subject is {}, not {}",
                identity.id(),
                self.config.subject
            )));
        }

        let bundle = reply
            .trust
            .ok_or_else(|| unusable("the answer has no roots".to_owned()))?;
        let roots = bundle.roots.iter().map(|root| root.to_vec());
        let denied = bundle
            .denied
            .iter()
            .filter_map(|key| <[u8; 32]>::try_from(key.as_ref()).ok());
        let trust = trust_state(&bundle.trust_domain, roots, denied, bundle.revision).map_err(unusable)?;
        let leaf = Leaf { chain, key };

        Ok(IssuedLeaf {
            identity,
            trust,
            leaf,
        })
    }

    /// The current token of this pod. The kubelet replaces the file before the token expires.
    async fn read_token(&self) -> Result<String, LocalIdentityError> {
        let Some(path) = &self.config.token else {
            return Ok(String::new());
        };

        let read = self.seams.disk.read(path).await;
        let text = read.and_then(|bytes| String::from_utf8(bytes).map_err(std::io::Error::other));
        text.map_err(|source| LocalIdentityError::Token {
            path: path.clone(),
            source,
        })
    }

    /// Accepts an issued certificate and marks it to be saved.
    pub(super) fn accept(&self, issued: IssuedLeaf) -> (Identity, TrustState) {
        let IssuedLeaf {
            identity,
            trust,
            leaf,
        } = issued;
        *self.unsaved.lock() = Some(leaf);
        tracing::info!(id = %identity.id(), not_after = ?identity.validity().not_after, "certificate issued");
        (identity, trust)
    }

    /// Saves the certificate and trust in the cache. Errors are only logged, because this process does not
    /// need the cache.
    pub(super) async fn save(&self, trust: &TrustState) {
        let leaf = self.unsaved.lock().take();
        let dir = self.dir.clone();
        let roots = trust.roots().to_vec();
        let saved = self.seams.disk.blocking(move || {
            if let Some(Leaf { chain, key }) = leaf {
                dir.save(&chain, &key)?;
            }
            dir.save_roots(&roots)
        });
        match saved.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot save the certificate and roots in the cache"),
            Err(error) => tracing::warn!(%error, "cannot save the certificate and roots in the cache"),
        }

        self.save_denied(trust).await;
    }

    async fn save_denied(&self, trust: &TrustState) {
        let lines: String = trust
            .denied()
            .iter()
            .map(|key| format!("{}\n", HEXLOWER.encode(key.as_bytes())))
            .collect();
        let path = self.dir.path().join(DENIED_FILE);
        if let Err(error) = self.seams.disk.write_atomic(&path, lines.into_bytes()).await {
            tracing::warn!(%error, "cannot save the list of evicted clusters in the cache");
        }
    }

    fn is_ours(&self, id: &SpiffeId) -> bool {
        let expected = format!(
            "spiffe://{}/cluster/{}/{}",
            id.trust_domain(),
            self.config.cluster,
            self.config.subject
        );
        id.to_string() == expected
    }

    /// Renews the certificate, updates trust and saves both. Saving runs concurrently, so that evictions do
    /// not wait for the disk.
    async fn run(&self, identity: LocalIdentity) {
        let saving = async {
            loop {
                self.changed.notified().await;
                self.save(&identity.trust.load()).await;
            }
        };
        tokio::select! {
            () = self.renew(&identity) => {}
            () = saving => {}
        }
    }

    async fn renew(&self, identity: &LocalIdentity) {
        let mut rng = self.seams.entropy.rng();
        let mut backoff = Backoff::default();
        let mut rotation = Backoff::decorrelated(ROTATION_BASE, ROTATION_MAX);
        let mut snapshots = self.config.snapshots.clone();
        let mut random = rng.random();

        // No attempt before this time.
        let mut retry_at = self.seams.clock.now();
        let mut rotate_at = None;
        // The last certificate and trust that fitted together. Checking signatures for each snapshot would
        // take time.
        let mut fitting = None;

        loop {
            self.update_trust(identity, &mut snapshots);
            let now = self.seams.clock.now();
            let current = identity.certs.load();
            let half_life = current.validity().renew_in(self.seams.clock.wall(), random);
            let trust = identity.trust.load();
            let is_known = fitting.take().is_some_and(|(certificate, roots)| {
                Arc::ptr_eq(&certificate, &current) && Arc::ptr_eq(&roots, &trust)
            });
            let due = if !is_known && self.is_outdated(&current, &trust) {
                let at = *rotate_at.get_or_insert_with(|| now + rotation.next(&mut rng));
                half_life.min(at.saturating_duration_since(now))
            } else {
                fitting = Some((current, trust));
                rotate_at = None;
                rotation.reset();
                half_life
            };

            let pause = if self.shutdown.is_draining() && !self.shutdown.is_retiring() {
                CLOCK_CHECK_INTERVAL
            } else {
                due.max(retry_at.saturating_duration_since(now))
            };
            if !pause.is_zero() {
                tokio::select! {
                    Ok(()) = snapshots.changed() => {}
                    () = tokio::time::sleep(pause.min(CLOCK_CHECK_INTERVAL)) => {}
                }
                continue;
            }

            rotate_at = None;
            let issued = self.issue_and_update_trust(identity, &mut snapshots).await;
            match issued {
                // The agent's own certificate is still the old one. The current certificate is as good, and
                // keeping it avoids new tunnels.
                Ok(issued)
                    if !half_life.is_zero() && self.is_outdated(&issued.identity, &identity.trust.load()) =>
                {
                    tracing::debug!("the agent's own certificate has an old root or is denied; asking again");
                }
                Ok(issued) => {
                    retry_at = self.install(identity, issued).unwrap_or(retry_at);
                    backoff.reset();
                    random = rng.random();
                }
                Err(error) => {
                    let pause = backoff.next(&mut rng);
                    retry_at = self.seams.clock.now() + pause;
                    tracing::warn!(%error, retry_in_ms = pause.as_millis(), "cannot renew the certificate; the current one stays in use");
                }
            }
        }
    }

    /// Requests a certificate, and applies the snapshots that arrive meanwhile.
    async fn issue_and_update_trust(
        &self,
        identity: &LocalIdentity,
        snapshots: &mut watch::Receiver<Option<Arc<Snapshot>>>,
    ) -> Result<IssuedLeaf, LocalIdentityError> {
        let issuing = self.issue();
        tokio::pin!(issuing);

        loop {
            tokio::select! {
                issued = &mut issuing => break issued,
                Ok(()) = snapshots.changed() => self.update_trust(identity, snapshots),
            }
        }
    }

    /// Begins to use an issued certificate. Returns the earliest time of the next renewal, if that must wait.
    fn install(&self, identity: &LocalIdentity, issued: IssuedLeaf) -> Option<Instant> {
        let clock = &self.seams.clock;
        let (renewed, trust) = self.accept(issued);

        // If the intermediate is about to expire, every new leaf is due for renewal at once.
        let is_due = renewed.validity().renew_in(clock.wall(), u32::MAX).is_zero();
        let retry_at = is_due.then(|| clock.now() + CLOCK_CHECK_INTERVAL);

        identity.renew(renewed);
        replace(&identity.trust, trust);
        self.changed.notify_one();

        retry_at
    }

    /// Whether the certificate must be replaced at once: its root is old, or its intermediate is denied. The
    /// latter happens when an evicted cluster has joined again.
    fn is_outdated(&self, identity: &Identity, trust: &TrustState) -> bool {
        self.has_old_root(identity, trust) || denied_in_chain(identity.chain(), trust).is_err()
    }

    /// Whether the certificate lacks the newest root, which is the last. A rotation waits for it, or has
    /// already dropped its root.
    fn has_old_root(&self, identity: &Identity, trust: &TrustState) -> bool {
        let [older @ .., newest] = trust.roots() else {
            return false;
        };
        let Some((leaf, extra)) = identity.chain().split_first() else {
            return false;
        };

        let domain = trust.trust_domain().clone();
        TrustState::new(domain, vec![newest.clone()], BTreeSet::new(), trust.revision()).is_ok_and(|newest| {
            let verified = verify_chain(leaf, extra, self.seams.clock.wall(), &newest, Usage::Client);
            verified.is_err_and(|error| !older.is_empty() || matches!(error, TrustError::UnknownRoot { .. }))
        })
    }

    /// Applies the roots and evictions of the newest snapshot.
    fn update_trust(&self, identity: &LocalIdentity, snapshots: &mut watch::Receiver<Option<Arc<Snapshot>>>) {
        let Some(snapshot) = snapshots.borrow_and_update().clone() else {
            return;
        };

        let current = identity.trust.load();
        let same_roots = current
            .roots()
            .iter()
            .map(|root| root.as_ref())
            .eq(snapshot.roots.iter().map(Vec::as_slice));

        let denied: BTreeSet<Fingerprint> = snapshot
            .denied
            .iter()
            .copied()
            .map(Fingerprint::from_bytes)
            .collect();
        if (same_roots && *current.denied() == denied) || snapshot.roots.is_empty() {
            return;
        }

        let roots = snapshot.roots.iter().cloned();
        let denied = snapshot.denied.iter().copied();
        match trust_state(&snapshot.trust_domain, roots, denied, snapshot.version.revision) {
            Ok(trust) => {
                replace(&identity.trust, trust);
                self.changed.notify_one();
            }
            Err(error) => tracing::warn!(
                error,
                "the snapshot's roots are unusable; keeping the current ones"
            ),
        }
    }
}

fn replace(store: &TrustStore, trust: TrustState) {
    if let Err(error) = store.replace(trust) {
        tracing::error!(%error, "cannot replace the trusted roots; did this process move to another clusterset?");
    }
}

fn trust_state(
    trust_domain: &str,
    roots: impl Iterator<Item = Vec<u8>>,
    denied: impl Iterator<Item = [u8; 32]>,
    revision: u64,
) -> Result<TrustState, String> {
    let trust_domain = TrustDomain::parse(trust_domain).map_err(|error| error.to_string())?;
    let roots = roots.map(CertificateDer::from).collect();
    let denied = denied.map(Fingerprint::from_bytes).collect();
    TrustState::new(trust_domain, roots, denied, revision).map_err(|error| error.to_string())
}

fn fingerprint(line: &str) -> Option<Fingerprint> {
    let bytes = HEXLOWER.decode(line.trim().as_bytes()).ok()?;
    Some(Fingerprint::from_bytes(bytes.try_into().ok()?))
}
