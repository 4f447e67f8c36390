//! What an export that lets Tombolo scale its workload tells the other clusters.

use serde::{Deserialize, Serialize};

/// Most replicas of one workload that count. It bounds the time of a division.
pub const REPLICAS_MAX: u32 = 10_000;

/// The size of the workload behind one export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The pods that its own calls need.
    pub usual: u32,
    /// The most pods that it can have now.
    pub limit: u32,
    /// What sets that limit.
    pub constraint: Constraint,
    /// Whether most of its pods have failed, or are on nodes with a notice.
    pub is_failing: bool,
    /// The tool that also manages its number of replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployer: Option<Deployer>,
}

/// A tool that applies the manifests of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the variants are the names of the tools")]
pub enum Deployer {
    Helm,
    ArgoCd,
    Flux,
    Kubectl,
    Other,
}

impl Deployer {
    /// The risk, for operators.
    #[must_use]
    pub fn warning(self) -> String {
        let (name, risk) = match self {
            Self::Helm => ("Helm", "an upgrade can fail, or remove needed pods"),
            Self::ArgoCd => ("Argo CD", "a sync can remove needed pods"),
            Self::Flux => ("Flux", "a sync can remove needed pods"),
            Self::Kubectl => ("kubectl", "an apply can fail, or remove needed pods"),
            Self::Other => ("another tool", "it can remove needed pods"),
        };
        format!("{name} also manages its replicas or minReplicas, so {risk}")
    }

    /// What to change.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Helm => {
                "if the chart's template has the field, delete that line; an empty value is not enough"
            }
            Self::ArgoCd => {
                "if Git has the field, remove it, or set ignoreDifferences and RespectIgnoreDifferences=true"
            }
            Self::Flux => "remove the field from Git or the chart's template, or add an ignore rule for it",
            Self::Kubectl | Self::Other => "if your manifests have the field, remove it",
        }
    }
}

/// What keeps a workload from growing further.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Constraint {
    /// The range of its export, or the maximum of its autoscaler.
    #[default]
    Range,
    /// Further pods are not created.
    Quota,
    /// Further pods find no node. A node autoscaler may still add one.
    Nodes,
    /// Tombolo cannot change its replicas.
    Setup,
}

impl Constraint {
    /// The cause, for operators.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Range => "tombolo.io/replicas or maxReplicas allows no more",
            Self::Quota => "a ResourceQuota or an admission policy refuses more",
            Self::Nodes => "no node has room for more",
            Self::Setup => "Tombolo cannot scale it; see the condition Scalable of its ServiceExport",
        }
    }
}

/// How far the calls of a cheaper cluster may run ahead of its pods. The protocol calls it `Pace`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ramp {
    /// It can add no pod, so its pods get no more calls than others.
    Full,
    /// Its pods get more calls than others, so that the autoscalers move the pods.
    Growing,
}

impl Ramp {
    /// The ramp of a workload with `ready` pods.
    #[must_use]
    pub fn of(capacity: Capacity, ready: u32) -> Self {
        match ready < capacity.limit && !capacity.is_failing {
            true => Self::Growing,
            false => Self::Full,
        }
    }

    /// Its highest share of the calls, in percent of its share of the ready pods.
    #[must_use]
    pub fn percent(self) -> u32 {
        match self {
            Self::Full => 100,
            Self::Growing => 140,
        }
    }
}
