//! The state of the clusterset on disk. With it, an agent can start without a reachable broker.
//!
//! ```text
//! "TOMBOLO\n"  8 bytes
//! version      u32, big endian: CACHE_VERSION
//! checksum     u32, big endian: CRC-32C of everything after it
//! head         length-prefixed SnapshotMeta: cluster, version (with its local part), confirmed_unix_ms
//! entries      length-prefixed v1.Entry until the end; no drills
//! ```
//! The entries have the format of the watch stream. A build skips entries that it does not know.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use tombolo_clusterset::{ClusterId, ServiceKey};
use tombolo_wire::v1;

use crate::outages::Outages;
use crate::watched::{Changes, ClustersetState};

/// Format version that this build reads and writes.
pub const CACHE_VERSION: u32 = 1;

const MAGIC: &[u8; 8] = b"TOMBOLO\n";
const HEAD_LEN: usize = 16;

/// The content of the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheContents {
    /// The state.
    pub watched: ClustersetState,
    /// When a broker last confirmed it, milliseconds since the Unix epoch.
    pub confirmed_unix_ms: u64,
    /// Local part of the last snapshot's version.
    pub local: u64,
    /// Clusters of the same network to which a tunnel has been up.
    pub proven: BTreeSet<ClusterId>,
    /// The services that have outages.
    pub outages: BTreeMap<ServiceKey, Outages>,
    /// Number of entries that were skipped because they are invalid for this build.
    pub left_out: usize,
}

/// Why the cache cannot be used. The agent then starts without one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CacheError {
    /// The file is not a cache.
    #[error("it is not a snapshot cache; remove it")]
    NotACache,
    /// The cache has another format version.
    #[error(
        "it has format {found}, but this build reads {CACHE_VERSION}; the agent replaces it when a broker answers"
    )]
    Version {
        /// The format version of the file.
        found: u32,
    },
    /// The content was changed.
    #[error("its checksum does not match; it was damaged on disk")]
    Damaged,
    /// The cache belongs to another cluster.
    #[error("it belongs to cluster {found}, but this is cluster {ours}; remove it")]
    OtherCluster {
        /// The cluster in the file.
        found: String,
        /// This cluster.
        ours: ClusterId,
    },
}

/// The metadata at the start of the cache.
#[derive(Debug, Clone, Copy)]
pub struct CacheHeader<'a> {
    /// The cluster that the cache belongs to.
    pub cluster: &'a ClusterId,
    /// When a broker last confirmed the state, milliseconds since the Unix epoch.
    pub confirmed_unix_ms: u64,
    /// Local part of the last snapshot's version.
    pub local: u64,
    /// Clusters of the same network to which a tunnel has been up.
    pub proven: &'a BTreeSet<ClusterId>,
    /// The services that have outages.
    pub outages: &'a [(&'a ServiceKey, &'a Outages)],
}

/// Encodes the cache.
#[must_use]
pub fn encode(head: &CacheHeader<'_>, watched: &ClustersetState) -> Vec<u8> {
    let version = v1::Version {
        incarnation: watched.incarnation,
        revision: watched.revision,
        local: head.local,
    };
    let head = v1::SnapshotMeta {
        version: Some(version),
        cluster: head.cluster.to_string(),
        fresh: false,
        confirmed_unix_ms: head.confirmed_unix_ms,
        proven: head.proven.iter().map(ToString::to_string).collect(),
        needs: 0,
        outages: head
            .outages
            .iter()
            .map(|(key, outages)| format!("{key} {}", outages.to_text()))
            .collect(),
    };
    let mut body = head.encode_length_delimited_to_vec();
    for entry in watched.to_entries() {
        body.extend(entry.encode_length_delimited_to_vec());
    }
    let mut bytes = Vec::with_capacity(HEAD_LEN + body.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&CACHE_VERSION.to_be_bytes());
    bytes.extend_from_slice(&crc32c(&body).to_be_bytes());
    bytes.extend(body);
    bytes
}

/// Decodes the cache of `cluster`.
///
/// # Errors
/// [`CacheError`].
pub fn decode(cluster: &ClusterId, bytes: &[u8]) -> Result<CacheContents, CacheError> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(CacheError::NotACache)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or(CacheError::Damaged)?;
    let found = u32::from_be_bytes(*version);
    if found != CACHE_VERSION {
        return Err(CacheError::Version { found });
    }
    let (checksum, mut body) = rest.split_first_chunk::<4>().ok_or(CacheError::Damaged)?;
    if crc32c(body) != u32::from_be_bytes(*checksum) {
        return Err(CacheError::Damaged);
    }
    let head = v1::SnapshotMeta::decode_length_delimited(&mut body).map_err(|_| CacheError::Damaged)?;
    if head.cluster != cluster.as_str() {
        return Err(CacheError::OtherCluster {
            found: head.cluster,
            ours: cluster.clone(),
        });
    }
    let proven = head.proven.iter().filter_map(|id| ClusterId::parse(id).ok());
    let proven = proven.collect();
    let outages = head.outages.iter().filter_map(|line| {
        let (key, text) = line.split_once(' ')?;
        Some((key.parse().ok()?, Outages::from_text(text)))
    });
    let outages = outages.collect();
    let version = head.version.unwrap_or_default();
    let mut watched = ClustersetState {
        incarnation: version.incarnation,
        revision: version.revision,
        ..ClustersetState::default()
    };
    let mut left_out = 0;
    while !body.is_empty() {
        let entry = v1::Entry::decode_length_delimited(&mut body).map_err(|_| CacheError::Damaged)?;
        left_out += usize::from(watched.apply(&entry, &mut Changes::default()).is_err());
    }
    Ok(CacheContents {
        watched,
        confirmed_unix_ms: head.confirmed_unix_ms,
        local: version.local,
        proven,
        outages,
        left_out,
    })
}

/// CRC-32C (RFC 3720 §B.4), half a byte at a time. Too short to need a crate.
fn crc32c(bytes: &[u8]) -> u32 {
    const TABLE: [u32; 16] = {
        let mut table = [0; 16];
        let mut at = 0;
        while at < 16 {
            let mut crc = at as u32;
            let mut bit = 0;
            while bit < 4 {
                crc = if crc & 1 == 1 {
                    (crc >> 1) ^ 0x82f6_3b78
                } else {
                    crc >> 1
                };
                bit += 1;
            }
            table[at] = crc;
            at += 1;
        }
        table
    };
    let step = |crc: u32, nibble: u32| TABLE[((crc ^ nibble) & 0xf) as usize] ^ (crc >> 4);
    !bytes.iter().fold(!0, |crc, byte| {
        step(step(crc, u32::from(byte & 0xf)), u32::from(byte >> 4))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterId {
        ClusterId::parse("here").unwrap()
    }

    fn encoded_sample() -> Vec<u8> {
        let head = CacheHeader {
            cluster: &cluster(),
            confirmed_unix_ms: 77,
            local: 5,
            proven: &BTreeSet::from([cluster()]),
            outages: &[(&"shop/web".parse().unwrap(), &Outages::from_text("here=4@5"))],
        };
        encode(&head, &sample())
    }

    fn sample() -> ClustersetState {
        let mut watched = ClustersetState {
            incarnation: 2,
            revision: 40,
            ..ClustersetState::default()
        };
        watched.trust.trust_domain = "demo-aaaa2222".to_owned();
        watched.trust.roots = vec![vec![1, 2, 3]];
        watched.trust.denied = vec![[7; 32]];
        watched.brokers = vec!["127.10.0.1:7400".to_owned()];
        watched
    }

    #[test]
    fn the_checksum_is_crc_32c() {
        assert_eq!(
            crc32c(b"123456789"),
            0xe306_9283,
            "check value from the CRC catalogue"
        );
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa, "RFC 3720 §B.4");
    }

    #[test]
    fn cache_round_trips() {
        let bytes = encoded_sample();
        let cached = decode(&cluster(), &bytes).unwrap();
        assert_eq!(
            cached,
            CacheContents {
                watched: sample(),
                confirmed_unix_ms: 77,
                local: 5,
                proven: BTreeSet::from([cluster()]),
                outages: [("shop/web".parse().unwrap(), Outages::from_text("here=4@5"))].into(),
                left_out: 0
            }
        );
    }

    #[test]
    fn damaged_or_truncated_cache_is_rejected() {
        let bytes = encoded_sample();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert!(decode(&cluster(), &damaged).is_err(), "byte {at}");
            assert!(decode(&cluster(), &bytes[..at]).is_err(), "cut at {at}");
        }
        let other = ClusterId::parse("there").unwrap();
        let error = decode(&other, &bytes).unwrap_err();
        assert_eq!(
            error.to_string(),
            "it belongs to cluster here, but this is cluster there; remove it"
        );
    }
}
