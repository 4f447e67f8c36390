//! The agent on a platform that assigns addresses and elects the leader. The tests act as the platform.

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::oneshot;
use tombolo_clusterset::Verdict;
use tombolo_clusterset::model::conditions::ConditionStatus;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_daemon::supervise::TaskResult;
use tombolo_discovery::manifest::{Change, ManifestFile, Manifests, read};
use tombolo_discovery::{AssignedAddresses, Attachment, OwnGateways, Platform, PlatformEvent, View};

use super::*;

/// A platform that passes its attachment to the test.
#[derive(Debug)]
struct TestPlatform(oneshot::Sender<Attachment>);

impl Platform for TestPlatform {
    fn start(
        self: Box<Self>,
        attachment: Attachment,
        _: &mut Registry,
        _: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, TaskResult> {
        self.0.send(attachment).unwrap();
        Box::pin(async move {
            shutdown.drain().await;
            Ok(())
        })
    }
}

/// One of several agents of a cluster.
struct Replica {
    site: Site,
    attachment: Attachment,
}

impl Replica {
    async fn start(mut site: Site) -> Self {
        let (sender, attachment) = oneshot::channel();
        site.start_on(Source::Platform(Box::new(TestPlatform(sender))));
        let attachment = timeout(WAIT, attachment)
            .await
            .expect("the platform is started")
            .unwrap();
        Self { site, attachment }
    }

    async fn send(&self, event: PlatformEvent) {
        self.attachment.events.send(event).await.unwrap();
    }

    /// Sends the objects and the assigned addresses.
    async fn send_initial(&self, manifests: Manifests, assigned: BTreeMap<ServiceKey, AssignedAddresses>) {
        self.send(PlatformEvent::Manifests(manifests)).await;
        self.send(PlatformEvent::Addresses(assigned)).await;
    }

    async fn view(&mut self, what: &str, holds: impl Fn(&View) -> bool) -> Arc<View> {
        let view = &mut self.attachment.view;
        let seen = view.wait_for(|view| view.as_deref().is_some_and(&holds));
        timeout(WAIT, seen).await.expect(what).unwrap().clone().unwrap()
    }
}

/// A second agent of the same cluster, with the same identity.
fn second_agent(site: &Site) -> Site {
    let second_agent = Site::new(site.config.site.cluster.as_str());
    let identity = |site: &Site| site.config.site.data_dir.join("identity");
    std::fs::create_dir_all(identity(&second_agent)).unwrap();
    for file in std::fs::read_dir(identity(site)).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), identity(&second_agent).join(file.file_name())).unwrap();
    }
    second_agent
}

/// A Service and its ServiceExport with the fields that the API server sets.
fn objects(name: &str) -> Manifests {
    let text = format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: shop}}\nspec: {{ports: [{{name: http, port: 80}}]}}\n---\n\
         apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\n\
         metadata: {{name: {name}, namespace: shop, uid: u-{name}, creationTimestamp: 2026-01-01T00:00:00Z}}\n"
    );
    let manifests = read(&[ManifestFile {
        name: "api".into(),
        content: Ok(text.into_bytes()),
    }]);
    assert_eq!(manifests.errors, []);
    manifests
}

/// The changes that create `objects`.
fn added(name: &str) -> Vec<Change> {
    let Manifests {
        services, exports, ..
    } = objects(name);
    let services = services
        .into_iter()
        .map(|(key, service)| Change::Service(key, Some(Box::new(service))));
    let exports = exports
        .into_iter()
        .map(|(key, export)| Change::Export(key, Some(Box::new(export))));
    services.chain(exports).collect()
}

#[tokio::test]
async fn only_the_leader_publishes_and_a_leader_change_loses_no_update() {
    let broker = FakeBroker::start();
    let site = Site::joined("west", &broker).await;
    let second = second_agent(&site);
    broker.core.member("east", v1::Lease::Alive);
    let mut first = Replica::start(site).await;
    let mut second = Replica::start(second).await;
    for replica in [&first, &second] {
        replica.send_initial(objects("a"), BTreeMap::new()).await;
        wait_for_snapshot(&replica.site.feed(), "both watch", |snapshot| {
            snapshot.fresh && snapshot.clusters.contains_key(&cluster("east"))
        })
        .await;
    }
    assert_eq!(broker.core.grants(), 0, "there is no leader yet");

    let has = |expected: &'static [&'static str]| {
        let broker = &broker;
        async move { eventually("published", || broker.core.exports() == expected).await }
    };
    first.attachment.leadership.begin();
    has(&["export shop/a west"]).await;
    assert_eq!(broker.core.grants(), 1);

    // Both replicas receive the same changes. The follower does not publish them.
    for replica in [&first, &second] {
        replica.send(PlatformEvent::Changes(added("b"))).await;
    }
    has(&["export shop/a west", "export shop/b west"]).await;
    assert_eq!(broker.core.grants(), 1);

    // The leader stops before it receives a change. The next leader publishes it.
    first.attachment.leadership.end();
    let gone = PlatformEvent::Changes(vec![Change::Export(key("a"), None)]);
    second.send(gone).await;
    second.attachment.leadership.begin();
    has(&["export shop/b west"]).await;
    assert_eq!(broker.core.grants(), 2, "the new leader has its own epoch");

    // The first replica leads again. It must request a new epoch.
    second.attachment.leadership.end();
    first.send(PlatformEvent::Changes(added("c"))).await;
    first.attachment.leadership.begin();
    has(&["export shop/a west", "export shop/b west", "export shop/c west"]).await;
    assert_eq!(broker.core.grants(), 3);

    // With two leaders, the newer one supersedes the older one, which publishes again when it is elected again.
    second.attachment.leadership.begin();
    has(&["export shop/b west"]).await;
    first.attachment.leadership.end();
    second.attachment.leadership.end();
    first.attachment.leadership.begin();
    has(&["export shop/a west", "export shop/b west", "export shop/c west"]).await;
}

#[tokio::test]
async fn changed_gateway_addresses_are_published_on_the_same_stream() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.config.gateways.clear();
    let mut replica = Replica::start(site).await;
    let moved = |address: &str| {
        PlatformEvent::Gateways(OwnGateways {
            awaits_dns: false,
            external: vec!["192.0.2.1:7443".parse().unwrap()],
            network: vec![address.parse().unwrap()],
        })
    };
    replica.send(moved("10.244.0.5:7443")).await;
    replica.send_initial(objects("a"), BTreeMap::new()).await;
    replica.attachment.leadership.begin();
    let published = |expected: &'static [&'static str]| {
        let broker = &broker;
        async move {
            eventually("the addresses are published", || {
                broker.core.descriptions().concat() == expected
            })
            .await
        }
    };
    published(&["10.244.0.5:7443"]).await;
    replica.send(moved("10.244.0.9:7443")).await;
    published(&["10.244.0.5:7443", "10.244.0.9:7443"]).await;
    assert_eq!(broker.core.grants(), 1);
    let snapshot = wait_for_snapshot(
        &replica.site.feed(),
        "the agent's own snapshot has the new address",
        |snapshot| {
            let own = &snapshot.clusters[&cluster("west")];
            own.network_gateways == ["10.244.0.9:7443".parse().unwrap()]
        },
    )
    .await;
    assert_eq!(
        snapshot.clusters[&cluster("west")].gateways,
        ["192.0.2.1:7443".parse().unwrap()],
        "the configuration names none"
    );
}

#[tokio::test]
async fn platform_assigns_the_addresses_that_the_view_requests() {
    let broker = FakeBroker::start();
    let mut replica = Replica::start(Site::joined("west", &broker).await).await;
    broker.core.member("east", v1::Lease::Alive);
    broker.core.admit(remote("web", "east", [10, 0, 0, 9]));
    replica.attachment.leadership.begin();
    replica.send(PlatformEvent::Manifests(objects("mine"))).await;
    let feed = replica.site.feed();
    eventually("published", || broker.core.exports().len() == 2).await;
    assert!(
        feed.current().is_none(),
        "nothing is served before the assigned addresses are known"
    );
    replica.send(PlatformEvent::Addresses(BTreeMap::new())).await;
    let view = replica
        .view("both services", |view| {
            let exported = view.exports.get(&key("mine"));
            view.imports.len() == 2 && exported.is_some_and(|state| state.conditions[1].reason == "Exported")
        })
        .await;
    let web = &view.imports[&key("web")];
    assert_eq!(web.required.families, [IpFamily::V4]);
    assert_eq!(web.required.gateway_ports.len(), 1, "east is on another network");
    assert_eq!(web.conditions[0].status, ConditionStatus::False);
    assert!(
        view.snapshot.imports.is_empty(),
        "clients do not see an import without an address"
    );
    let degrade = tombolo_clusterset::LossPolicy::Degrade;
    assert_eq!(view.verdicts.of(&cluster("east"), degrade), Verdict::Use);

    let assigned = AssignedAddresses {
        ips: vec!["10.96.0.7".parse().unwrap()],
        gateway_ports: web
            .required
            .gateway_ports
            .iter()
            .map(|port| (port.clone(), 10_000))
            .collect(),
        ..AssignedAddresses::default()
    };
    let assigned = BTreeMap::from([(key("web"), assigned)]);
    replica.send(PlatformEvent::Addresses(assigned)).await;
    let snapshot = wait_for_snapshot(&feed, "the address", |snapshot| {
        snapshot.imports.contains_key(&key("web"))
    })
    .await;
    assert_eq!(
        snapshot.imports[&key("web")].ips,
        ["10.96.0.7".parse::<IpAddr>().unwrap()]
    );
    assert_eq!(snapshot.imports[&key("web")].gateway_ports.len(), 1);
    let after = replica
        .view("ready", |view| {
            view.imports[&key("web")].conditions[0].status == ConditionStatus::True
        })
        .await;
    assert!(
        Arc::ptr_eq(&after.imports[&key("mine")], &view.imports[&key("mine")]),
        "unchanged imports are shared"
    );
}

#[tokio::test]
async fn only_the_leader_sends_drill_traffic() {
    let broker = FakeBroker::start();
    let site = Site::joined("west", &broker).await;
    let second = second_agent(&site);
    let first = Replica::start(site).await;
    let mut second = Replica::start(second).await;
    second.attachment.leadership.begin();
    for replica in [&first, &second] {
        replica.send_initial(objects("a"), BTreeMap::new()).await;
        wait_for_snapshot(&replica.site.feed(), "both watch", |snapshot| snapshot.fresh).await;
    }
    let drill = v1::Drill {
        duration_ms: 600_000,
        ..drill(52, v1::DrillKind::LinkCut)
    };
    broker.core.apply("drill", Entry::Drill(drill));
    for (replica, sends) in [(&first, false), (&second, true)] {
        let drills = DrillFeed::start(&replica.site.config.site.agent(&Seams::host()), Seams::host());
        eventually("the drill is announced", || drills.current().is_some()).await;
        assert_eq!(drills.current().unwrap().sends_traffic, sends);
    }
}

#[tokio::test]
async fn a_root_rotation_waits_for_certificates_that_another_replica_may_have_issued() {
    let broker = FakeBroker::start();
    let mut replica = Replica::start(Site::joined("west", &broker).await).await;
    replica.attachment.leadership.begin();
    replica.send_initial(objects("a"), BTreeMap::new()).await;
    eventually("the first bundle is acknowledged", || {
        broker.core.last_ack() == (1, String::new())
    })
    .await;
    broker.core.rotate();
    eventually(
        "the last certificate of the old root expires some hours later",
        || {
            let (revision, lagging) = broker.core.last_ack();
            revision == 2 && lagging.starts_with("leaf certificates under the old root are valid until 2")
        },
    )
    .await;
}
