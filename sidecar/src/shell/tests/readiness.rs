//! Where flows go while most endpoints of this cluster are not ready.

use std::net::SocketAddr;
use std::sync::Arc;

use tombolo_clusterset::Readiness;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_test_support::fixtures::{cluster, key};

use super::site::{Remote, Site, World, backend, reached};

/// Imports `service` from gke and from this cluster, which has the endpoint `ready` and `starting` further ones.
fn import(site: &mut Site, service: &str, last: u8, ready: SocketAddr, starting: u8) {
    let others = (0..starting).map(|number| SocketAddr::from(([127, 105, 0, number], 80)));
    let own: Vec<SocketAddr> = [ready].into_iter().chain(others).collect();
    let remote = ["10.0.0.7:80".parse().unwrap()];
    site.import(service, last, Protocol::Tcp, &[("home", &own), ("gke", &remote)]);
    let import = Arc::make_mut(site.snapshot.imports.get_mut(&key(service)).unwrap());
    for slice in &mut import.clusters.get_mut(&cluster("home")).unwrap().slices[1..] {
        slice.endpoints[0].readiness = Readiness::NotReady;
    }
}

#[tokio::test]
async fn flows_leave_the_cluster_after_an_outage_but_not_during_a_scale_up() {
    let world = World::new();
    let mut site = Site::start(&world);
    let home = backend("home").await;
    let gke = Remote::start(&world, "gke", None).await;
    site.member("gke", &[gke.address]);
    import(&mut site, "shop/growing", 1, home, 0);
    site.publish().await;
    assert_eq!(reached(site.listener(1)).await.as_deref(), Some("home"));

    import(&mut site, "shop/growing", 1, home, 29);
    import(&mut site, "shop/recovering", 2, home, 29);
    site.publish().await;
    let mut stayed = [0, 0];
    for (count, last) in stayed.iter_mut().zip([1, 2]) {
        for _ in 0..100 {
            *count += usize::from(reached(site.listener(last)).await.unwrap() == "home");
        }
    }
    // Each cluster has one ready pod, so the second service keeps half of its flows. The margin is six standard deviations.
    assert!(stayed[0] == 100 && (20..80).contains(&stayed[1]), "{stayed:?}");
}
