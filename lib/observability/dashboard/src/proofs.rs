//! When the failover of each export was last proven.

use serde::Serialize;
use serde_json::{Value, json};

/// Most rows. The filter finds the others.
const ROWS_MAX: usize = 200;

/// One export, and its last proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProofItem {
    /// `NAMESPACE/NAME`.
    pub service: String,
    /// The cluster that exports it, and that a drill takes away.
    pub cluster: String,
    /// What the drills have shown.
    pub state: ProofState,
    /// Empty if it is proven.
    pub why: String,
    /// The time of the last proof, as text. The next fields are about that drill too.
    pub proven_at: Option<String>,
    /// Its kind.
    pub kind: Option<&'static str>,
    /// The time until another cluster served.
    pub failover_ms: Option<u128>,
    /// The real calls that it has judged.
    pub real_calls: Option<u64>,
}

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProofState {
    /// A drill has failed, and none has passed since.
    Failed,
    /// The last proof is too old.
    Overdue,
    /// There is no proof.
    Unproven,
    /// There is a recent proof.
    Proven,
    /// The export gets no calls, so no drill can move any.
    Idle,
}

/// The rows for the page, the worst first.
pub(crate) fn rows(items: &[ProofItem], filter: &str) -> Value {
    let filter = filter.trim().to_lowercase();
    let mut found = Vec::from_iter(items.iter().filter(|item| item.service.contains(&filter)));
    found.sort_by_key(|item| item.state);

    let more = found.len().saturating_sub(ROWS_MAX);
    found.truncate(ROWS_MAX);
    json!({ "rows": found, "more": more })
}
