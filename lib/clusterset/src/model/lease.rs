//! A cluster's heartbeat at the brokers.

/// The lease of a cluster at the brokers, as this cluster knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lease {
    /// Renewed in time.
    Alive,
    /// Expired: the brokers have committed the loss, and this cluster's data is confirmed by a quorum.
    Lost,
    /// No broker can be reached, so the state of the cluster's lease is unknown.
    #[default]
    Unknown,
}

impl Lease {
    /// The text in `status` and `explain`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }
}
