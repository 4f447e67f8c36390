//! `tombolo cluster set`: the weight, cost and labels of a cluster.

use anyhow::{Context, Result, ensure};
use tombolo_wire::convert::label_messages;
use tombolo_wire::v1;

use super::get::Clusters;
use crate::args::{ClusterSet, GlobalOptions};
use crate::operator::view::View;
use crate::operator::{BrokerConnector, status_error};
use crate::output::print;

pub(crate) async fn set(target: &GlobalOptions, args: ClusterSet) -> Result<()> {
    let is_member = View::gather(target)
        .await?
        .records
        .members
        .contains_key(&args.cluster);
    ensure!(
        is_member,
        "there is no cluster {}; see `tombolo get clusters`",
        args.cluster
    );
    let request = v1::SetClusterRequest {
        cluster: args.cluster.to_string(),
        weight: args.weight,
        cost_millionths: args.cost.map(|cost| cost.0),
        remove_cost: args.remove_cost,
        labels: label_messages(&args.labels.into_iter().collect()),
        removed_labels: args.removed_labels,
    };
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let committed = client.set_cluster(request).await;
    committed.map_err(|status| status_error(&status))?;
    let mut clusters = Clusters::of_view(&View::gather(target).await?).items.into_iter();
    let item = clusters.find(|item| item.id == args.cluster.as_str());
    let item = item.with_context(|| format!("{} has left the clusterset meanwhile", args.cluster))?;
    print(target.output, "cluster", &item, |item| {
        let [_, weight, cost, labels] = item.settings_cells();
        format!("{}: weight {weight}, cost {cost}, labels {labels}", item.id)
    })
}
