//! The order of a schedule, and its skips.

use super::super::history::{Outcome, RecordedResult, Starter, are_decisive};
use super::*;
use crate::fixtures::{World, drill, id, key, record, spec};

/// `cart` and `search` run in `east` and `west`. So do a database, and a service of another namespace.
struct Shop {
    members: Vec<ClusterView>,
    exports: Vec<Export>,
    records: Vec<DrillRecord>,
}

impl Shop {
    fn new() -> Self {
        let world = World::new()
            .member("east", "")
            .member("west", "")
            .member("north", "");
        let services = [
            ("shop/cart", "http"),
            ("shop/search", "grpc"),
            ("shop/db", "postgres"),
            ("pay/ledger", "http"),
        ];
        let exports = services.into_iter().flat_map(|(service, port)| {
            ["east", "west"].map(|cluster| Export {
                key: key(service),
                ..record(cluster, 1, spec(&[(port, 80)])).export
            })
        });

        Self {
            members: world
                .snapshot
                .clusters
                .values()
                .map(|view| ClusterView::clone(view))
                .collect(),
            exports: exports.collect(),
            records: Vec::new(),
        }
    }

    fn with<T>(&self, ask: impl FnOnce(Situation<'_>) -> T) -> T {
        ask(Situation {
            members: &Vec::from_iter(&self.members),
            exports: &Vec::from_iter(&self.exports),
            records: &self.records,
        })
    }

    fn member(&mut self, cluster: &str) -> &mut ClusterView {
        self.members
            .iter_mut()
            .find(|view| view.id == id(cluster))
            .unwrap()
    }

    fn add(&mut self, drill: Drill, outcome: Option<Outcome>) {
        self.records.push(DrillRecord {
            drill,
            unix_ms: 0,
            starter: Starter {
                operator: "admin".to_owned(),
                is_scheduled: true,
            },
            result: outcome.map(|outcome| RecordedResult::new(outcome, String::new())),
        });
    }

    /// The exports of the next runs for the namespace `shop`.
    fn run(&mut self, outcomes: &[Option<Outcome>]) -> Vec<String> {
        let namespace = key("shop/cart").namespace;
        let mut visited = Vec::new();

        for outcome in outcomes {
            let next = self.with(|all| {
                all.next_export(Subject::Namespace(&namespace), DrillKind::ServiceDown, None)
                    .cloned()
            });
            let Export { key, cluster, .. } = next.unwrap();

            visited.push(format!("{} {cluster}", key.name));
            self.add(
                drill(DrillKind::ServiceDown, &key.to_string(), cluster.as_str()),
                *outcome,
            );
        }
        visited
    }

    fn skip(&self, kind: DrillKind, service: &str) -> Option<String> {
        self.with(|all| {
            Some(match all.reason_to_skip(&drill(kind, service, "east"))? {
                Skip::Lost(cluster) => format!("lost {cluster}"),
                Skip::Drained(cluster) => format!("drained {cluster}"),
                Skip::Failed(failed) => format!("failed {}", failed.drill.service),
            })
        })
    }
}

#[test]
fn a_namespace_takes_its_http_services_in_turn_whatever_becomes_of_them() {
    let outcomes = [
        Some(Outcome::Skipped),
        None,
        Some(Outcome::Failed),
        Some(Outcome::Passed),
    ];
    let round = ["cart east", "search east", "cart west", "search west"];
    let mut shop = Shop::new();

    assert_eq!(shop.run(&outcomes), round);
    assert_eq!(shop.run(&outcomes), round);

    let mut is_decisive = are_decisive(&shop.records).into_iter();
    shop.records.retain(|_| is_decisive.next().unwrap());
    assert_eq!(shop.records.len(), 4);
    assert_eq!(shop.run(&outcomes), round);
}

#[test]
fn exports_that_get_no_calls_are_left_out() {
    let mut shop = Shop::new();
    shop.exports[1].priority = "1".parse().unwrap();
    shop.exports[2].slices.clear();

    assert_eq!(shop.run(&[None; 3]), ["cart east", "search west", "cart east"]);
}

#[test]
fn a_lost_or_drained_exporter_causes_a_skip() {
    let mut shop = Shop::new();
    shop.member("north").lease = Lease::Lost;
    assert_eq!(shop.skip(DrillKind::ClusterDown, "shop/cart"), None);

    shop.member("west").steering.accepted_percent = 50;
    assert_eq!(
        shop.skip(DrillKind::ServiceDown, "shop/cart").as_deref(),
        Some("drained west")
    );

    shop.member("west").steering.accepted_percent = ALL_PERCENT;
    shop.exports[7].cluster = id("north");
    assert_eq!(shop.skip(DrillKind::ServiceDown, "shop/cart"), None);
    assert_eq!(
        shop.skip(DrillKind::ClusterDown, "shop/cart").as_deref(),
        Some("lost north")
    );
}

#[test]
fn a_failure_blocks_its_service_until_the_same_drill_passes() {
    let failed = || drill(DrillKind::ServiceDown, "shop/cart", "west");
    let mut shop = Shop::new();
    shop.add(failed(), Some(Outcome::Failed));

    for outcome in [None, Some(Outcome::Skipped), Some(Outcome::Inconclusive)] {
        shop.add(failed(), outcome);
    }
    shop.add(
        drill(DrillKind::ServiceDown, "shop/cart", "east"),
        Some(Outcome::Passed),
    );
    assert_eq!(
        shop.skip(DrillKind::ServiceDown, "shop/cart").as_deref(),
        Some("failed shop/cart")
    );
    assert_eq!(
        shop.skip(DrillKind::ClusterDown, "shop/search").as_deref(),
        Some("failed shop/cart")
    );
    assert_eq!(shop.skip(DrillKind::ServiceDown, "shop/search"), None);

    shop.add(failed(), Some(Outcome::Passed));
    assert_eq!(shop.skip(DrillKind::ServiceDown, "shop/cart"), None);

    shop.add(failed(), Some(Outcome::Failed));
    shop.exports.remove(1);
    assert_eq!(
        shop.skip(DrillKind::ServiceDown, "shop/cart"),
        None,
        "west exports it no more"
    );
}
