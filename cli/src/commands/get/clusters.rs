//! `get clusters`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Serialize;
use tombolo_clusterset::model::steering::{ALL_PERCENT, ClusterLabels, Cost, DEFAULT_WEIGHT};
use tombolo_clusterset::{ClusterId, ClusterView, Lease};

use super::text_or_dash;
use crate::layout::ClusterAddresses;
use crate::operator::local::ObservedCluster;
use crate::operator::view::View;
use crate::output::{Tone, paint, table};

/// A member of the clusterset.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct ClusterItem {
    pub(crate) id: String,
    /// Empty when unknown.
    pub(crate) region: String,
    /// Empty when unknown.
    pub(crate) zone: String,
    pub(crate) network: String,
    /// Address of the DNS server, `ip:port`; null if the cluster runs on another machine.
    pub(crate) dns: Option<SocketAddr>,
    /// Address of the first gateway, `ip:port`; null if the gateways only open outbound connections.
    pub(crate) gateway: Option<SocketAddr>,
    /// Addresses of all gateways.
    pub(crate) gateways: Vec<SocketAddr>,
    /// `alive`, `lost` or `unknown`.
    pub(crate) lease: &'static str,
    /// The share of its calls that it accepts: 0 if it is drained.
    pub(crate) accepted_percent: u8,
    /// Whether the brokers are changing that share.
    pub(crate) drain_running: bool,
    pub(crate) weight: u16,
    /// Null if none was set.
    pub(crate) cost: Option<f64>,
    pub(crate) labels: ClusterLabels,
}

impl ClusterItem {
    /// Share, weight, cost and labels.
    pub(crate) fn settings_cells(&self) -> [String; 4] {
        let labels: Vec<String> = self
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        [
            format!("{}%", self.accepted_percent),
            self.weight.to_string(),
            text_or_dash(&self.cost.map(|cost| cost.to_string()).unwrap_or_default()),
            text_or_dash(&labels.join(",")),
        ]
    }

    fn has_settings(&self) -> bool {
        (self.accepted_percent, self.weight, self.cost) != (ALL_PERCENT, DEFAULT_WEIGHT, None)
            || !self.labels.is_empty()
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Clusters {
    pub(crate) items: Vec<ClusterItem>,
}

impl Clusters {
    /// The members known to the cluster with the latest snapshot.
    pub(crate) fn of<'a>(observed: impl IntoIterator<Item = &'a ObservedCluster>) -> Self {
        let observed: Vec<&ObservedCluster> = observed.into_iter().collect();
        let addresses = observed
            .iter()
            .filter_map(|one| Some((one.cluster.clone(), one.addresses.clone()?)))
            .collect();
        let Some(best) = observed
            .iter()
            .max_by_key(|one| (one.snapshot.fresh, one.snapshot.version))
        else {
            return Self::default();
        };
        let lease = |view: &ClusterView| best.snapshot.lease(&view.id).unwrap_or_default();
        Self {
            items: best
                .snapshot
                .clusters
                .values()
                .map(|view| item(view, lease(view), &addresses))
                .collect(),
        }
    }

    /// The members in the view.
    pub(crate) fn of_view(view: &View) -> Self {
        let members = view.records.members.values().map(|member| &member.view);
        Self {
            items: members
                .map(|member| item(member, member.lease, &view.addresses))
                .collect(),
        }
    }

    pub(crate) fn table(&self) -> String {
        let rows = self.items.iter().map(|item| {
            let address =
                |address: Option<SocketAddr>| address.map_or_else(|| "-".to_owned(), |a| a.to_string());
            [
                item.id.clone(),
                text_or_dash(&item.region),
                text_or_dash(&item.zone),
                item.network.clone(),
                address(item.dns),
                address(item.gateway),
                lease_cell(item.lease),
            ]
        });
        let mut text = table(
            ["ID", "REGION", "ZONE", "NETWORK", "DNS", "GATEWAY", "LEASE"],
            rows,
        );
        if self.items.iter().any(ClusterItem::has_settings) {
            let rows = self.items.iter().map(|item| {
                let [share, weight, cost, labels] = item.settings_cells();
                [item.id.clone(), share, weight, cost, labels]
            });
            text = format!(
                "{text}\n\n{}",
                table(["ID", "ACCEPTS", "WEIGHT", "COST", "LABELS"], rows)
            );
        }
        text
    }
}

fn item(view: &ClusterView, lease: Lease, addresses: &BTreeMap<ClusterId, ClusterAddresses>) -> ClusterItem {
    ClusterItem {
        id: view.id.to_string(),
        region: view.locality.region.clone(),
        zone: view.locality.zone.clone(),
        network: view.network.to_string(),
        dns: addresses.get(&view.id).map(|note| note.dns),
        gateway: view.gateways.first().copied(),
        gateways: view.gateways.clone(),
        lease: lease.as_str(),
        accepted_percent: view.steering.accepted_percent,
        drain_running: view.steering.step.is_some(),
        weight: view.steering.weight,
        cost: view.steering.cost.map(Cost::units),
        labels: view.labels.clone(),
    }
}

pub(crate) fn lease_cell(lease: &str) -> String {
    let tone = match lease {
        "alive" => Tone::Good,
        "lost" => Tone::Bad,
        _ => Tone::Warn,
    };
    paint(tone, lease)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures;
    use super::*;

    #[test]
    fn table_has_one_row_per_member() {
        let observed = fixtures::west();
        assert_eq!(
            Clusters::of([&observed]).table(),
            "ID    REGION  ZONE  NETWORK  DNS               GATEWAY          LEASE\n\
             east  us      us-1  east     -                 127.12.0.2:7443  lost\n\
             west  eu      eu-1  west     127.11.0.10:5353  127.11.0.2:7443  alive"
        );
    }

    #[test]
    fn json_has_the_documented_fields() {
        let items = Clusters::of([&fixtures::west()]).items;
        assert_eq!(
            serde_json::to_value(&items[1]).expect("json"),
            serde_json::json!({
                "id": "west", "region": "eu", "zone": "eu-1", "network": "west", "dns": "127.11.0.10:5353",
                "gateway": "127.11.0.2:7443", "gateways": ["127.11.0.2:7443"], "lease": "alive",
                "accepted_percent": 100, "drain_running": false, "weight": 100, "cost": null, "labels": {}
            })
        );
    }
}
