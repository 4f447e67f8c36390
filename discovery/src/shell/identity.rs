//! The identity of the cluster: the intermediate certificate on disk, and the leaf certificates that it signs.

mod leaves;
mod machine;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::seam::Seams;
use tombolo_trust::shell::files::{CERT_FILE, FileError, IdentityDir, KEY_FILE, ROOTS_FILE};
use tombolo_trust::state::TrustState;
use tombolo_trust::{
    CertStore, CertificateDer, Identity, IdentityError, Intermediate, IssueError, PrivateKeyDer, Role,
    Serial, SpiffeId, TrustDomain, TrustError, TrustStore, Validity, WallClock, new_key_and_csr,
};

pub use self::leaves::leaf_dirs;
use self::leaves::{Leaves, is_signed_by};
pub use self::machine::{MACHINE_ID_FILE, MachineTie};
use crate::watched::Trust;

/// Directory of the identity in a cluster's data directory.
pub const IDENTITY_DIR: &str = "identity";

/// The membership file: broker addresses and clusterset of this cluster.
pub const MEMBERSHIP_FILE: &str = "membership.json";

/// The files in [`IDENTITY_DIR`], in the order in which a join writes them. The certificate is last: without it, the identity is
/// incomplete and ignored.
pub const IDENTITY_FILES: [&str; 4] = [ROOTS_FILE, MEMBERSHIP_FILE, KEY_FILE, CERT_FILE];

/// Most stored broker addresses. A group has at most five brokers, each with an IP address and a name.
pub const MAX_BROKERS: usize = 16;

/// `identity/membership.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// This cluster.
    pub cluster: ClusterId,
    /// Trust domain of the clusterset.
    pub trust_domain: String,
    /// API addresses of the brokers, "ip:port" or "name:port", from the latest list.
    pub brokers: Vec<String>,
    /// The DNS names by which the cluster joined. It may reach the brokers in no other way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join_names: Vec<HostPort>,
    /// Incarnation of the clusterset when the cluster joined.
    pub incarnation: u64,
}

/// Why the identity cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant's message is its documentation")]
pub enum Error {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path}: {source}; join the cluster again (`tombolo join`)", path = path.display())]
    Membership { path: PathBuf, source: std::io::Error },
    #[error("{path} belongs to cluster {found}, but the configuration says {ours}; use the data_dir of {ours}, or correct `cluster`", path = path.display())]
    OtherCluster {
        path: PathBuf,
        found: ClusterId,
        ours: ClusterId,
    },
    #[error(
        "the certificate of {cluster} is not valid now: it expired while the agent was stopped, or the clock is wrong. Join the cluster again: `tombolo token create --cluster {cluster}`, then `tombolo join --replace`; for a Kubernetes cluster, run `tombolo evict` and `tombolo leave --context … --evicted` first"
    )]
    Expired { cluster: ClusterId },
    #[error("the identity of {cluster} belongs to a machine with another /etc/machine-id, so this one does not use it. In a clone, empty `data_dir`, and join under another name. To move the member here, stop Tombolo on the other machine for good, and delete {path}", path = path.display())]
    OtherMachine { cluster: ClusterId, path: PathBuf },
    #[error("cannot use {path}: {source}; check its owner and mode", path = path.display())]
    MachineId { path: PathBuf, source: std::io::Error },
    #[error("the cluster's intermediate cannot sign: {0}")]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("invalid trust domain of the clusterset: {0}")]
    Domain(#[from] tombolo_trust::SpiffeError),
    #[error(transparent)]
    Cert(#[from] tombolo_trust::CertError),
}

/// The identity of this cluster. Renewals replace its certificates at runtime.
#[derive(Debug)]
pub struct ClusterIdentity {
    data_dir: PathBuf,
    cluster: ClusterId,
    intermediate: ArcSwap<Intermediate>,
    /// The agent's own leaf.
    certs: Arc<CertStore>,
    trust: Arc<TrustStore>,
    leaves: Mutex<Leaves>,
    /// Increases when this process has rewritten an identity file.
    changes: watch::Sender<u64>,
    seams: Seams,
}

impl ClusterIdentity {
    /// Loads the files that `tombolo join` has written, and signs the agent's own leaf. No agent with another data directory may sign
    /// for this cluster, unless [`ClusterIdentity::with_replicas`] is called.
    ///
    /// # Errors
    /// [`Error`] names the file and the remedy.
    pub fn load(data_dir: &Path, cluster: &ClusterId, seams: Seams) -> Result<Self, Error> {
        let dir = IdentityDir::new(data_dir.join(IDENTITY_DIR));
        let (chain, key) = dir.load_chain_and_key()?;
        let cert = chain.first().cloned().ok_or(tombolo_trust::CertError::Missing)?;
        let intermediate = Intermediate::load(cert, &key)?;
        if intermediate.cluster() != cluster {
            let found = intermediate.cluster().clone();
            let ours = cluster.clone();
            return Err(Error::OtherCluster {
                path: dir.path().to_owned(),
                found,
                ours,
            });
        }
        let domain = intermediate.trust_domain().clone();
        let trust = TrustState::new(domain, dir.load_roots()?, BTreeSet::new(), 0)?;
        let trust = TrustStore::with_clock(trust, WallClock::new(seams.wall()));
        let own = own_leaf(&intermediate, &seams).map_err(|error| match error {
            Error::Issue(IssueError::IssuerNotValid) => Error::Expired {
                cluster: cluster.clone(),
            },
            error => error,
        })?;
        Ok(Self {
            data_dir: data_dir.to_owned(),
            cluster: cluster.clone(),
            intermediate: ArcSwap::from_pointee(intermediate),
            certs: CertStore::new(own),
            trust,
            leaves: Mutex::new(Leaves::stored(data_dir)),
            changes: watch::Sender::new(0),
            seams,
        })
    }

    /// Expects that other replicas sign leaves for this cluster too, all with the same `lifetime`.
    #[must_use]
    pub fn with_replicas(self, lifetime: Duration) -> Self {
        *self.leaves.lock() = Leaves::Unknown { lifetime };
        self
    }

    /// A counter that increases when this process has rewritten an identity file.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Records that an identity file was rewritten.
    pub fn record_change(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// The certificate that the agent presents to brokers.
    #[must_use]
    pub fn certs(&self) -> Arc<CertStore> {
        Arc::clone(&self.certs)
    }

    /// The trust store for connections to brokers.
    #[must_use]
    pub fn trust(&self) -> Arc<TrustStore> {
        Arc::clone(&self.trust)
    }

    /// The trust bundle in use, without denied keys: the agent itself does not need them.
    #[must_use]
    pub fn trust_in_use(&self) -> Trust {
        let state = self.trust.load();
        Trust {
            trust_domain: state.trust_domain().to_string(),
            roots: state.roots().iter().map(|root| root.to_vec()).collect(),
            revision: state.revision(),
            ..Trust::default()
        }
    }

    /// The clusterset's trust domain.
    #[must_use]
    pub fn trust_domain(&self) -> TrustDomain {
        self.intermediate.load().trust_domain().clone()
    }

    /// Id of this cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterId {
        &self.cluster
    }

    /// Validity of the intermediate.
    ///
    /// # Errors
    /// If its times cannot be read.
    pub fn validity(&self) -> Result<Validity, Error> {
        Ok(self.intermediate.load().validity()?)
    }

    /// Signs a leaf certificate for a process or a pod of this cluster. Returns the chain: leaf, then intermediate.
    ///
    /// # Errors
    /// If the signing request is invalid, or if the intermediate is not valid now.
    pub fn issue(
        &self,
        csr: &[u8],
        id: &SpiffeId,
        ttl: Duration,
    ) -> Result<Vec<CertificateDer<'static>>, IssueError> {
        // Locked until the leaf is recorded, so that `lagging` never misses one of the old intermediate.
        let mut leaves = self.leaves.lock();
        let chain = issue(&self.intermediate.load(), &self.seams, csr, id, ttl)?;
        leaves.record(id, &chain, ttl);
        Ok(chain)
    }

    /// Describes what may still use the old root during a rotation. Empty if nothing does.
    #[must_use]
    pub fn lagging(&self) -> String {
        if self.trust.load().roots().len() < 2 {
            return String::new();
        }
        let leaves = self.leaves.lock();
        if !self.is_signed_by_newest_root() {
            return "the cluster's intermediate was signed by the old root".to_owned();
        }
        match (self.newest_root(), self.validity()) {
            (Some(newest), Ok(intermediate)) => {
                leaves.under_older_root(&newest, intermediate, self.seams.clock.wall())
            }
            (None, _) => String::new(),
            (_, Err(error)) => error.to_string(),
        }
    }

    /// Renews the agent's own leaf.
    ///
    /// # Errors
    /// If the intermediate is not valid now.
    pub fn renew_own_leaf(&self) -> Result<(), Error> {
        self.certs
            .replace(own_leaf(&self.intermediate.load(), &self.seams)?);
        Ok(())
    }

    /// Installs the broker's trust bundle in memory and on disk.
    ///
    /// # Errors
    /// If it belongs to another trust domain or cannot be used. The previous bundle then stays in use.
    pub fn install_trust(&self, trust: &Trust) -> Result<(), Error> {
        let roots: Vec<CertificateDer<'static>> =
            trust.roots.iter().cloned().map(CertificateDer::from).collect();
        let domain = TrustDomain::parse(&trust.trust_domain)?;
        // The denied keys are keys of cluster intermediates. The agent connects only to brokers, so it does not need them.
        let state = TrustState::new(domain, roots.clone(), BTreeSet::new(), trust.revision)?;
        let same_roots = self.trust.load().roots() == roots.as_slice();
        self.trust.replace(state)?;
        if !same_roots {
            IdentityDir::new(self.data_dir.join(IDENTITY_DIR)).save_roots(&roots)?;
            self.record_change();
        }
        Ok(())
    }

    /// Installs a renewed intermediate on disk and in memory.
    ///
    /// # Errors
    /// If it does not belong to `key` or to this cluster, or cannot be written. The previous one then stays in use.
    pub fn install_intermediate(
        &self,
        cert: CertificateDer<'static>,
        key: &PrivateKeyDer<'_>,
    ) -> Result<(), Error> {
        let renewed = Intermediate::load(cert.clone(), key)?;
        let dir = IdentityDir::new(self.data_dir.join(IDENTITY_DIR));
        self.check_own(&renewed, &dir)?;
        let own = own_leaf(&renewed, &self.seams)?;
        dir.save(&[cert], key)?;
        self.record_change();
        self.swap(renewed, own);
        Ok(())
    }

    /// Loads the identity files again, after another replica of this agent has renewed the intermediate.
    ///
    /// # Errors
    /// If the files do not match each other or this cluster. The previous identity then stays in use.
    pub fn reload(&self) -> Result<(), Error> {
        let dir = IdentityDir::new(self.data_dir.join(IDENTITY_DIR));
        let (chain, key) = dir.load_chain_and_key()?;
        let cert = chain.first().cloned().ok_or(tombolo_trust::CertError::Missing)?;
        if *self.intermediate.load().cert() == cert {
            return Ok(());
        }
        let written = Intermediate::load(cert, &key)?;
        self.check_own(&written, &dir)?;
        let own = own_leaf(&written, &self.seams)?;
        self.swap(written, own);
        Ok(())
    }

    fn check_own(&self, intermediate: &Intermediate, dir: &IdentityDir) -> Result<(), Error> {
        if intermediate.cluster() == &self.cluster {
            return Ok(());
        }
        Err(Error::OtherCluster {
            path: dir.path().to_owned(),
            found: intermediate.cluster().clone(),
            ours: self.cluster.clone(),
        })
    }

    fn swap(&self, renewed: Intermediate, own: Identity) {
        // No leaf of the old intermediate is issued from here on.
        let _leaves = self.leaves.lock();
        self.intermediate.store(Arc::new(renewed));
        self.certs.replace(own);
    }

    /// Whether the newest root signed the intermediate. False during a root rotation, until the intermediate is renewed.
    #[must_use]
    pub fn is_signed_by_newest_root(&self) -> bool {
        let now = self.seams.clock.wall();
        self.newest_root()
            .is_none_or(|newest| is_signed_by(&newest, self.certs.load().chain(), now))
    }

    /// Trust in nothing but the newest root.
    fn newest_root(&self) -> Option<TrustState> {
        let state = self.trust.load();
        let newest = state.roots().last().cloned()?;
        TrustState::new(state.trust_domain().clone(), vec![newest], BTreeSet::new(), 0).ok()
    }
}

fn issue(
    intermediate: &Intermediate,
    seams: &Seams,
    csr: &[u8],
    id: &SpiffeId,
    ttl: Duration,
) -> Result<Vec<CertificateDer<'static>>, IssueError> {
    let serial = Serial::from_random(seams.entropy.rng().random());
    let leaf = intermediate.issue_leaf(csr, id, serial, seams.clock.wall(), ttl)?;
    Ok(vec![leaf, intermediate.cert().clone()])
}

fn own_leaf(intermediate: &Intermediate, seams: &Seams) -> Result<Identity, Error> {
    let id = SpiffeId::role(
        intermediate.trust_domain().clone(),
        intermediate.cluster().clone(),
        Role::Agent,
    );
    let (key, csr) = new_key_and_csr()?;
    let chain = issue(intermediate, seams, &csr, &id, tombolo_trust::issue::LEAF_TTL)?;
    Ok(Identity::new(chain, &key)?)
}

/// Path of the membership file in a data directory.
#[must_use]
pub fn membership_path(data_dir: &Path) -> PathBuf {
    data_dir.join(IDENTITY_DIR).join(MEMBERSHIP_FILE)
}

/// Reads `identity/membership.json`.
///
/// # Errors
/// [`Error::Membership`].
pub async fn load_membership(data_dir: &Path, seams: &Seams) -> Result<Membership, Error> {
    let path = membership_path(data_dir);
    let failed = |source| Error::Membership {
        path: path.clone(),
        source,
    };
    let bytes = seams.disk.read(&path).await.map_err(failed)?;
    serde_json::from_slice(&bytes).map_err(|error| failed(error.into()))
}

/// Writes `identity/membership.json`.
///
/// # Errors
/// [`Error::Membership`].
pub async fn save_membership(data_dir: &Path, membership: &Membership, seams: &Seams) -> Result<(), Error> {
    let path = membership_path(data_dir);
    let failed = |source| Error::Membership {
        path: path.clone(),
        source,
    };
    let bytes = serde_json::to_vec_pretty(membership).map_err(|error| failed(error.into()))?;
    seams.disk.write_atomic(&path, bytes).await.map_err(failed)
}

#[cfg(test)]
mod tests;
