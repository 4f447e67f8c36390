//! Runs the writes for slices through the rule by which Cilium keeps the backends of a Service.
//!
//! Source: `pkg/loadbalancer/reflectors/k8s.go` and `writer/writer.go` of Cilium 1.18 to 1.20. When a slice changes or is deleted,
//! Cilium removes the addresses that this slice has lost. It does not look at the other slices.

use proptest::prelude::*;
use tombolo_discovery::detour::Detour;

use super::*;
use crate::objects::Consumer;

const PODS: [&str; 2] = ["tombolo-1", "tombolo-2"];

/// A Service, and an address and port behind it.
type Backend = (String, IpAddr, u16);

fn backends(slice: &OwnSlice) -> BTreeSet<Backend> {
    let Consumer::Service(service) = &slice.consumer else {
        return BTreeSet::new();
    };
    let of_address = |address| {
        let ports = slice.ports.iter();
        ports.map(move |own| (service.clone(), address, own.port.port))
    };
    let addresses = slice.endpoints.iter().map(|endpoint| endpoint.address);
    addresses.flat_map(of_address).collect()
}

/// Two replicas, and the backends that Cilium has learnt from their writes.
struct CiliumCluster {
    server: Server,
    replicas: [Replica; 2],
    by_slice: BTreeMap<String, BTreeSet<Backend>>,
    known: BTreeSet<Backend>,
    /// The backends that Cilium has removed, even if only for a moment.
    removed: BTreeSet<Backend>,
    available: Vec<&'static str>,
}

impl CiliumCluster {
    fn new() -> Self {
        let mut replicas = [replica(PODS[0], true), replica(PODS[1], false)];
        for replica in &mut replicas {
            replica.fails_over = true;
            replica.living_pods = PODS.map(str::to_owned).into();
        }

        Self {
            server: Server::new(),
            replicas,
            by_slice: BTreeMap::new(),
            known: BTreeSet::new(),
            removed: BTreeSet::new(),
            available: PODS.into(),
        }
    }

    fn observe(&mut self, action: &Action) {
        let (name, now) = match action {
            Action::ApplySlice(slice) | Action::RewriteSlice { slice, .. } => (&slice.name, backends(slice)),
            Action::DeleteSlice { id, .. } => (&id.name, BTreeSet::new()),
            _ => return,
        };

        let before = self.by_slice.insert(name.clone(), now.clone());
        for orphan in before.unwrap_or_default().difference(&now) {
            self.known.remove(orphan);
            self.removed.insert(orphan.clone());
        }
        self.known.extend(now);
    }

    fn settle(&mut self, view: &View) {
        for _ in 0..20 {
            let mut is_idle = true;
            for at in 0..PODS.len() {
                let replica = &mut self.replicas[at];
                replica.bind(&self.server);
                let plan = replica.plan(&self.server, view, &self.available, false);
                if let Some((count, _)) = replica.allocator.next_record(0) {
                    replica.allocator.record_stored(count);
                }

                is_idle &= plan.actions.is_empty() && !plan.awaits_release_record;
                for action in &plan.actions {
                    self.server.execute(action);
                    self.observe(action);
                }
            }
            if is_idle {
                return;
            }
        }
        panic!("planning never ends");
    }

    /// How many backends get new connections.
    fn open(&self) -> usize {
        let owned = self.server.cache.owned_objects(&key("shop/web"));
        let open = owned
            .slices
            .values()
            .filter(|observed| !observed.object.is_closed());
        open.map(|observed| backends(&observed.object).len()).sum()
    }

    /// The backends in all slices, each as often as it is listed.
    fn listed(&self) -> Vec<Backend> {
        let mut all: Vec<Backend> = self.by_slice.values().flatten().cloned().collect();
        all.sort();
        all
    }
}

/// `near` is on this network, and has its endpoint in the slice `near_slice`. The `remote` clusters are behind gateways.
fn exported(near_slice: Option<&str>, remote: &[&str], has_detour: bool) -> View {
    let mut import = served_by(remote);
    if let Some(name) = near_slice {
        serve(&mut import, "near", vec![slice(name, &http(), &["10.7.0.1"])]);
    }
    import.has_detour = has_detour;

    let members = snapshot(&[("near", "lan"), ("north", "wan"), ("west", "wan")]);
    let mut view = view(members, vec![import]);
    for state in view.imports.values_mut().filter(|_| has_detour) {
        std::sync::Arc::make_mut(state).detour = Detour::On;
    }
    view
}

#[test]
fn gateways_stay_backends_when_a_cluster_is_lost_or_a_detour_ends() {
    let table = [
        ("the first cluster is lost", false, &["west"][..]),
        ("the second cluster is lost", false, &["north"]),
        ("a detour ends", true, &["north", "west"]),
    ];
    for (event, had_detour, remaining) in table {
        let mut cluster = CiliumCluster::new();
        cluster.settle(&exported(None, &["north", "west"], had_detour));
        let before = cluster.known.clone();
        assert_eq!(before.len(), 4, "two gateways for each of two Services");

        cluster.settle(&exported(None, remaining, false));

        assert_eq!(cluster.known, before, "{event}");
        assert_eq!(cluster.removed, BTreeSet::new(), "{event}");
    }
}

/// `north` exports the service at these ports, without a ready endpoint.
fn without_ready_server(ports: &[tombolo_clusterset::ServicePort]) -> View {
    let mut import = import(ports);
    serve(&mut import, "north", vec![slice("a", ports, &[])]);
    view(snapshot(&[("north", "wan")]), vec![import])
}

#[test]
fn gateways_stay_backends_while_no_server_is_ready() {
    let served = exported(None, &["north"], false);
    let mut cluster = CiliumCluster::new();
    cluster.settle(&served);

    cluster.settle(&without_ready_server(&http()));
    assert_eq!((cluster.known.len(), cluster.open()), (4, 0));
    cluster.settle(&served);
    assert_eq!((cluster.open(), cluster.removed.len()), (4, 0));

    cluster.settle(&without_ready_server(&[port("other", Tcp, 81)]));
    assert_eq!(
        cluster.known.len(),
        0,
        "a port that the import has lost is released"
    );
    cluster.settle(&without_ready_server(&http()));
    assert_eq!(cluster.known.len(), 0, "no slice is created closed");
}

#[test]
fn a_stopping_gateway_stays_a_backend_while_it_lives() {
    let served = exported(None, &["north"], false);
    let mut cluster = CiliumCluster::new();
    cluster.settle(&served);

    cluster.available = vec![PODS[0]];
    cluster.settle(&served);
    assert_eq!((cluster.open(), cluster.removed.len()), (2, 0));

    for replica in &mut cluster.replicas {
        replica.living_pods.remove(PODS[1]);
    }
    cluster.settle(&served);
    assert_eq!(cluster.known.len(), 2);
}

#[test]
fn the_last_gateways_get_connections_until_their_pods_are_deleted() {
    let served = exported(None, &["north"], false);
    let mut cluster = CiliumCluster::new();
    cluster.available.clear();
    cluster.settle(&served);
    assert_eq!(cluster.open(), 4);

    for replica in &mut cluster.replicas {
        replica.is_deleted = true;
    }
    cluster.settle(&served);
    assert_eq!(cluster.open(), 0);
}

#[test]
fn a_closed_slice_loses_only_the_port_that_its_import_loses() {
    let ports = [port("http", Tcp, 80), port("other", Tcp, 81)];
    let mut served = import(&ports);
    serve(&mut served, "north", vec![slice("a", &ports, &["10.1.0.1"])]);
    let mut cluster = CiliumCluster::new();
    cluster.settle(&view(snapshot(&[("north", "wan")]), vec![served]));

    cluster.settle(&without_ready_server(&http()));

    assert_eq!((cluster.known.len(), cluster.removed.len()), (4, 2));
}

#[test]
fn endpoint_that_moves_to_another_slice_stays_a_backend() {
    let mut cluster = CiliumCluster::new();
    cluster.settle(&exported(Some("a"), &[], false));
    let before = cluster.known.clone();
    assert_eq!(before.len(), 2, "one endpoint for each of two Services");

    cluster.settle(&exported(Some("b"), &[], false));

    assert_eq!(cluster.known, before);
}

fn views() -> impl Strategy<Value = View> {
    let near_slice = prop::option::of(prop::sample::select(vec!["a", "b"]));
    let remote = prop::sample::subsequence(vec!["north", "west"], 0..=2);
    let served = (near_slice, remote, any::<bool>())
        .prop_map(|(near_slice, remote, has_detour)| exported(near_slice, &remote, has_detour));
    prop_oneof![4 => served, 1 => Just(without_ready_server(&http()))]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_backend_is_in_one_slice_and_cilium_knows_it(views in prop::collection::vec(views(), 1..8)) {
        let mut cluster = CiliumCluster::new();
        for view in &views {
            cluster.settle(view);
            prop_assert_eq!(cluster.listed(), Vec::from_iter(cluster.known.iter().cloned()));
        }
    }
}
