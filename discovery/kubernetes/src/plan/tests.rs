use std::collections::BTreeMap;

use tombolo_clusterset::model::endpoint::Protocol::Tcp;
use tombolo_clusterset::{Import, Snapshot};

use super::*;
use crate::api::well_known::derived_service;
use crate::desired::ServedPorts;
use crate::fixtures::{HERE, Server, id, import, ip, key, port, serve, settings, slice, snapshot, view};
use crate::ports::{PortAllocator, PortGuard, RANGE, Record};

/// One replica that writes to a [`Server`].
struct Replica {
    allocator: PortAllocator,
    guard: PortGuard,
    pod: OwnPod,
    served_ports: ServedPorts,
    leads: bool,
    /// Whether the user's Service asks for failover.
    fails_over: bool,
    living_pods: BTreeSet<String>,
    is_deleted: bool,
}

fn replica(pod: &str, leads: bool) -> Replica {
    Replica {
        allocator: PortAllocator::load(RANGE, [], &Record::new(), [], 0),
        guard: PortGuard::default(),
        pod: OwnPod {
            name: pod.into(),
            ips: vec![ip(&pod.replace("tombolo-", "10.9.9."))],
            ..OwnPod::default()
        },
        served_ports: ServedPorts::default(),
        leads,
        fails_over: false,
        living_pods: BTreeSet::new(),
        is_deleted: false,
    }
}

impl Replica {
    fn plan(&mut self, server: &Server, view: &View, pods: &[&str], leader_overdue: bool) -> Plan {
        let key = key("shop/web");
        let settings = settings();
        let ports = http();
        let input = PlanInput {
            owner: None,
            silent_pods: &std::collections::BTreeSet::new(),
            key: &key,
            owned: server.cache.owned_objects(&key),
            export: server.cache.cached_export(&key),
            service_pods: server.cache.service_pods(&key),
            namespace_active: server.cache.is_active(&key.namespace),
            leaving: false,
            refusal: None,
            address_is_lost: false,
            resting_addresses: &[],
            status_lacks_slices: false,
            view,
            settings: &settings,
            pod: &self.pod,
            served_ports: &self.served_ports,
            available_pods: &pods.iter().map(|pod| (*pod).to_owned()).collect(),
            living_pods: &self.living_pods,
            is_own_pod_deleted: self.is_deleted,
            now: jiff::Timestamp::UNIX_EPOCH,
            failover: self.fails_over.then_some(FailoverService {
                ports: &ports,
                families: &[tombolo_clusterset::model::endpoint::IpFamily::V4],
                has_ready_endpoint: false,
                is_scraped: false,
            }),
        };
        let mut replica_role = if self.leads {
            ReplicaRole::Leader {
                allocator: &mut self.allocator,
            }
        } else {
            ReplicaRole::Standby { leader_overdue }
        };
        plan(&input, &mut replica_role)
    }

    /// The gateway binds the ports that the Services record.
    fn bind(&mut self, server: &Server) {
        let key = key("shop/web");
        let own = server.cache.owned_objects(&key);
        let services = own.derived.into_iter().chain(own.stand_ins.values().copied());
        let recorded: Vec<_> = services
            .flat_map(|observed| observed.object.gateway_ports())
            .collect();
        let admitted = self.guard.admit(&key, recorded, std::time::Instant::now());
        self.served_ports = ServedPorts::from_ports([(key, admitted)]);
    }

    /// Plans and executes until there is nothing to do. Returns the actions in short form.
    fn run_until_idle(&mut self, server: &mut Server, view: &View) -> Vec<String> {
        let mut done = Vec::new();
        for _ in 0..20 {
            let plan = self.plan(server, view, &["tombolo-1", "tombolo-2"], false);
            if let Some((count, _)) = self.allocator.next_record(0) {
                self.allocator.record_stored(count);
            }
            if plan.actions.is_empty() && !plan.awaits_release_record {
                return done;
            }
            for action in &plan.actions {
                done.push(describe(action));
                server.execute(action);
            }
            self.bind(server);
        }
        panic!("planning never ends: {done:?}");
    }
}

fn describe(action: &Action) -> String {
    let derived = derived_service(&key("shop/web"));
    let short = |name: &str| name.replace(&derived, "derived");
    match action {
        Action::ApplyService(service) => format!("+service {}", short(&service.name())),
        Action::ReplaceService { service, .. } => format!("~service {}", short(&service.name())),
        Action::DeleteService { id, .. } => format!("-service {}", short(&id.name)),
        Action::ApplyImport(_) => "+import".into(),
        Action::ApplyImportStatus { .. } => "+status".into(),
        Action::DeleteImport { .. } => "-import".into(),
        Action::ApplySlice(slice) => format!("+slice {}", origin(&short(&slice.name))),
        Action::RewriteSlice { slice, .. } => format!("~slice {}", origin(&short(&slice.name))),
        Action::DeleteSlice { id, .. } => format!("-slice {}", origin(&short(&id.name))),
        Action::DeleteInvalidSlice { id, .. } => format!("-invalid {}", id.name),
        Action::ApplyExportStatus { .. } => "+export".into(),
        Action::CreateExport { .. } => "+label export".into(),
        Action::DeleteExport { .. } => "-label export".into(),
        Action::ApplyProperty { .. } => "+property".into(),
        Action::ApplyReleasedPorts { .. } => "+released".into(),
        Action::ApplySidecarSettings(_) => "+settings".into(),
        Action::ApplyPolicyStatus { name, .. } => format!("+status {name}"),
    }
}

/// The name of a slice without the hash of its origin.
fn origin(name: &str) -> String {
    let parts: Vec<&str> = name.split('-').collect();
    match parts.as_slice() {
        ["derived", "v4", pod @ ..] => format!("all by {}", pod.join("-")),
        ["derived", cluster, _, rest @ ..] if rest.first() == Some(&"tombolo") => {
            format!("{cluster} by {}", rest.join("-"))
        }
        ["derived", cluster, ..] => (*cluster).to_owned(),
        _ => name.to_owned(),
    }
}

fn http() -> Vec<tombolo_clusterset::ServicePort> {
    vec![port("http", Tcp, 80)]
}

fn members() -> Snapshot {
    snapshot(&[("near", "lan"), ("far", "wan")])
}

fn served_by(clusters: &[&str]) -> Import {
    let mut import = import(&http());
    for (at, cluster) in clusters.iter().enumerate() {
        let address = format!("10.{at}.0.1");
        serve(&mut import, cluster, vec![slice("a", &http(), &[&address])]);
    }
    import
}

fn nothing() -> View {
    view(members(), vec![])
}

#[test]
fn import_objects_are_created_in_dependency_order() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let view = view(members(), vec![served_by(&[HERE, "near", "far"])]);
    let done = leader.run_until_idle(&mut server, &view);
    assert_eq!(
        done,
        [
            "+service derived",
            "+import",
            "+slice here",
            "+slice near",
            "+slice all by tombolo-1",
            "+status"
        ]
    );
    let own = server.cache.owned_objects(&key("shop/web"));
    assert_eq!(
        own.import.unwrap().own.object.ips(),
        own.derived.unwrap().object.ips
    );
    assert_eq!(own.slices.len(), 3);
    assert!(
        own.slices
            .values()
            .all(|observed| observed.object.owner == own.import.unwrap().own.identity.uid)
    );
    assert_eq!(
        leader.run_until_idle(&mut server, &view),
        [] as [String; 0],
        "the second reconciliation writes nothing"
    );
}

#[test]
fn import_removal_deletes_slices_first_and_services_last() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    leader.run_until_idle(&mut server, &view(members(), vec![served_by(&["near", "far"])]));
    let done = leader.run_until_idle(&mut server, &nothing());
    assert_eq!(
        done,
        [
            "-slice near",
            "-slice all by tombolo-1",
            "-import",
            "-service derived"
        ]
    );
    assert_eq!(
        leader.allocator.counts(),
        (0, 1),
        "its gateway port is in quarantine"
    );
}

#[test]
fn deleted_service_is_recreated_with_its_address() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let view = view(members(), vec![served_by(&["near", "far"])]);
    leader.run_until_idle(&mut server, &view);
    let before = server
        .cache
        .owned_objects(&key("shop/web"))
        .derived
        .unwrap()
        .clone();
    server.execute(&delete_service(&before.object, &before.identity.uid));
    assert_eq!(leader.run_until_idle(&mut server, &view), ["+service derived"]);
    let after = server
        .cache
        .owned_objects(&key("shop/web"))
        .derived
        .unwrap()
        .clone();
    assert_eq!(
        after.object, before.object,
        "the same address, the same gateway ports"
    );
    assert_ne!(after.identity.uid, before.identity.uid);
}

#[test]
fn standby_writes_its_gateway_slices_at_once_and_local_endpoints_when_leader_is_overdue() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let mut standby = replica("tombolo-2", false);
    let before = view(members(), vec![served_by(&[HERE, "near", "far"])]);
    leader.run_until_idle(&mut server, &before);
    standby.bind(&server);
    let describe_all = |plan: &Plan| plan.actions.iter().map(describe).collect::<Vec<_>>();
    let plan = standby.plan(&server, &before, &["tombolo-1", "tombolo-2"], false);
    assert_eq!(describe_all(&plan), ["+slice all by tombolo-2"]);
    assert!(!plan.local_slices_differ);

    let mut moved = served_by(&[HERE, "near", "far"]);
    for cluster in [HERE, "near"] {
        serve(&mut moved, cluster, vec![slice("a", &http(), &["10.7.0.1"])]);
    }
    let after = view(members(), vec![moved]);
    let early = standby.plan(&server, &after, &["tombolo-1", "tombolo-2"], false);
    assert!(early.local_slices_differ);
    assert_eq!(describe_all(&early), ["+slice all by tombolo-2"]);
    let late = standby.plan(&server, &after, &["tombolo-1", "tombolo-2"], true);
    assert_eq!(
        describe_all(&late),
        ["+slice here", "+slice all by tombolo-2"],
        "slices of other clusters are left to the leader"
    );
}

#[test]
fn standby_without_broker_does_not_rewrite_slices_that_the_leader_deleted() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let mut standby = replica("tombolo-2", false);
    let members = |fresh: bool| Snapshot {
        fresh,
        ..snapshot(&[("far", "wan"), ("farther", "elsewhere")])
    };
    leader.run_until_idle(
        &mut server,
        &view(members(true), vec![served_by(&["far", "farther"])]),
    );
    standby.bind(&server);
    let both = |fresh| view(members(fresh), vec![served_by(&["far", "farther"])]);
    assert_eq!(
        standby.run_until_idle(&mut server, &both(false)).len(),
        2,
        "slices are written without a broker"
    );
    let withdrawn = leader.run_until_idle(&mut server, &view(members(true), vec![served_by(&["far"])]));
    assert!(
        withdrawn.contains(&"-slice farther by tombolo-2".to_owned()),
        "{withdrawn:?}"
    );
    assert_eq!(
        standby.run_until_idle(&mut server, &both(false)),
        [] as [String; 0]
    );
    let plan = standby.plan(&server, &both(true), &["tombolo-1", "tombolo-2"], false);
    let actions: Vec<String> = plan.actions.iter().map(describe).collect();
    assert_eq!(
        actions,
        ["+slice farther by tombolo-2"],
        "with a broker, its snapshot may be newer than the leader's"
    );
}

#[test]
fn leader_deletes_slices_of_missing_gateway_pods() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let mut other = replica("tombolo-2", false);
    let view = view(members(), vec![served_by(&["far"])]);
    leader.run_until_idle(&mut server, &view);
    other.bind(&server);
    for action in other.plan(&server, &view, &[], false).actions {
        server.execute(&action);
    }
    let both = leader.plan(&server, &view, &["tombolo-1", "tombolo-2"], false);
    assert_eq!(both.actions, []);
    let one = leader.plan(&server, &view, &["tombolo-1"], false);
    assert_eq!(
        one.actions.iter().map(describe).collect::<Vec<_>>(),
        ["-slice all by tombolo-2"]
    );
    for action in &one.actions {
        server.execute(action);
    }
    let alive = other.plan(&server, &view, &["tombolo-1"], false);
    assert_eq!(
        alive.actions,
        [],
        "an unavailable pod does not write its slices again"
    );
    let none = leader.plan(&server, &view, &[], false);
    assert_eq!(none.actions, [], "without any available pod, all slices are kept");
}

#[test]
fn agent_without_snapshot_deletes_nothing() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    leader.run_until_idle(&mut server, &view(members(), vec![served_by(&["near"])]));
    let mut alone = members();
    alone.version.incarnation = 0;
    assert_eq!(
        leader.run_until_idle(&mut server, &view(alone, vec![])),
        [] as [String; 0]
    );
}

#[test]
fn leader_without_broker_deletes_only_local_endpoints() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    leader.run_until_idle(
        &mut server,
        &view(members(), vec![served_by(&[HERE, "near", "far"])]),
    );
    let mut without_broker = members();
    without_broker.fresh = false;
    assert_eq!(
        leader.run_until_idle(&mut server, &view(without_broker, vec![])),
        ["-slice here"]
    );
    let done = leader.run_until_idle(&mut server, &nothing());
    assert_eq!(done.last().map(String::as_str), Some("-service derived"));
}

#[test]
fn nothing_is_written_into_a_missing_namespace() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let mut import = served_by(&["near"]);
    import.key = key("elsewhere/web");
    let other = view(members(), vec![import]);
    assert_eq!(leader.run_until_idle(&mut server, &other), [] as [String; 0]);
}

#[test]
fn gateway_ports_of_a_terminating_namespace_are_released_when_unlisted() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let view = view(members(), vec![served_by(&["far"])]);
    leader.run_until_idle(&mut server, &view);
    server.terminate_namespace("shop");
    assert_eq!(leader.run_until_idle(&mut server, &view), [] as [String; 0]);
    assert_eq!(leader.allocator.counts(), (1, 0), "a slice still lists the port");

    let own = server.cache.owned_objects(&key("shop/web"));
    let service = own.derived.unwrap();
    let mut deletions: Vec<Action> = own
        .slices
        .values()
        .map(|observed| Action::DeleteSlice {
            id: ObjectId::new("shop", observed.object.name.as_str()),
            uid: observed.identity.uid.clone(),
        })
        .collect();
    deletions.push(delete_service(&service.object, &service.identity.uid));
    for action in &deletions {
        server.execute(action);
    }
    assert_eq!(leader.run_until_idle(&mut server, &view), [] as [String; 0]);
    assert_eq!(leader.allocator.counts(), (0, 1), "the port is in quarantine");
}

#[test]
fn withdrawals_come_before_new_slices() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    leader.run_until_idle(&mut server, &view(members(), vec![served_by(&["near"])]));
    let mut moved = import(&http());
    serve(
        &mut moved,
        "near",
        vec![
            slice("b", &http(), &["10.0.0.1"]),
            slice("c", &http(), &["10.0.0.2"]),
        ],
    );
    let done = leader.run_until_idle(&mut server, &view(members(), vec![moved]));
    let before =
        |a: &str, b: &str| done.iter().position(|text| text == a) < done.iter().position(|text| text == b);
    assert!(
        before("+slice near", "-slice near"),
        "the new slice is written before the old one is deleted: {done:?}"
    );

    let mut removed = import(&http());
    serve(
        &mut removed,
        HERE,
        vec![
            slice("a", &http(), &["10.8.0.1"]),
            slice("d", &http(), &["10.8.0.2"]),
        ],
    );
    let done = leader.run_until_idle(&mut server, &view(members(), vec![removed]));
    assert_eq!(done.first().map(String::as_str), Some("-slice near"), "{done:?}");
}

#[test]
fn directly_reached_clusters_include_those_of_headless_imports() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let headless = |stand_ins| {
        let mut import = served_by(&["near", "far"]);
        import.spec.service_type = ServiceType::Headless;
        import.clusters.get_mut(&id("far")).unwrap().stand_ins = stand_ins;
        view(members(), vec![import])
    };
    leader.run_until_idle(&mut server, &headless(BTreeMap::new()));
    let own = server.cache.owned_objects(&key("shop/web"));
    let recorded = own.stand_ins.iter();
    let stand_ins = recorded.map(|((_, endpoint), observed)| (*endpoint, observed.object.ips[0]));
    let stand_ins = stand_ins.collect();
    leader.run_until_idle(&mut server, &headless(stand_ins));
    let own = server.cache.owned_objects(&key("shop/web"));
    let sources = own
        .slices
        .values()
        .filter_map(|observed| observed.object.source.clone());
    assert_eq!(sources.collect::<BTreeSet<_>>(), [id("near"), id("far")].into());
    assert_eq!(server.cache.directly_reached_clusters(), [id("near")].into());
}

#[test]
fn an_existing_stand_in_gets_one_pod_for_good_and_keeps_its_address_and_ports() {
    let mut server = Server::new();
    let mut leader = replica("tombolo-1", true);
    let mut import = served_by(&["far"]);
    import.spec.service_type = ServiceType::Headless;

    let [unnamed, named, contested] = [None, Some("a"), Some("b")].map(|pod| {
        let mut view = view(members(), vec![import.clone()]);
        let required = &mut std::sync::Arc::make_mut(view.imports.get_mut(&import.key).unwrap()).required;
        let remote = required.stand_ins.keys().next().unwrap().clone();
        required
            .stand_in_pods
            .extend(pod.map(|pod| (remote.clone(), pod.parse().unwrap())));

        leader.run_until_idle(&mut server, &view);
        server.cache.owned_objects(&import.key).stand_ins[&remote]
            .object
            .clone()
    });

    assert_eq!(
        named,
        OwnService {
            remote_pod: "a".parse().ok(),
            ..unnamed
        }
    );
    assert_eq!(contested, named);
}

mod churn;
mod cilium;
