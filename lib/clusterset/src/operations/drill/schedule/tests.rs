//! The order of a schedule, and its skips.

use super::super::history::{Outcome, RecordedResult, Starter, are_decisive, mark_repairs};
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
            members: world.snapshot.clusters.values().cloned().collect(),
            exports: exports.collect(),
            records: Vec::new(),
        }
    }

    fn with<T>(&self, ask: impl FnOnce(Situation<'_>) -> T) -> T {
        ask(Situation {
            members: &Vec::from_iter(&self.members),
            exports: &Vec::from_iter(&self.exports),
            grants: &Grants::default(),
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
        self.add_result(
            drill,
            outcome.map(|outcome| RecordedResult::new(outcome, String::new())),
        );
    }

    fn add_result(&mut self, drill: Drill, result: Option<RecordedResult>) {
        let starter = Starter {
            operator: "admin".to_owned(),
            is_scheduled: true,
        };
        let record = DrillRecord {
            result,
            ..DrillRecord::new(drill, starter)
        };

        mark_repairs(&mut self.records, &record);
        self.records.push(record);
    }

    /// The exports of the next runs for the namespace `shop`.
    fn run(&mut self, outcomes: &[Option<Outcome>]) -> Vec<String> {
        let namespace = key("shop/cart").namespace;
        let mut visited = Vec::new();

        for outcome in outcomes {
            let next = self.with(|all| {
                all.next_export(Subject::Namespace(&namespace), DrillKind::ServiceDown, None, None)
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
                Skip::Dependency(service) => format!("needs {service}"),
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
fn a_lost_caller_or_a_drained_exporter_causes_a_skip() {
    let skip = |shop: &Shop| shop.skip(DrillKind::ServiceDown, "shop/cart");
    let mut shop = Shop::new();
    shop.member("north").steering.accepted_percent = 0;
    assert_eq!(skip(&shop), None);

    shop.member("west").steering.accepted_percent = 50;
    assert_eq!(skip(&shop).as_deref(), Some("drained west"));

    shop.member("north").lease = Lease::Lost;
    assert_eq!(skip(&shop).as_deref(), Some("lost north"));
}

#[test]
fn a_cluster_is_not_cut_off_from_a_service_that_it_lacks() {
    let mut shop = Shop::new();
    assert_eq!(shop.skip(DrillKind::GatewayKill, "shop/cart"), None);

    shop.exports
        .retain(|export| (&export.key, &export.cluster) != (&key("shop/db"), &id("east")));
    assert_eq!(
        shop.skip(DrillKind::GatewayKill, "shop/cart").as_deref(),
        Some("needs shop/db")
    );
    assert_eq!(shop.skip(DrillKind::LinkCut, "shop/cart"), None);
    assert_eq!(shop.skip(DrillKind::ServiceDown, "shop/cart"), None);
}

#[test]
fn the_calling_cluster_is_no_target_of_a_cut() {
    let cart = key("shop/cart");
    let next = |all: Situation<'_>| {
        all.next_export(
            Subject::Service(&cart),
            DrillKind::LinkCut,
            None,
            Some(&id("east")),
        )
        .cloned()
    };

    assert_eq!(Shop::new().with(next).unwrap().cluster, id("west"));
}

#[test]
fn only_a_drill_with_as_much_evidence_clears_a_failure() {
    let with = |port, path: Option<&str>, outcome, real_calls| {
        let drill = Drill {
            port,
            http_get: path.map(str::to_owned),
            ..drill(DrillKind::ServiceDown, "shop/cart", "east")
        };
        (
            drill,
            RecordedResult {
                real_calls,
                ..RecordedResult::new(outcome, String::new())
            },
        )
    };
    let table = [
        (with(None, Some("/"), Outcome::Failed, 40), true),
        (with(None, None, Outcome::Unproven, 40), true),
        (with(None, Some("/"), Outcome::Passed, 0), true),
        (with(Some(81), Some("/"), Outcome::Passed, 40), true),
        (with(None, Some("/"), Outcome::Passed, 40), false),
    ];

    let mut shop = Shop::new();
    for ((drill, result), is_blocked) in table {
        shop.add_result(drill, Some(result));
        assert_eq!(
            shop.skip(DrillKind::ServiceDown, "shop/cart").is_some(),
            is_blocked,
            "{:?}",
            shop.records.last()
        );
    }
}

#[test]
fn the_failure_of_a_whole_cluster_blocks_all_its_services() {
    let mut shop = Shop::new();
    shop.add(
        drill(DrillKind::GatewayKill, "shop/cart", "west"),
        Some(Outcome::Failed),
    );

    assert_eq!(
        shop.skip(DrillKind::ServiceDown, "shop/search").as_deref(),
        Some("failed shop/cart")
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
    shop.exports[1].priority = "1".parse().unwrap();
    assert_eq!(
        shop.skip(DrillKind::ServiceDown, "shop/cart"),
        None,
        "west gets no calls any more"
    );
}
