//! Explains the merge of a service and the path of its flows, using the same code that makes the decisions. `tombolo explain`
//! prints the result.

use crate::balance::select::{Plan, Signals, plan, verdict_over};
use crate::model::capacity::Ramp;
use crate::model::endpoint::{IpFamily, Protocol};
use crate::model::export::{ExportRecord, ServicePort};
use crate::model::lease::Lease;
use crate::model::locality::Locality;
use crate::model::loss_policy::LossPolicy;
use crate::model::merge::{MergeResult, by_precedence, merge};
use crate::model::name::{ClusterId, ServiceKey};
use crate::model::policy::prefers_cheapest;
use crate::model::priority::Priority;
use crate::model::snapshot::{Import, Snapshot};
use crate::model::steering::{DEFAULT_WEIGHT, Steering};
use crate::peers::reachability::{Link, Verdict, WITHDRAW_GRACE};

/// What to explain.
#[derive(Debug, Clone)]
pub struct Question<'a> {
    /// Which service.
    pub key: &'a ServiceKey,
    /// Only this port. None: all merged ports.
    pub port: Option<(Protocol, u16)>,
    /// Only endpoints of this address family. None: all.
    pub family: Option<IpFamily>,
    /// Locality of the client.
    pub from: &'a Locality,
}

/// Why a question cannot be answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExplainError {
    /// No cluster exports the service.
    #[error("no cluster exports {key}; see `tombolo get exports`")]
    NoService {
        /// The service.
        key: ServiceKey,
    },
    /// The service has no such port.
    #[error("{key} has no port {port}/{protocol}; it has {}", ports_text(.ports))]
    NoPort {
        /// The service.
        key: ServiceKey,
        /// Requested protocol.
        protocol: Protocol,
        /// Requested port number.
        port: u16,
        /// The ports of the service.
        ports: Vec<ServicePort>,
    },
}

/// The explanation of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    /// Which service.
    pub key: ServiceKey,
    /// How the exports were merged. None if the export records are not available because no broker can be reached; the other
    /// fields then describe the cached import.
    pub merge: Option<MergeExplanation>,
    /// The exporting clusters that this cluster imports from, nearest first.
    pub clusters: Vec<ClusterExplanation>,
    /// The order of endpoints for each port, and which endpoints were left out and why. Empty if this cluster does not import the
    /// service.
    pub ports: Vec<(ServicePort, Plan)>,
    /// Exporting clusters whose endpoints are not in the import: not granted, or not synchronised yet.
    pub not_imported: Vec<ClusterId>,
}

/// How the exports of a service were merged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeExplanation {
    /// The result.
    pub merged: MergeResult,
    /// The exports in order of precedence, winner first.
    pub precedence: Vec<RankedExport>,
    /// Why the winner precedes the second export. None if there is only one.
    pub decided_by: Option<DecidedBy>,
}

/// An export with the values that determine its precedence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RankedExport {
    /// Who.
    pub cluster: ClusterId,
    /// Creation time in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Log position at which the broker first accepted it.
    pub admitted: u64,
}

/// The criterion that decided between the first two exports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecidedBy {
    /// The winner was created earlier.
    Age,
    /// Both were created at the same time, and the broker admitted the winner first.
    Admission,
    /// Both values are equal, so the lower cluster id wins.
    ClusterId,
}

impl DecidedBy {
    /// Text for the operator.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Age => "its export is the oldest",
            Self::Admission => "equally old, and the broker admitted it first",
            Self::ClusterId => "equally old and admitted together; the lower cluster id decides",
        }
    }
}

/// How this cluster uses one exporting cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterExplanation {
    /// Who.
    pub cluster: ClusterId,
    /// True for this cluster itself, which is always used.
    pub own: bool,
    /// Its lease. None if it is not a member of the clusterset.
    pub lease: Option<Lease>,
    /// The link to it.
    pub link: Link,
    /// The loss policy of its export.
    pub loss_policy: LossPolicy,
    /// The verdict that follows from lease, link and loss policy.
    pub verdict: Verdict,
    /// The priority of its export. None if all exports have the default.
    pub priority: Option<Priority>,
    /// Its accepted share and weight, and its cost if the service prefers the cheapest cluster.
    pub steering: Steering,
    /// The progress of its gradual failback, if one runs.
    pub returned_percent: Option<u8>,
    /// Whether kube-proxy, if there is one, sends calls straight to its pods. It can apply no share then.
    pub bypasses_gateway: bool,
    /// How many of its endpoints are usually ready, while it has too few.
    pub usually_ready: Option<usize>,
    /// Set if it is cheaper than others, and its calls wait for its pods.
    pub ramp: Option<Ramp>,
}

impl ClusterExplanation {
    /// The verdict and the values it is based on, for example `last resort: lease alive, link down, policy degrade`.
    #[must_use]
    pub fn why(&self) -> String {
        let Steering { weight, cost, .. } = self.steering;
        let notes = [
            self.priority.map(|priority| format!("priority {priority}")),
            self.steering.drain_text(),
            self.returned_percent.map(|percent| {
                let others = if self.bypasses_gateway {
                    ", but 100% for pods without a sidecar"
                } else {
                    ""
                };
                format!("it has returned with fewer pods, and its failback is {percent}% done{others}")
            }),
            self.usually_ready
                .map(|usual| format!("too few of its {usual} pods are ready, so calls spill over")),
            cost.map(|cost| format!("cost {cost}")),
            self.ramp.map(|ramp| {
                format!(
                    "it gets at most {}% of its share of the ready pods",
                    ramp.percent()
                )
            }),
            (weight != DEFAULT_WEIGHT).then(|| format!("weight {weight}")),
        ];
        let parts: Vec<String> = [Some(self.reachability())]
            .into_iter()
            .chain(notes)
            .flatten()
            .collect();
        parts.join("; ")
    }

    fn reachability(&self) -> String {
        if self.own {
            return "use: this cluster itself".to_owned();
        }
        let Some(lease) = self.lease else {
            return format!("{}: not a member of the clusterset", self.verdict.as_str());
        };
        let rtt = self.link.rtt.map_or_else(String::new, |rtt| {
            format!(" ({:.1} ms)", rtt.as_secs_f64() * 1000.0)
        });
        let lost = self.link.both_lost_for.map_or_else(String::new, |lost| {
            format!(
                ", both lost for {} s (grace {} s)",
                lost.as_secs(),
                WITHDRAW_GRACE.as_secs()
            )
        });
        format!(
            "{}: lease {}, link {}{rtt}, policy {}{lost}",
            self.verdict.as_str(),
            lease.as_str(),
            self.link.state.as_str(),
            self.loss_policy.as_str()
        )
    }
}

/// Explains a service from the view of `snapshot`'s cluster. `records` are all known exports of the service.
///
/// # Errors
/// [`ExplainError`] if no cluster exports the service or it does not have the requested port.
pub fn explain(
    snapshot: &Snapshot,
    records: &[&ExportRecord],
    question: &Question<'_>,
    signals: &Signals,
) -> Result<Explanation, ExplainError> {
    let Question {
        key,
        port,
        family,
        from,
    } = *question;
    let records: Vec<&ExportRecord> = records
        .iter()
        .copied()
        .filter(|record| &record.export.key == key)
        .collect();
    let import = snapshot.imports.get(key).map(|import| &**import);
    let merge = explain_merge(&records);
    let ports = match (import, &merge) {
        (Some(import), _) => &import.spec.ports,
        (None, Some(merge)) => &merge.merged.spec.ports,
        (None, None) => return Err(ExplainError::NoService { key: key.clone() }),
    };
    let selected: Vec<&ServicePort> = ports
        .iter()
        .filter(|own| port.is_none_or(|(protocol, n)| own.protocol == protocol && own.port == n))
        .collect();
    if let (true, Some((protocol, port))) = (selected.is_empty(), port) {
        return Err(ExplainError::NoPort {
            key: key.clone(),
            protocol,
            port,
            ports: ports.clone(),
        });
    }
    let plan_of = |port: &&ServicePort| {
        import.map(|import| {
            (
                (*port).clone(),
                plan(snapshot, import, port, family, from, signals),
            )
        })
    };
    Ok(Explanation {
        key: key.clone(),
        clusters: import
            .map(|import| explain_clusters(snapshot, import, from, signals))
            .unwrap_or_default(),
        ports: selected.iter().filter_map(plan_of).collect(),
        not_imported: records
            .iter()
            .map(|record| &record.export.cluster)
            .filter(|id| !import.is_some_and(|import| import.clusters.contains_key(*id)))
            .cloned()
            .collect(),
        merge,
    })
}

fn explain_merge(records: &[&ExportRecord]) -> Option<MergeExplanation> {
    let merged = merge(records)?;
    let ordered = by_precedence(records);
    let decided_by = match ordered.as_slice() {
        [winner, second, ..] if winner.created_ms != second.created_ms => Some(DecidedBy::Age),
        [winner, second, ..] if winner.admitted != second.admitted => Some(DecidedBy::Admission),
        [_, _, ..] => Some(DecidedBy::ClusterId),
        _ => None,
    };
    let ranked = |record: &&ExportRecord| RankedExport {
        cluster: record.export.cluster.clone(),
        created_ms: record.created_ms,
        admitted: record.admitted,
    };
    Some(MergeExplanation {
        merged,
        precedence: ordered.iter().map(ranked).collect(),
        decided_by,
    })
}

fn explain_clusters(
    snapshot: &Snapshot,
    import: &Import,
    from: &Locality,
    signals: &Signals,
) -> Vec<ClusterExplanation> {
    let has_priorities = import
        .clusters
        .values()
        .any(|one| one.priority != Priority::FIRST);

    crate::balance::select::nearest_first(snapshot, import, from, signals)
        .into_iter()
        .map(|(id, imported)| ClusterExplanation {
            cluster: id.clone(),
            own: id == &snapshot.cluster,
            lease: snapshot.lease(id),
            link: signals.link(id),
            loss_policy: imported.loss_policy,
            steering: Steering {
                cost: imported.steering.cost.filter(|_| prefers_cheapest(&import.spec)),
                ..imported.steering
            },
            verdict: verdict_over(snapshot, id, imported, signals),
            priority: has_priorities.then_some(imported.priority),
            returned_percent: import.history.returning.get(id).copied(),
            bypasses_gateway: id == &snapshot.cluster && !import.has_detour,
            usually_ready: import.history.usually_ready.filter(|_| id == &snapshot.cluster),
            ramp: import.history.ramps.get(id).copied(),
        })
        .collect()
}

fn ports_text(ports: &[ServicePort]) -> String {
    let texts: Vec<String> = ports
        .iter()
        .map(|port| format!("{}/{}", port.port, port.protocol))
        .collect();
    if texts.is_empty() {
        "none".to_owned()
    } else {
        texts.join(", ")
    }
}

#[cfg(test)]
mod tests;
