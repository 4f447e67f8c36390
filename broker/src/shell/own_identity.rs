//! Keeps this broker's certificate and trusted roots up to date with the group's.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};
use tombolo_daemon::supervise::TaskResult;
use tombolo_daemon::{Seams, Shutdown};
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::{CertStore, Identity, OperatorName, TrustStore, Usage, verify_chain};

use super::authority::{Authority, trust_state};
use super::boot;
use super::config::Config;
use super::raft::group::Group;
use super::raft::types::Addresses;
use crate::command::Command;
use crate::state::Trust;
use crate::stored::CommandResult;

/// Interval of the checks for certificates that are due for renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Creates the clusterset if requested, and keeps this broker's certificate and trusted roots up to date.
pub(super) struct OwnIdentity {
    pub(super) config: Config,
    pub(super) seams: Seams,
    pub(super) group: Arc<Group>,
    pub(super) authority: Arc<Authority>,
    pub(super) certs: Arc<CertStore>,
    pub(super) trust: Arc<TrustStore>,
    pub(super) folder: IdentityDir,
}

impl OwnIdentity {
    pub(super) async fn run(self, creation: Option<Command>, shutdown: Shutdown) -> TaskResult {
        let mut applied = self.group.replica().applied();
        // The hourly check is needed because a certificate becomes due for renewal without any change of the state.
        let mut ticker = tokio::time::interval(CHECK_INTERVAL);
        let mut is_due = false;
        let mut started = false;
        let mut own_operator_revision = None;
        if let Some(command) = creation {
            tokio::select! {
                () = shutdown.drain() => return Ok(()),
                created = self.create_clusterset(command) => created?,
            }
        }
        loop {
            applied.borrow_and_update();
            if !started && self.group.replica().read(|state| state.incarnation != 0) {
                // Check the key-encryption key now, instead of weeks later when this broker first needs it.
                if let Some(trust) = self.group.replica().read(|state| state.trust.clone()) {
                    self.authority.root(&trust)?;
                }
                boot::record_started(&self.config, &self.seams).await?;
                started = true;
            }
            self.update_trust_and_certificate()?;

            let revision = self.trust.load().revision();
            if started
                && (is_due || own_operator_revision != Some(revision))
                && let Err(error) = self.write_own_operators().await
            {
                tracing::warn!(%error, "cannot write the identities of this broker's operators; retrying in an hour");
            }
            own_operator_revision = started.then_some(revision);

            if started
                && std::mem::take(&mut is_due)
                && let Err(error) = self.renew_operator_certificate()
            {
                tracing::warn!(%error, "cannot renew the first operator's certificate; retrying in an hour");
            }
            tokio::select! {
                () = shutdown.drain() => return Ok(()),
                changed = applied.changed() => changed?,
                _ = ticker.tick() => is_due = true,
            }
        }
    }

    async fn create_clusterset(&self, command: Command) -> TaskResult {
        let nodes = BTreeMap::from([(self.config.id, Addresses::from(&self.config.addresses()))]);
        match self.group.raft().initialize(nodes).await {
            // The broker was restarted after this step.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(error.into()),
        }
        let decided = self.group.propose(vec![command]).await?;
        if let Some(CommandResult::Refused { message, .. }) = decided.outcomes.first() {
            tracing::info!(reason = message, "the clusterset already exists in the log");
        }
        Ok(())
    }

    /// Keeps the identities of two operators on this broker's disk: for the installer, which so needs no stored credential, and for
    /// scheduled drills. The disk already has the root key.
    async fn write_own_operators(&self) -> TaskResult {
        let config = &self.config;

        self.write_operator(OperatorName::of_broker(config.id), config.own_operator_path())
            .await?;
        self.write_operator(
            OperatorName::for_drills_of_broker(config.id),
            config.drill_operator_path(),
        )
        .await
    }

    /// Only this broker renews the certificate in `path`, so it does that as soon as the root changes.
    async fn write_operator(&self, name: OperatorName, path: PathBuf) -> TaskResult {
        let Some(trust) = self.group.replica().read(|state| state.trust.clone()) else {
            return Ok(());
        };
        let folder = IdentityDir::new(path);

        if !folder
            .load()
            .is_ok_and(|identity| self.is_current(&identity, &trust))
        {
            let root = self.authority.root(&trust)?;
            boot::write_operator(&self.config, &self.seams, &root, name, folder.path()).await?;
        }

        let roots = self.trust.load().roots().to_vec();
        if folder.load_roots()? != roots {
            folder.save_roots(&roots)?;
        }
        Ok(())
    }

    /// Renews the first operator's certificate, if this broker created one, so that the output of `tombolo broker
    /// credential` stays valid for years. It does not renew at once when the root changes, because the operator who
    /// rotates the root renews certificates too, possibly in this directory.
    fn renew_operator_certificate(&self) -> TaskResult {
        let folder = IdentityDir::new(self.config.operator_path());
        let (Ok(identity), Some(trust)) = (
            folder.load(),
            self.group.replica().read(|state| state.trust.clone()),
        ) else {
            return Ok(());
        };
        let now = self.seams.clock.wall();
        let is_valid = identity.chain().split_first().is_some_and(|(leaf, extra)| {
            verify_chain(leaf, extra, now, &self.trust.load(), Usage::Client).is_ok()
        });
        if is_valid && !identity.validity().renew_in(now, 0).is_zero() {
            return Ok(());
        }
        let root = self.authority.root(&trust)?;
        boot::issue_operator(folder.path(), &self.seams, &root, identity.id())?
            .save_roots(self.trust.load().roots())?;
        tracing::info!(folder = %folder.path().display(), "renewed the first operator's certificate");
        Ok(())
    }

    /// Takes over the group's trust settings, and issues a new leaf certificate if the root has changed or the leaf
    /// is due for renewal.
    fn update_trust_and_certificate(&self) -> TaskResult {
        let Some(trust) = self.group.replica().read(|state| {
            let known = self.trust.load().revision();
            state
                .trust
                .clone()
                .filter(|trust| trust.revision != known || self.needs_leaf(trust))
        }) else {
            return Ok(());
        };
        let new_trust = trust_state(&trust)?;
        self.folder.save_roots(new_trust.roots())?;
        self.trust.replace(new_trust)?;
        if self.needs_leaf(&trust) {
            let root = self.authority.root(&trust)?;
            let identity = boot::issue_broker(&self.config, &self.seams, &root, &self.folder)?;
            self.folder.save_roots(self.trust.load().roots())?;
            tracing::info!(id = %identity.id(), "issued a new certificate for this broker");
            self.certs.replace(identity);
        }
        Ok(())
    }

    fn needs_leaf(&self, trust: &Trust) -> bool {
        !self.is_current(&self.certs.load(), trust)
    }

    /// Whether the signing root has issued `identity`, and it is not due for renewal.
    fn is_current(&self, identity: &Identity, trust: &Trust) -> bool {
        let has_signing_root = identity
            .chain()
            .get(1)
            .is_some_and(|root| root.as_ref() == trust.signing.certificate.as_ref());
        // Brokers sign their own leaf certificates, so their renewals do not need to be spread over time.
        has_signing_root && !identity.validity().renew_in(self.seams.clock.wall(), 0).is_zero()
    }
}
