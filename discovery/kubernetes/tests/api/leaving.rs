//! A cluster on its way out offers nothing any more, and goes on importing.

use tombolo_bed::Options;
use tombolo_kubernetes::api::well_known::LEAVING;

use super::Stage;
use super::member::{Member, SYSTEM};

fn say(member: &Member, leaving: bool) {
    let text = format!("{LEAVING}={leaving}");
    let arguments = ["annotate", "--overwrite", "namespace", SYSTEM, &text];
    member.plane.run_kubectl(&arguments).unwrap();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_cluster_that_leaves_offers_nothing() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    let exports = ["shop/web", "shop/both"];
    for name in exports {
        east.export(name, &["10.1.0.1"]);
    }
    far.export("shop/both", 80, &["10.2.0.1"]);
    far.export("shop/remote", 80, &["10.2.0.2"]);
    let offered = |far: &super::Outside| exports.map(|name| far.sees(name, "east").len());
    east.until("exports", &[1, 1], |_| offered(far));
    east.until("imports", &(1, 1), |east| {
        (
            east.addresses("shop/both", "far").len(),
            east.addresses("shop/remote", "far").len(),
        )
    });

    say(east, true);
    east.until("nothing offered", &[0, 0], |_| offered(far));
    for name in exports {
        east.until("not ready", &Some("False Pending".to_owned()), |east| {
            east.condition(name, "Ready")
        });
        assert_eq!(east.condition(name, "Valid").as_deref(), Some("True Valid"));
    }
    east.until("no import of its own", &true, |east| east.is_gone("shop/web"));
    east.until("those of others", &vec!["far".to_owned()], |east| {
        east.clusters("shop/both")
    });
    east.export("shop/late", &["10.1.0.2"]);
    far.export("shop/more", 80, &["10.2.0.3"]);
    east.until("imports go on", &1, |east| {
        east.addresses("shop/more", "far").len()
    });
    east.until("a late export", &Some("False Pending".to_owned()), |east| {
        east.condition("shop/late", "Ready")
    });
    assert!(far.sees("shop/late", "east").is_empty());

    // The agent that takes over says the same.
    replica.kill_agent();
    replica.start_agent();
    far.unexport("shop/more");
    east.until("the new agent's work", &true, |east| east.is_gone("shop/more"));
    assert_eq!((offered(far), far.sees("shop/late", "east").len()), ([0, 0], 0));

    say(east, false);
    east.until("exports again", &[1, 1], |_| offered(far));
    for name in ["shop/web", "shop/both", "shop/late"] {
        east.until("ready again", &Some("True Exported".to_owned()), |east| {
            east.condition(name, "Ready")
        });
    }
    replica.stop_agent();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn an_export_in_a_terminating_namespace_reports_its_withdrawal() {
    let mut stage = Stage::set(Options::default());
    let east = &mut stage.east;
    east.export("shop/web", &["10.1.0.1"]);
    east.until("ready", &Some("True Exported".to_owned()), |east| {
        east.condition("shop/web", "Ready")
    });
    // No controller manager runs, so the namespace keeps its objects.
    let delete = ["delete", "namespace", "shop", "--wait=false"];
    east.plane.run_kubectl(&delete).unwrap();
    say(east, true);
    east.until("not ready", &Some("False Pending".to_owned()), |east| {
        east.condition("shop/web", "Ready")
    });
    stage.replica.stop_agent();
}
