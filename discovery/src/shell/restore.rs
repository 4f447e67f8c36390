//! Loads the state that an earlier process of the agent stored.

use std::path::Path;

use ipnet::IpNet;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::seam::Seams;

use super::agent::{CACHE_FILE, EXPORT_IDENTITIES_FILE, VIPS_FILE};
use super::error::Error;
use crate::cache;
use crate::export_identities::{EXPORT_IDENTITIES_VERSION, ExportIdentities};
use crate::reconcile::SavedState;
use crate::vip::{VIPS_VERSION, VipBook, VipRecord};
use crate::watched::WatchState;

/// Loads the assigned virtual IPs from `vips.json`.
pub(super) async fn restore_vips(
    data_dir: &Path,
    ranges: Vec<IpNet>,
    seams: &Seams,
) -> Result<VipBook, Error> {
    let path = data_dir.join(VIPS_FILE);
    match read_json::<VipRecord>(&path, seams).await? {
        Some(record) if record.version > VIPS_VERSION => {
            Err(newer_format(&path, record.version, VIPS_VERSION))
        }
        Some(record) => Ok(VipBook::restore(ranges, record)),
        None => Ok(VipBook::new(ranges)),
    }
}

/// Loads `exports.json` and the cached state of the clusterset.
pub(super) async fn restore(
    data_dir: &Path,
    cluster: &ClusterId,
    trust_domain: &str,
    seams: &Seams,
) -> Result<SavedState, Error> {
    let path = data_dir.join(EXPORT_IDENTITIES_FILE);
    let identities = read_json::<ExportIdentities>(&path, seams)
        .await?
        .unwrap_or_default();
    if identities.version > EXPORT_IDENTITIES_VERSION {
        return Err(newer_format(&path, identities.version, EXPORT_IDENTITIES_VERSION));
    }
    let path = data_dir.join(CACHE_FILE);
    let Some(bytes) = read_file(&path, seams).await? else {
        return Ok(SavedState {
            identities,
            ..SavedState::default()
        });
    };
    match cache::decode(cluster, &bytes) {
        Ok(cached) if cached.watched.trust.trust_domain != trust_domain => {
            tracing::error!(path = %path.display(), cached_trust_domain = cached.watched.trust.trust_domain, trust_domain, "the cache belongs to another clusterset and is ignored; the agent needs a broker to import services");
            Ok(SavedState {
                identities,
                ..SavedState::default()
            })
        }
        Ok(cached) => {
            let watched = &cached.watched;
            tracing::info!(
                incarnation = watched.incarnation,
                revision = watched.revision,
                members = watched.members.len(),
                services = watched.records.len(),
                left_out = cached.left_out,
                "starting from the cached state of the clusterset"
            );
            let watch = WatchState::restored(cached.watched, cached.confirmed_unix_ms);
            Ok(SavedState {
                identities,
                watch,
                local: cached.local,
                proven: cached.proven,
                outages: cached.outages,
            })
        }
        Err(error) => {
            tracing::error!(path = %path.display(), %error, "the cached state of the clusterset cannot be used; the agent needs a broker to import services");
            Ok(SavedState {
                identities,
                ..SavedState::default()
            })
        }
    }
}

fn newer_format(path: &Path, found: u32, known: u32) -> Error {
    let reason = format!("it has format {found}, but this build supports only {known}; run the newer build");
    Error::Damaged {
        path: path.to_owned(),
        reason,
    }
}

async fn read_file(path: &Path, seams: &Seams) -> Result<Option<Vec<u8>>, Error> {
    match seams.disk.read(path).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Disk {
            path: path.to_owned(),
            source,
        }),
    }
}

async fn read_json<T: serde::de::DeserializeOwned>(path: &Path, seams: &Seams) -> Result<Option<T>, Error> {
    let Some(bytes) = read_file(path, seams).await? else {
        return Ok(None);
    };
    let parsed = serde_json::from_slice(&bytes);
    parsed.map(Some).map_err(|error| Error::Damaged {
        path: path.to_owned(),
        reason: error.to_string(),
    })
}
