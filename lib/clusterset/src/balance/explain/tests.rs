use super::*;
use crate::balance::select::Rank;
use crate::fixtures::{World, endpoint, id, key, port, record, spec};
use crate::peers::reachability::LinkState;

fn question<'a>(key: &'a ServiceKey, from: &'a Locality, port: Option<(Protocol, u16)>) -> Question<'a> {
    Question {
        key,
        port,
        family: None,
        from,
    }
}

#[test]
fn explanation_has_winner_order_and_omitted_endpoints() {
    let world = World::new()
        .member("cut", "eu")
        .member("well", "us")
        .serves("home", vec![endpoint("10.0.0.1", "")])
        .serves("cut", vec![endpoint("10.1.0.1", "")])
        .serves("well", vec![endpoint("10.2.0.1", "")])
        .link("well", LinkState::Up, Some(20))
        .link("cut", LinkState::Down, None)
        .eject("home", "10.0.0.1");
    let exports = [
        record("home", 5, spec(&[("http", 80)])),
        record("well", 3, spec(&[("http", 80)])),
        record("cut", 9, spec(&[("http", 81)])),
        record("hidden", 9, spec(&[("http", 80)])),
    ];
    let service = key("shop/checkout");
    let from = Locality::default();
    let result = explain(
        &world.whole(),
        &exports.iter().collect::<Vec<_>>(),
        &question(&service, &from, None),
        &world.signals,
    )
    .expect("exported");

    let merge = result.merge.expect("records");
    assert_eq!(merge.merged.winner, id("well"));
    assert_eq!(merge.decided_by, Some(DecidedBy::Age));
    let order: Vec<&str> = merge
        .precedence
        .iter()
        .map(|claimant| claimant.cluster.as_str())
        .collect();
    assert_eq!(order, ["well", "home", "cut", "hidden"]);

    let verdicts: Vec<(&str, Verdict)> = result
        .clusters
        .iter()
        .map(|c| (c.cluster.as_str(), c.verdict))
        .collect();
    assert_eq!(
        verdicts,
        [
            ("home", Verdict::Use),
            ("well", Verdict::Use),
            ("cut", Verdict::LastResort)
        ]
    );
    assert_eq!(result.not_imported, [id("hidden")]);
    let why: Vec<String> = result.clusters.iter().map(ClusterExplanation::why).collect();
    assert_eq!(
        why,
        [
            "use: this cluster itself",
            "use: lease alive, link up (20.0 ms), policy degrade",
            "last resort: lease alive, link down, policy degrade",
        ]
    );

    let [(explained_port, plan)] = &result.ports[..] else {
        panic!("one port")
    };
    assert_eq!(explained_port, &port("http", 80));
    let ranks: Vec<Rank> = plan.tiers.iter().map(|tier| tier.rank).collect();
    assert_eq!(ranks, [Rank::Remote(0), Rank::LastResort(0), Rank::Unhealthy]);
    assert_eq!(plan.left_out, []);
}

#[test]
fn explanation_names_the_deciding_criterion() {
    let check = |a: (u64, u64), b: (u64, u64), expected: DecidedBy| {
        let of = |cluster: &str, (created_ms, admitted): (u64, u64)| ExportRecord {
            created_ms,
            admitted,
            ..record(cluster, 1, spec(&[("http", 80)]))
        };
        let merge = explain_merge(&[&of("a", a), &of("b", b)]).expect("records");
        assert_eq!(merge.decided_by, Some(expected), "{a:?} {b:?}");
    };
    check((1, 9), (2, 1), DecidedBy::Age);
    check((1, 1), (1, 2), DecidedBy::Admission);
    check((1, 1), (1, 1), DecidedBy::ClusterId);
    let alone = record("a", 1, spec(&[]));
    assert_eq!(explain_merge(&[&alone]).expect("a record").decided_by, None);
}

#[test]
fn error_for_unknown_port_lists_the_existing_ports() {
    let world = World::new().serves("home", vec![endpoint("10.0.0.1", "")]);
    let from = Locality::default();
    let check = |service: &str, port, expected: &str| {
        let service = key(service);
        let result = explain(
            &world.whole(),
            &[],
            &question(&service, &from, port),
            &world.signals,
        );
        assert_eq!(result.expect_err("nothing to explain").to_string(), expected);
    };
    check(
        "shop/cart",
        None,
        "no cluster exports shop/cart; see `tombolo get exports`",
    );
    check(
        "shop/checkout",
        Some((Protocol::Udp, 80)),
        "shop/checkout has no port 80/UDP; it has 80/TCP",
    );
}

#[test]
fn service_without_import_is_explained_from_its_exports() {
    let exported = record("far", 1, spec(&[("http", 80)]));
    let service = key("shop/checkout");
    let from = Locality::default();
    let world = World::new();
    let result = explain(
        &world.snapshot,
        &[&exported],
        &question(&service, &from, None),
        &world.signals,
    )
    .expect("exported");
    assert_eq!((result.ports, result.not_imported), (Vec::new(), vec![id("far")]));
}
