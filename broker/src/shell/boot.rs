//! Startup: loads the broker's identity, or creates the clusterset and its first identities.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tombolo_daemon::Seams;
use tombolo_trust::issue::{BROKER_LEAF_TTL, OPERATOR_LEAF_TTL};
use tombolo_trust::shell::files::{FileError, IdentityDir, load_kek};
use tombolo_trust::wrap::{KEK_LEN, Kek};
use tombolo_trust::{
    CertStore, Identity, IssueError, OperatorName, Root, SpiffeError, SpiffeId, Subject, TrustError,
    TrustState, TrustStore, WallClock, new_key_and_csr,
};

use super::authority::{AuthorityError, random, serial, wrap_root};
use super::config::Config;
use super::raft::log_store::{Closed, LogStore, OpenError};
use crate::command::Command;
use crate::stored::{Corrupt, decode_batch, encode_commands};

/// This file exists after the broker has joined a group. An empty log then means that the disk was lost.
const STARTED_FILE: &str = "started";

/// Why a broker cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// A file cannot be read or written.
    #[error("{path}: {source}; check its owner and free space", path = path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The identity directory cannot be read or written.
    #[error(transparent)]
    Identity(#[from] FileError),
    /// There is no identity, and this broker does not create the clusterset.
    #[error("there is no identity in {path}. If broker {id} has run before, its disk was lost: remove it with `tombolo broker remove --id {id}` and add one under a new id. A new broker is added with `tombolo broker add`; only the broker that creates the clusterset has bootstrap = true", path = path.display())]
    NoIdentity {
        /// The configured id.
        id: u64,
        /// The directory.
        path: PathBuf,
    },
    /// `bootstrap = true` without a clusterset name.
    #[error("bootstrap = true needs a clusterset: add clusterset = \"NAME\" to broker.toml")]
    NoName,
    /// The directory holds another broker's identity.
    #[error("{path} holds the identity of {found}, but broker.toml says id = {id}; give each broker its own data_dir", path = path.display())]
    WrongIdentity {
        /// The directory.
        path: PathBuf,
        /// The id in the certificate.
        found: SpiffeId,
        /// The configured id.
        id: u64,
    },
    /// The log is empty, but this broker was already part of a group.
    #[error("broker {id} was already part of a group, but its log {path} is empty: its disk was lost or rolled back. Remove it with `tombolo broker remove --id {id}` and add it under a new id, or restore a back-up", path = path.display())]
    DiskLost {
        /// The configured id.
        id: u64,
        /// The log.
        path: PathBuf,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The certificate authority failed.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// A name in the configuration is invalid.
    #[error(transparent)]
    Name(#[from] SpiffeError),
    /// The stored root certificates are invalid.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The creation of the clusterset was interrupted and left a damaged file.
    #[error("{path}: {source}; empty the data_dir and start again", path = path.display())]
    Creation {
        /// The file.
        path: PathBuf,
        /// The decoding error.
        source: Corrupt,
    },
}

impl From<IssueError> for BootError {
    fn from(error: IssueError) -> Self {
        Self::Authority(error.into())
    }
}

/// The loaded contents of a broker's data directory.
#[derive(Debug)]
pub struct BootState {
    /// The Raft log.
    pub log: LogStore,
    /// Completes when the log is closed.
    pub log_closed: Closed,
    /// The key-encryption key.
    pub kek: Kek,
    /// This broker's certificate and key.
    pub certs: Arc<CertStore>,
    /// The trusted roots and denied keys.
    pub trust: Arc<TrustStore>,
    /// Directory of the broker's identity.
    pub identity: IdentityDir,
    /// The command that creates the clusterset, until it is in the log.
    pub creation: Option<Command>,
}

/// Opens the data directory. Creates the clusterset first if this is the first start with `bootstrap = true`.
///
/// # Errors
/// [`BootError`] says what to do.
pub async fn boot(config: &Config, seams: &Seams) -> Result<BootState, BootError> {
    let disk = &seams.disk;
    disk.create_dir_all(&config.data_dir)
        .await
        .map_err(at(&config.data_dir))?;
    let (log, log_closed) = LogStore::open(&config.log_path(), Arc::clone(disk)).await?;
    let pristine = log.is_pristine();
    let identity = IdentityDir::new(config.identity_path());
    let loaded = match identity.load() {
        Err(FileError::Missing { .. }) if config.bootstrap && pristine => {
            create_clusterset(config, seams, &identity).await?;
            identity.load()?
        }
        Err(FileError::Missing { .. }) => {
            return Err(BootError::NoIdentity {
                id: config.id,
                path: config.identity_path(),
            });
        }
        loaded => loaded?,
    };
    if *loaded.id().subject() != Subject::Broker(config.id) {
        let path = config.identity_path();
        let found = loaded.id().clone();
        return Err(BootError::WrongIdentity {
            path,
            found,
            id: config.id,
        });
    }
    let creation = read_creation(config, seams).await?;
    let has_started = has_started(config, seams).await?;
    if pristine && creation.is_none() && (has_started || config.bootstrap) {
        return Err(BootError::DiskLost {
            id: config.id,
            path: config.log_path(),
        });
    }
    let trust_domain = loaded.id().trust_domain().clone();
    let trust = TrustState::new(trust_domain, identity.load_roots()?, BTreeSet::new(), 0)?;
    Ok(BootState {
        log,
        log_closed,
        kek: load_kek(&config.kek_path())?,
        certs: CertStore::new(loaded),
        trust: TrustStore::with_clock(trust, WallClock::new(seams.wall())),
        identity,
        creation,
    })
}

/// Whether this broker has been part of a group. Only a missing file means no.
async fn has_started(config: &Config, seams: &Seams) -> Result<bool, BootError> {
    let path = config.data_dir.join(STARTED_FILE);
    match seams.disk.read(&path).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(at(&path)(error)),
    }
}

/// Records that this broker is part of a group, and deletes the command that created the clusterset, which is in the
/// log by then.
///
/// # Errors
/// If a file cannot be written or deleted.
pub async fn record_started(config: &Config, seams: &Seams) -> io::Result<()> {
    seams
        .disk
        .write_atomic(&config.data_dir.join(STARTED_FILE), b"1\n".to_vec())
        .await?;
    seams.disk.remove(&config.creation_path()).await
}

/// Creates the root, the first identities, and the command that creates the clusterset. The identity is written last,
/// so that its existence means that everything else exists.
async fn create_clusterset(config: &Config, seams: &Seams, identity: &IdentityDir) -> Result<(), BootError> {
    let name = config.clusterset.clone().ok_or(BootError::NoName)?;
    let now = seams.clock.wall();
    let kek = make_kek(config, seams).await?;
    let root = Root::create(name.as_str(), serial()?, now)?;
    let command = Command::CreateClusterset {
        clusterset: name,
        trust_domain: root.trust_domain().clone(),
        root: wrap_root(&root, &kek)?,
        broker: config.id,
        addresses: config.addresses(),
    };
    let path = config.creation_path();
    seams
        .disk
        .write_atomic(&path, encode_commands(&[command]).to_vec())
        .await
        .map_err(at(&path))?;
    let first = OperatorName::parse(OperatorName::FIRST)?;
    write_operator(config, seams, &root, first, &config.operator_path()).await?;
    issue_broker(config, seams, &root, identity)?;
    tracing::info!(trust_domain = %root.trust_domain(), operator = %config.operator_path().display(), "created the clusterset");
    Ok(())
}

/// Writes an operator's directory: identity, roots, and broker addresses.
pub(super) async fn write_operator(
    config: &Config,
    seams: &Seams,
    root: &Root,
    name: OperatorName,
    directory: &Path,
) -> Result<(), BootError> {
    let id = SpiffeId::operator(root.trust_domain().clone(), name);
    issue_operator(directory, seams, root, &id)?;

    let path = directory.join("brokers.json");
    let brokers = serde_json::json!({
        "trust_domain": root.trust_domain().to_string(),
        "brokers": [config.api.to_string()],
    });
    seams
        .disk
        .write_atomic(&path, format!("{brokers:#}\n").into_bytes())
        .await
        .map_err(at(&path))
}

/// Issues an operator's certificate into `directory`, signed by `root`.
pub(super) fn issue_operator(
    directory: &Path,
    seams: &Seams,
    root: &Root,
    operator: &SpiffeId,
) -> Result<IdentityDir, BootError> {
    let (key, csr) = new_key_and_csr()?;
    let leaf = root.issue_leaf(&csr, operator, serial()?, seams.clock.wall(), OPERATOR_LEAF_TTL)?;
    let directory = IdentityDir::new(directory);
    directory.save_roots(std::slice::from_ref(root.cert()))?;
    directory.save(&[leaf, root.cert().clone()], &key)?;
    Ok(directory)
}

/// Issues this broker's leaf certificate, signed by `root`.
pub(super) fn issue_broker(
    config: &Config,
    seams: &Seams,
    root: &Root,
    identity: &IdentityDir,
) -> Result<Identity, BootError> {
    let id = SpiffeId::broker(root.trust_domain().clone(), config.id);
    let (key, csr) = new_key_and_csr()?;
    let leaf = root.issue_leaf(&csr, &id, serial()?, seams.clock.wall(), BROKER_LEAF_TTL)?;
    identity.save_roots(std::slice::from_ref(root.cert()))?;
    identity.save(&[leaf, root.cert().clone()], &key)?;
    Ok(identity.load()?)
}

async fn make_kek(config: &Config, seams: &Seams) -> Result<Kek, BootError> {
    let path = config.kek_path();
    match load_kek(&path) {
        Err(FileError::Missing { .. }) => {}
        loaded => return Ok(loaded?),
    }
    let bytes = random::<KEK_LEN>()?;
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    seams
        .disk
        .write_atomic(&path, format!("{digits}\n").into_bytes())
        .await
        .map_err(at(&path))?;
    Ok(load_kek(&path)?)
}

async fn read_creation(config: &Config, seams: &Seams) -> Result<Option<Command>, BootError> {
    let path = config.creation_path();
    let bytes = match seams.disk.read(&path).await {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(at(&path)(error)),
    };
    let batch = decode_batch(bytes).map_err(|source| BootError::Creation { path, source })?;
    Ok(batch.commands.into_iter().next())
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> BootError {
    let path = path.to_owned();
    move |source| BootError::File { path, source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::config::Profile;

    #[tokio::test]
    async fn only_a_missing_file_means_that_a_broker_never_started() {
        let directory = tempfile::TempDir::new().unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        let config = Config {
            id: 1,
            clusterset: None,
            api: address,
            peer: address,
            admin: address,
            listen: None,
            data_dir: directory.path().to_owned(),
            bootstrap: false,
            profile: Profile::Lan,
        };
        let seams = Seams::host();
        assert!(!has_started(&config, &seams).await.unwrap());
        // The path exists but is not a readable file.
        let path = directory.path().join(STARTED_FILE);
        std::fs::create_dir(&path).unwrap();
        let refused = has_started(&config, &seams).await.unwrap_err();
        assert!(refused.to_string().contains("started: "), "{refused}");
        std::fs::remove_dir(&path).unwrap();
        record_started(&config, &seams).await.unwrap();
        assert!(has_started(&config, &seams).await.unwrap());
    }
}
