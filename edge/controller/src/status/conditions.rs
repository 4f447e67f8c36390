//! Conditions as Kubernetes stores them.

use serde_json::Value;
use tombolo_edge_rules::review::Fault;
pub(super) use tombolo_kubernetes::conditions::Stamp;
use tombolo_kubernetes::conditions::{Statement, status_of};

pub(super) const ACCEPTED: &str = "Accepted";
pub(super) const PROGRAMMED: &str = "Programmed";
pub(super) const RESOLVED: &str = "ResolvedRefs";
pub(super) const CONFLICTED: &str = "Conflicted";
pub(super) const INSECURE: &str = "InsecureFrontendValidationMode";

#[derive(Debug, Clone)]
pub(super) struct Condition {
    pub(super) name: &'static str,
    pub(super) holds: bool,
    pub(super) why: Fault,
}

impl Condition {
    /// A condition that holds unless there is a fault. Its name is its reason then.
    pub(super) fn unless(name: &'static str, fault: Option<&Fault>) -> Self {
        Self {
            name,
            holds: fault.is_none(),
            why: fault.cloned().unwrap_or_else(|| Fault::new(name, "")),
        }
    }
}

/// `own` after the conditions of others in the status `before`.
pub(super) fn merged(stamp: Stamp, before: &Value, own: impl IntoIterator<Item = Condition>) -> Value {
    let own = Vec::from_iter(own);
    let statements = own.iter().map(|Condition { name, holds, why }| Statement {
        name,
        status: status_of(*holds),
        reason: why.reason,
        message: &why.text,
    });

    let names = [ACCEPTED, PROGRAMMED, RESOLVED, CONFLICTED, INSECURE];
    stamp.merge(&before["conditions"], &names, statements).into()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
