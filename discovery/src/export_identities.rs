//! UID and creation time of exports whose objects have none. The agent assigns both when it first sees an export, and keeps them
//! until the export is deleted.
//!
//! Pure: the caller must store [`ExportIdentities`] before it publishes them. In Kubernetes, the API server sets UID and creation
//! time, so [`ExportIdentities`] stays empty.

use std::collections::{BTreeMap, BTreeSet};

use rand::{Rng, RngExt};
use serde::{Deserialize, Serialize};
use tombolo_clusterset::ServiceKey;

use crate::manifest::{ExportManifest, Manifests};

/// The identity of one export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportIdentity {
    /// Changes if the export is deleted and created again.
    pub uid: String,
    /// Creation time from the object, or when the agent first saw the export; milliseconds since the Unix epoch.
    pub created_ms: u64,
}

/// All assigned identities: the content of `exports.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportIdentities {
    /// Version of this format.
    pub version: u32,
    /// By service.
    pub exports: BTreeMap<ServiceKey, ExportIdentity>,
}

/// Format version that this build reads and writes.
pub const EXPORT_IDENTITIES_VERSION: u32 = 1;

impl ExportIdentities {
    /// Updates the identities of the services in `keys`. A new export gets the values that its object lacks. A deleted export
    /// loses its identity, because an export that is created again is a new one (KEP-1645 uses the ServiceExport's
    /// `creationTimestamp`). Returns the services whose identity changed.
    pub fn update(
        &mut self,
        manifests: &Manifests,
        keys: &BTreeSet<ServiceKey>,
        now_ms: u64,
        rng: &mut impl Rng,
    ) -> Vec<ServiceKey> {
        self.version = EXPORT_IDENTITIES_VERSION;
        let mut changed = Vec::new();
        for key in keys {
            let export = manifests.exports.get(key);
            let Some(export) = export.filter(|export| identity_in_object(export).is_none()) else {
                changed.extend(self.exports.remove(key).map(|_| key.clone()));
                continue;
            };
            let seen = self.exports.get(key);
            let uid = export.uid.clone().or_else(|| seen.map(|seen| seen.uid.clone()));
            let same_life = seen.is_some_and(|seen| uid.as_ref() == Some(&seen.uid));
            let first_seen = seen.filter(|_| same_life).map(|seen| seen.created_ms);
            let identity = ExportIdentity {
                uid: uid.unwrap_or_else(|| new_uid(rng)),
                created_ms: export.created_ms.or(first_seen).unwrap_or(now_ms),
            };
            if seen != Some(&identity) {
                self.exports.insert(key.clone(), identity);
                changed.push(key.clone());
            }
        }
        changed
    }

    /// The identity of `export`. None if it was not assigned yet.
    #[must_use]
    pub fn of(&self, export: &ExportManifest) -> Option<ExportIdentity> {
        identity_in_object(export).or_else(|| self.exports.get(&export.key).cloned())
    }
}

/// The identity from the object itself, if it is complete.
fn identity_in_object(export: &ExportManifest) -> Option<ExportIdentity> {
    Some(ExportIdentity {
        uid: export.uid.clone()?,
        created_ms: export.created_ms?,
    })
}

/// A random UUID (RFC 9562 §5.4, version 4).
fn new_uid(rng: &mut impl Rng) -> String {
    let bits: u128 = rng.random();
    let bits = bits & !(0xf << 76) & !(0x3 << 62) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    let a = &hex[..8];
    let b = &hex[8..12];
    let c = &hex[12..16];
    let d = &hex[16..20];
    let e = &hex[20..];
    format!("{a}-{b}-{c}-{d}-{e}")
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::manifest::{ManifestFile, read};

    fn manifests(meta: &str) -> Manifests {
        let text = format!(
            "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {{name: web, namespace: shop{meta}}}\n"
        );
        read(&[ManifestFile {
            name: "x".into(),
            content: Ok(text.into_bytes()),
        }])
    }

    fn key() -> ServiceKey {
        ServiceKey::parse("shop/web").unwrap()
    }

    /// Updates the identities at `now_ms`. Returns whether they changed, and the identity of the export.
    fn see(
        book: &mut ExportIdentities,
        manifests: &Manifests,
        now_ms: u64,
    ) -> (bool, Option<ExportIdentity>) {
        let mut rng = StdRng::seed_from_u64(now_ms);
        let changed = book.update(manifests, &BTreeSet::from([key()]), now_ms, &mut rng);
        let export = manifests.exports.get(&key());
        (!changed.is_empty(), export.and_then(|export| book.of(export)))
    }

    #[test]
    fn export_keeps_its_identity_until_it_is_deleted() {
        let mut book = ExportIdentities::default();
        let (changed, first) = see(&mut book, &manifests(""), 1_000);
        let first = first.unwrap();
        assert!(changed);
        assert_eq!(first.created_ms, 1_000);
        assert_eq!((first.uid.len(), &first.uid[14..15]), (36, "4"));
        assert_eq!(
            see(&mut book, &manifests(""), 2_000),
            (false, Some(first.clone())),
            "seen again: nothing changes"
        );
        assert_eq!(see(&mut book, &Manifests::default(), 3_000), (true, None));
        let second = see(&mut book, &manifests(""), 4_000).1.unwrap();
        assert_eq!(second.created_ms, 4_000, "a second life");
        assert_ne!(second.uid, first.uid);
    }

    #[test]
    fn identity_in_the_object_takes_precedence() {
        let mut book = ExportIdentities::default();
        let identity = |uid: &str, created_ms| ExportIdentity {
            uid: uid.into(),
            created_ms,
        };
        let given = ", uid: u-1, creationTimestamp: 1970-01-01T00:00:05Z";
        assert_eq!(
            see(&mut book, &manifests(given), 9_000),
            (false, Some(identity("u-1", 5_000))),
            "nothing to remember"
        );
        let (_, second) = see(&mut book, &manifests(", uid: u-2"), 9_000);
        assert_eq!(
            second,
            Some(identity("u-2", 9_000)),
            "another UID is another life"
        );
        let (_, third) = see(&mut book, &manifests(", uid: u-2"), 9_500);
        assert_eq!(
            third,
            Some(identity("u-2", 9_000)),
            "and one life has one beginning"
        );
    }
}
