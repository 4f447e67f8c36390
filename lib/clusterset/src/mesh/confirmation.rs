//! Sidecars in pods confirm to `mesh` that they follow it, and which access policies they have. Agents and commands ask `mesh`.

use std::fmt::Display;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::fnv;

/// The path of the admin server of `mesh` that answers with a list of [`Confirmation`].
pub const PATH: &str = "/sidecars";

/// Access policies of this namespace are for all pods, unless they name Services.
pub const ROOT_NAMESPACE: &str = "tombolo-system";

/// A sidecar confirms after each change, and otherwise at this interval.
pub const CONFIRM_EVERY: Duration = Duration::from_secs(15);

/// A sidecar lags if it has not confirmed for this long. Two confirmations may get lost.
pub const LAG_AFTER: Duration = Duration::from_secs(45);

/// Most policies in one confirmation: those of the pod's namespace and of [`ROOT_NAMESPACE`].
pub const POLICIES_MAX: usize = 1_000;

/// The last confirmation of one sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// Namespace of the pod, from its certificate.
    pub namespace: String,
    /// Name of the pod.
    pub pod: String,
    /// The [`fingerprint`] of each of its access policies.
    pub policies: Vec<u64>,
    /// Time since it arrived, milliseconds.
    pub age_ms: u64,
}

/// Identifies one version of the policy `KIND/NAMESPACE/NAME`. `spec` is its JSON.
#[must_use]
pub fn fingerprint(name: &str, spec: &impl Display) -> u64 {
    fnv::fold(fnv::of(name), spec.to_string().as_bytes())
}
