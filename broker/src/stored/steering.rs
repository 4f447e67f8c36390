//! Encoding and decoding of changes to a cluster, and of confinements. The log holds the operator's request.

use tombolo_clusterset::model::steering::{Cost, LABELS_MAX};
use tombolo_clusterset::{ClusterId, Namespace};
use tombolo_wire::convert::{InvalidField, cluster_labels, label_messages, label_text, weight};
use tombolo_wire::v1;

use crate::command::ClusterChange;

impl TryFrom<&v1::SetClusterRequest> for ClusterChange {
    type Error = InvalidField;
    fn try_from(request: &v1::SetClusterRequest) -> Result<Self, InvalidField> {
        if request.removed_labels.len() > LABELS_MAX {
            let reason = format!("a cluster has at most {LABELS_MAX} labels");
            return Err(InvalidField::new("removed_labels", reason));
        }
        let cost = request.cost_millionths.map(Cost);
        let removed = request.removed_labels.iter().map(|name| label_text(name));
        Ok(Self {
            weight: request.weight.map(weight).transpose()?,
            cost: (cost.is_some() || request.remove_cost).then_some(cost),
            labels: cluster_labels(&request.labels)?,
            removed_labels: removed.collect::<Result<_, _>>()?,
        })
    }
}

pub(super) fn store_cluster_change(cluster: &ClusterId, change: &ClusterChange) -> v1::SetClusterRequest {
    v1::SetClusterRequest {
        cluster: cluster.to_string(),
        weight: change.weight.map(u32::from),
        cost_millionths: change.cost.flatten().map(|cost| cost.0),
        remove_cost: change.cost == Some(None),
        labels: label_messages(&change.labels),
        removed_labels: change.removed_labels.iter().cloned().collect(),
    }
}

pub(super) fn store_confinement(namespace: &Namespace, label: Option<&String>) -> v1::Confinement {
    v1::Confinement {
        namespace: namespace.to_string(),
        label: label.cloned().unwrap_or_default(),
    }
}
