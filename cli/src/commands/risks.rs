//! "What if this cluster fails?", for `status` and the dashboard. Pure.

use tombolo_clusterset::operations::drain::{Risk, risk};
use tombolo_clusterset::{ClusterId, Lease};
use tombolo_dashboard::RiskItem;

use crate::operator::BrokerRecords;
use crate::output::{Tone, paint, quantity, table};

/// Most services of one cluster in the text. JSON has all of them.
const NAMED_MAX: usize = 5;

/// The services that would suffer, by cluster. A cluster that is lost already has none.
pub(super) fn of(records: &BrokerRecords) -> Vec<RiskItem> {
    let members = records.member_views();
    let is_alive = |id: &&ClusterId| {
        records
            .members
            .get(*id)
            .is_some_and(|one| one.view.lease != Lease::Lost)
    };
    let mut items = Vec::new();

    for (key, exports) in records.services() {
        let may_import = |by: &ClusterId, to: &ClusterId| records.grants.may_import(key, by, to);
        for cluster in exports.iter().map(|export| &export.cluster).filter(is_alive) {
            let (risk, why) = match risk(cluster, &members, &exports, may_import) {
                None => continue,
                Some(Risk::NoOtherPlace(obstacle)) => ("no other place", obstacle.to_string()),
                Some(Risk::TooFewPods { lost, replaced }) => (
                    "too few pods",
                    format!(
                        "the others can replace {replaced} of its {}",
                        quantity(lost, "pod")
                    ),
                ),
            };
            items.push(RiskItem {
                cluster: cluster.to_string(),
                service: key.to_string(),
                risk,
                why,
            });
        }
    }

    items.sort_by(|a, b| a.cluster.cmp(&b.cluster).then(a.risk.cmp(b.risk)));
    items
}

/// None without risks.
pub(super) fn text(items: &[RiskItem]) -> Option<String> {
    let mut rows = Vec::new();
    for of_cluster in items.chunk_by(|a, b| a.cluster == b.cluster) {
        let named = of_cluster.iter().take(NAMED_MAX);
        rows.extend(named.map(|one| {
            [
                one.cluster.clone(),
                one.service.clone(),
                format!("{}: {}", one.risk, one.why),
            ]
        }));

        if let Some(next) = of_cluster.get(NAMED_MAX) {
            let more = format!("and {} more", of_cluster.len() - NAMED_MAX);
            rows.push([next.cluster.clone(), more, "see `-o json`".to_owned()]);
        }
    }

    let title = paint(Tone::Bold, "WHAT IF A CLUSTER FAILS?");
    (!rows.is_empty()).then(|| format!("{title}\n{}", table(["CLUSTER", "SERVICE", "WOULD HAVE"], rows)))
}
