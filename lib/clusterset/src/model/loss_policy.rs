//! What an export asks for when its cluster is lost.

use std::str::FromStr;

/// The annotation of a ServiceExport that sets its [`LossPolicy`].
pub const ON_LOSS_ANNOTATION: &str = "tombolo.io/on-loss";

/// When to stop using a cluster's endpoints after its lease, the link to it, or both are lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LossPolicy {
    /// Never withdraw the endpoints: they remain the last resort.
    Keep,
    /// Use the endpoints as last resort while the link is lost. Withdraw them after both lease and link were lost for a grace
    /// period.
    #[default]
    Degrade,
    /// Withdraw the endpoints as soon as the lease or the link is lost.
    Withdraw,
}

impl LossPolicy {
    /// The value in the annotation and the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Degrade => "degrade",
            Self::Withdraw => "withdraw",
        }
    }
}

/// [`ON_LOSS_ANNOTATION`] has an unknown value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{ON_LOSS_ANNOTATION} is '{0}'; use keep, degrade or withdraw")]
pub struct UnknownLossPolicy(String);

impl FromStr for LossPolicy {
    type Err = UnknownLossPolicy;

    fn from_str(text: &str) -> Result<Self, UnknownLossPolicy> {
        let known = [Self::Keep, Self::Degrade, Self::Withdraw];
        let named = known.into_iter().find(|policy| policy.as_str() == text);
        named.ok_or_else(|| UnknownLossPolicy(text.to_owned()))
    }
}
