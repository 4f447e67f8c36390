//! An agent whose brokers have lost restrictions in a restore.

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tombolo_daemon::supervise::TaskResult;
use tombolo_discovery::manifest::{ManifestFile, read};
use tombolo_discovery::shell::identity::load_membership;
use tombolo_discovery::shell::platform::StateStore;
use tombolo_discovery::stored_state::StoredState;
use tombolo_discovery::watched::ClustersetState;
use tombolo_discovery::{Attachment, Platform, PlatformEvent};

use super::*;

const EXPORTED: &str = "apiVersion: v1\nkind: Service\nmetadata: {name: a, namespace: shop}\nspec: {ports: [{port: 80}]}\n---\n\
     apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: a, namespace: shop}\n";

/// A platform with the export shop/a, and with a state that earlier pods have stored.
#[derive(Debug, Clone)]
struct StoringPlatform(StoredState);

impl StateStore for StoringPlatform {
    fn load(&self) -> BoxFuture<'_, Result<Option<StoredState>, String>> {
        Box::pin(async { Ok(None) })
    }

    fn load_members(&self) -> BoxFuture<'_, Result<Option<Vec<u8>>, String>> {
        Box::pin(async { Ok(Some(self.0.members.clone())) })
    }

    fn store(&self, _: StoredState) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn store_members(&self, state: StoredState) -> BoxFuture<'_, Result<(), String>> {
        self.store(state)
    }
}

impl Platform for StoringPlatform {
    fn state_store(&self) -> Option<Arc<dyn StateStore>> {
        Some(Arc::new(self.clone()))
    }

    fn start(
        self: Box<Self>,
        attachment: Attachment,
        _: &mut Registry,
        _: Seams,
        shutdown: Shutdown,
    ) -> BoxFuture<'static, TaskResult> {
        let manifests = read(&[ManifestFile {
            name: "api".into(),
            content: Ok(EXPORTED.into()),
        }]);

        Box::pin(async move {
            for event in [
                PlatformEvent::Manifests(manifests),
                PlatformEvent::Addresses(BTreeMap::new()),
            ] {
                attachment.events.send(event).await.unwrap();
            }
            shutdown.drain().await;
            drop(attachment);
            Ok(())
        })
    }
}

/// Whether all clusters may call shop/a in the first snapshot that has it from a broker.
async fn is_open(site: &Site) -> bool {
    let feed = site.feed();
    let has_export =
        |snapshot: &Snapshot| snapshot.has_clusterset_data() && snapshot.exports.contains_key(&key("a"));
    let snapshot = wait_for_snapshot(&feed, "the export", has_export).await;

    snapshot.exports[&key("a")].granted.is_none()
}

#[tokio::test]
async fn a_new_pod_and_its_restart_keep_a_lost_grant_until_an_operator_clears_it() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    let membership = load_membership(&site.config.site.data_dir, &Seams::host()).await;

    let mut before = ClustersetState {
        incarnation: 1,
        revision: 20,
        ..ClustersetState::default()
    };
    before.trust.trust_domain = membership.unwrap().trust_domain;
    before.trust.roots = vec![vec![1]];
    let empty = StoringPlatform(StoredState::encode(&cluster("west"), &before, 1));
    before
        .grants
        .by_export
        .insert((key("a"), cluster("west")), [].into());
    let storing = StoringPlatform(StoredState::encode(&cluster("west"), &before, 1));

    site.start_on(Source::Platform(Box::new(storing)));
    assert!(!is_open(&site).await, "the stored state has the grant");
    site.stop().await;

    site.start_on(Source::Platform(Box::new(empty)));
    assert!(!is_open(&site).await, "the cache has it");

    let cleared = v1::Restriction {
        name: Some(v1::restriction::Name::ServiceGrant((&key("a")).into())),
    };
    let brokers = v1::Brokers {
        settled: vec![cleared],
        ..v1::Brokers::default()
    };
    broker.core.apply("brokers", Entry::Brokers(brokers));
    wait_for_snapshot(&site.feed(), "the grant ends", |snapshot| {
        snapshot
            .exports
            .get(&key("a"))
            .is_some_and(|export| export.granted.is_none())
    })
    .await;
    site.stop().await;
}
