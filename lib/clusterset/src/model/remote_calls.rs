//! How many calls of other clusters an export takes at once. [`receiver`](crate::balance::receiver) has the rule.

use std::fmt;
use std::str::FromStr;

use crate::model::name::excerpt;

/// The annotation of a ServiceExport that sets its [`RemoteCalls`]. It holds only for the cluster of that export.
pub const REMOTE_CALLS_ANNOTATION: &str = "tombolo.io/remote-calls-per-pod";

/// The value that states the default.
const UNLIMITED: &str = "unlimited";

/// The smallest cap above zero, and the largest. A pod's sidecar accepts fewer connections than that.
const CAP_MIN: f64 = 0.001;
const CAP_MAX: f64 = 100_000.0;

/// The limit for the open calls of other clusters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RemoteCalls {
    /// There is no limit.
    #[default]
    Unlimited,
    /// The export states a cap.
    Capped {
        /// Thousandths of a call for each ready pod.
        milli_per_pod: u32,
    },
}

/// [`REMOTE_CALLS_ANNOTATION`] has an invalid value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{REMOTE_CALLS_ANNOTATION} is '{0}'; use a number of open calls up to {CAP_MAX}, such as \"8\" or \"0.5\", or \"{UNLIMITED}\""
)]
pub struct InvalidRemoteCalls(String);

impl RemoteCalls {
    /// The stated cap for each ready pod.
    #[must_use]
    pub fn cap_per_pod(self) -> Option<f64> {
        match self {
            Self::Capped { milli_per_pod } => Some(f64::from(milli_per_pod) / 1000.0),
            Self::Unlimited => None,
        }
    }
}

/// What to do about a `standby` that may get more calls than it can serve.
#[must_use]
pub fn cap_advice(standby: &impl fmt::Display) -> String {
    format!(
        "if {standby} is overloaded, add pods there, or set `{REMOTE_CALLS_ANNOTATION}` of its ServiceExport to two thirds of a pod's workers"
    )
}

impl fmt::Display for RemoteCalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cap_per_pod() {
            Some(cap) => cap.fmt(f),
            None => f.pad(UNLIMITED),
        }
    }
}

impl FromStr for RemoteCalls {
    type Err = InvalidRemoteCalls;

    fn from_str(text: &str) -> Result<Self, InvalidRemoteCalls> {
        if text.trim().eq_ignore_ascii_case(UNLIMITED) {
            return Ok(Self::Unlimited);
        }

        let cap = text.trim().parse::<f64>().ok();
        let cap = cap
            .filter(|cap| *cap == 0.0 || (CAP_MIN..=CAP_MAX).contains(cap))
            .ok_or_else(|| InvalidRemoteCalls(excerpt(text)))?;

        Ok(Self::Capped {
            milli_per_pod: (cap * 1000.0).round() as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cap_is_a_number_or_unlimited() {
        let table = [
            ("2", Some("2")),
            (" 1.34 ", Some("1.34")),
            ("0", Some("0")),
            ("Unlimited", Some("unlimited")),
            ("", None),
            ("1,5", None),
            ("-1", None),
            ("0.0001", None),
            ("100001", None),
            ("NaN", None),
            ("inf", None),
        ];

        for (text, expected) in table {
            let parsed = text.parse::<RemoteCalls>().ok();
            assert_eq!(parsed.map(|one| one.to_string()).as_deref(), expected, "{text}");
        }
    }
}
