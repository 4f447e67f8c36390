//! Protocol versions. Every stream and RPC has one. Processes of two successive releases work together.

/// The newest version that this program supports.
pub const PROTOCOL_VERSION: u32 = 1;
/// The oldest version that this program supports.
pub const PROTOCOL_VERSION_MIN: u32 = 1;

/// There is no version that both sides support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the peer supports protocol versions {peer_min} to {peer_max}, this program {PROTOCOL_VERSION_MIN} to {PROTOCOL_VERSION}; upgrade the older one"
)]
pub struct NoCommonVersion {
    /// Oldest version that the peer supports.
    pub peer_min: u32,
    /// Newest version that the peer supports.
    pub peer_max: u32,
}

/// Returns the newest version that both sides support.
///
/// # Errors
/// [`NoCommonVersion`] if there is none.
pub fn negotiate(peer_min: u32, peer_max: u32) -> Result<u32, NoCommonVersion> {
    let common = PROTOCOL_VERSION.min(peer_max);
    if common < PROTOCOL_VERSION_MIN || common < peer_min || peer_min > peer_max {
        return Err(NoCommonVersion { peer_min, peer_max });
    }
    Ok(common)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_common_version_is_selected() {
        let table = [
            ((1, 1), Some(1)),
            ((1, 9), Some(1)),
            ((2, 9), None),
            ((0, 0), None),
            ((1, 0), None),
        ];
        for ((min, max), expected) in table {
            assert_eq!(negotiate(min, max).ok(), expected, "{min}..={max}");
        }
    }
}
