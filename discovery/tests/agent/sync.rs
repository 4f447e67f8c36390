//! Publishing and watching, with and without a reachable broker.

use super::*;

#[tokio::test]
async fn agent_publishes_watches_and_works_without_brokers() {
    let mut broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    broker.core.member("east", v1::Lease::Alive);
    broker.core.admit(remote("web", "east", [127, 0, 0, 9]));
    site.start();
    let feed = site.feed();

    let first = wait_for_snapshot(&feed, "both clusters serve it", |snapshot| {
        snapshot.fresh
            && addresses(snapshot, "web", "west") == ["127.0.0.5"]
            && addresses(snapshot, "web", "east") == ["127.0.0.9"]
    })
    .await;
    let vip: IpAddr = first.imports[&key("web")].ips[0];
    assert_eq!(first.clusters[&cluster("east")].lease, Lease::Alive);
    assert!(first.exports.contains_key(&key("web")));
    eventually("the broker has the export", || {
        broker.core.exports() == ["export shop/web east", "export shop/web west"]
    })
    .await;
    eventually("the lease is renewed", || broker.core.renewals() > 2).await;

    broker.core.member("east", v1::Lease::Lost);
    wait_for_snapshot(&feed, "a lease is lost", |snapshot| {
        snapshot.clusters[&cluster("east")].lease == Lease::Lost
    })
    .await;

    broker.stop();
    let alone = wait_for_snapshot(&feed, "the broker is gone", |snapshot| !snapshot.fresh).await;
    assert_eq!(
        alone.clusters[&cluster("east")].lease,
        Lease::Unknown,
        "the lease is unknown without a broker"
    );
    site.write("web", &["127.0.0.5", "127.0.0.6"]);
    let grown = wait_for_snapshot(&feed, "a new local pod is used without a broker", |snapshot| {
        addresses(snapshot, "web", "west").len() == 2
    })
    .await;
    assert_eq!(
        addresses(&grown, "web", "east"),
        ["127.0.0.9"],
        "the endpoint of the other cluster is kept"
    );
    assert!(grown.version > first.version);

    site.stop().await;
    site.start();
    let cached = wait_for_snapshot(&site.feed(), "the agent starts without a broker", |snapshot| {
        !snapshot.fresh && snapshot.imports.len() == 1
    })
    .await;
    assert_eq!(cached.imports[&key("web")].ips, [vip], "the address is the same");
    assert_eq!(addresses(&cached, "web", "east"), ["127.0.0.9"]);
    assert_eq!(addresses(&cached, "web", "west").len(), 2);
    assert!(
        cached.version > grown.version,
        "{:?} after {:?}",
        cached.version,
        grown.version
    );

    broker.restart();
    let back = wait_for_snapshot(&feed, "the broker is back", |snapshot| snapshot.fresh).await;
    assert!(back.version > cached.version);
    eventually("the new endpoint is published", || {
        broker.core.exports().len() == 2
    })
    .await;
    std::fs::remove_file(site.manifests().join("web.yaml")).unwrap();
    eventually("the export is withdrawn", || {
        broker.core.exports() == ["export shop/web east"]
    })
    .await;
    site.stop().await;
}

#[tokio::test]
async fn a_moved_broker_is_found_by_its_name() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    let name = format!("localhost:{}", broker.address().port());
    let moved = v1::Brokers {
        addresses: vec!["127.0.0.1:1".to_owned()],
        names: vec![name.clone()],
        removed: Vec::new(),
        ..v1::Brokers::default()
    };
    broker.core.apply("brokers", Entry::Brokers(moved));

    site.start();
    let membership = site.config.site.data_dir.join("identity/membership.json");
    eventually("the name is stored", || {
        std::fs::read_to_string(&membership).unwrap().contains(&name)
    })
    .await;
    site.stop().await;

    site.write("web", &["127.0.0.5"]);
    site.start();
    eventually("the export is published", || broker.core.exports().len() == 1).await;
    site.stop().await;
}

#[tokio::test]
async fn the_name_of_the_join_outlasts_the_list_of_the_brokers() {
    let broker = FakeBroker::start();
    let mut site = Site::new("west");
    let by_name = tombolo_discovery::JoinArgs {
        brokers: vec![format!("localhost:{}", broker.address().port()).parse().unwrap()],
        ..site.args(&broker.token("west", 1), broker.address())
    };
    tombolo_discovery::join(by_name, &tombolo_daemon::Seams::host())
        .await
        .unwrap();
    let behind_nat = v1::Brokers {
        addresses: vec!["127.0.0.1:1".to_owned()],
        ..v1::Brokers::default()
    };
    broker.core.apply("brokers", Entry::Brokers(behind_nat));

    site.start();
    let membership = site.config.site.data_dir.join("identity/membership.json");
    eventually("the list is stored", || {
        std::fs::read_to_string(&membership)
            .unwrap()
            .contains("127.0.0.1:1\"")
    })
    .await;
    site.stop().await;

    site.write("web", &["127.0.0.5"]);
    site.start();
    eventually("the export is published", || broker.core.exports().len() == 1).await;
    site.stop().await;
}

#[tokio::test]
async fn removed_broker_is_rejected() {
    let mut broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    let feed = site.feed();
    wait_for_snapshot(&feed, "fresh", |snapshot| snapshot.fresh).await;
    broker.core.apply(
        "brokers",
        Entry::Brokers(v1::Brokers {
            addresses: vec![broker.address().to_string()],
            removed: vec![1],
            names: Vec::new(),
            ..v1::Brokers::default()
        }),
    );
    eventually("the removal is stored in the cache", || {
        let bytes = std::fs::read(site.config.site.data_dir.join("snapshot.bin")).unwrap_or_default();
        tombolo_discovery::cache::decode(&cluster("west"), &bytes)
            .is_ok_and(|cached| cached.watched.removed_brokers.contains(&1))
    })
    .await;
    for restarted in [false, true] {
        if restarted {
            site.stop().await;
            site.start();
        }
        broker.stop();
        wait_for_snapshot(&feed, "the broker is gone", |snapshot| !snapshot.fresh).await;
        broker.restart();
        let before = broker.core.failed_handshakes();
        eventually("the agent rejects the broker's certificate", || {
            broker.core.failed_handshakes() > before + 1
        })
        .await;
        assert!(!feed.current().unwrap().fresh, "restarted: {restarted}");
    }
    site.stop().await;
}

#[tokio::test]
async fn agent_restarted_without_a_broker_serves_a_newer_version() {
    let mut broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    broker.core.member("east", v1::Lease::Alive);
    site.start();
    let feed = site.feed();
    wait_for_snapshot(&feed, "fresh", |snapshot| {
        snapshot.fresh && snapshot.clusters.contains_key(&cluster("east"))
    })
    .await;
    eventually("published", || broker.core.exports().len() == 1).await;
    broker
        .core
        .delete("member east", v1::entry_key::Key::Member("east".to_owned()));
    wait_for_snapshot(&feed, "evicted", |snapshot| {
        !snapshot.clusters.contains_key(&cluster("east"))
    })
    .await;
    let bytes = std::fs::read(site.config.site.data_dir.join("snapshot.bin")).unwrap();
    let cached = tombolo_discovery::cache::decode(&cluster("west"), &bytes).unwrap();
    assert!(
        !cached.watched.members.contains_key(&cluster("east")),
        "an eviction is stored before it is served"
    );

    for _ in 0..5 {
        broker.core.commit_unseen();
    }
    let confirmed = site.inspect().await.confirmed_unix_ms;
    broker.core.commit_unseen();
    let deadline = Instant::now() + WAIT;
    while site.inspect().await.confirmed_unix_ms <= confirmed {
        assert!(Instant::now() < deadline, "the next confirmation arrives");
    }
    broker.stop();
    let lost = wait_for_snapshot(&feed, "the broker is gone", |snapshot| !snapshot.fresh).await;
    site.stop().await;
    site.write("web", &["127.0.0.5", "127.0.0.6"]);
    site.start();
    let after = wait_for_snapshot(&feed, "a connected role accepts the new snapshot", |snapshot| {
        addresses(snapshot, "web", "west").len() == 2
    })
    .await;
    assert!(
        after.version > lost.version,
        "{:?} after {:?}",
        after.version,
        lost.version
    );
    site.stop().await;
}

#[tokio::test]
async fn failed_writes_delay_only_what_needs_them() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    broker.core.member("east", v1::Lease::Alive);
    broker.core.admit(remote("far", "east", [127, 0, 0, 9]));
    site.start();
    let feed = site.feed();
    let first = wait_for_snapshot(&feed, "both imports", |snapshot| {
        snapshot.fresh && snapshot.imports.len() == 2
    })
    .await;
    eventually("published", || broker.core.exports().len() == 2).await;

    // Directories in place of the files, so that writing them fails.
    let files = ["vips.json", "exports.json"].map(|name| site.config.site.data_dir.join(name));
    for file in &files {
        std::fs::remove_file(file).unwrap();
        std::fs::create_dir_all(file.join("full")).unwrap();
    }
    site.write("new", &["127.0.0.6"]);
    broker.core.admit(remote("late", "east", [127, 0, 0, 10]));
    broker.core.admit(remote("far", "east", [127, 0, 0, 11]));
    let without = wait_for_snapshot(&feed, "updates arrive", |snapshot| {
        addresses(snapshot, "far", "east") == ["127.0.0.11"]
            && ["new", "late"]
                .iter()
                .all(|name| snapshot.imports.contains_key(&key(name)))
    })
    .await;
    for name in ["web", "far"] {
        let before = &first.imports[&key(name)];
        let after = &without.imports[&key(name)];
        assert_eq!(before.ips, after.ips, "{name} keeps its address");
    }
    for name in ["new", "late"] {
        assert!(
            without.imports[&key(name)].ips.is_empty(),
            "{name} has no address yet"
        );
    }
    let reply = site.inspect().await;
    let late = reply
        .imports
        .iter()
        .find(|import| import.key.as_ref().is_some_and(|key| key.name == "late"));
    let message = &late.unwrap().conditions[0].message;
    assert!(message.contains("cannot be stored"), "{message}");
    assert!(
        !broker.core.exports().contains(&"export shop/new west".to_owned()),
        "its UID is not stored"
    );

    for file in &files {
        std::fs::remove_dir_all(file).unwrap();
    }
    wait_for_snapshot(
        &feed,
        "all imports have addresses once the files can be written",
        |snapshot| {
            snapshot.imports.len() == 4 && snapshot.imports.values().all(|import| !import.ips.is_empty())
        },
    )
    .await;
    eventually("the new export is published", || {
        broker.core.exports().contains(&"export shop/new west".to_owned())
    })
    .await;
    site.stop().await;
}

#[tokio::test]
async fn agent_leaves_a_broker_without_leader_or_quorum() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    let feed = site.feed();
    wait_for_snapshot(&feed, "fresh", |snapshot| snapshot.fresh).await;
    eventually("the lease is renewed", || broker.core.renewals() > 1).await;
    assert_eq!(broker.core.grants(), 1);

    broker.core.set_confirms(false);
    eventually("the agent reconnects without a confirmed lease", || {
        broker.core.grants() > 1
    })
    .await;
    broker.core.set_confirms(true);
    wait_for_snapshot(&feed, "confirmed", |snapshot| snapshot.fresh).await;

    let before = broker.core.grants();
    broker.core.set_fresh(false);
    wait_for_snapshot(&feed, "stale", |snapshot| !snapshot.fresh).await;
    eventually("the agent reconnects if the broker has no quorum", || {
        broker.core.grants() > before
    })
    .await;
    broker.core.set_fresh(true);
    wait_for_snapshot(&feed, "fresh again", |snapshot| snapshot.fresh).await;
    site.stop().await;
}

#[tokio::test]
async fn superseded_agent_keeps_watching_but_stops_publishing() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    site.start();
    let feed = site.feed();
    eventually("published", || broker.core.exports().len() == 1).await;
    broker.core.supersede();
    site.write("more", &["127.0.0.5"]);
    broker.core.member("east", v1::Lease::Alive);
    broker.core.admit(remote("far", "east", [127, 0, 0, 9]));
    wait_for_snapshot(&feed, "the agent still imports from other clusters", |snapshot| {
        snapshot.fresh && snapshot.imports.contains_key(&key("far"))
    })
    .await;
    eventually("the publish stream is closed", || broker.core.publishing() == 0).await;
    let silent = broker.core.renewals();
    let granted = broker.core.grants();
    let confirmed = site.inspect().await.confirmed_unix_ms;
    let deadline = Instant::now() + WAIT;
    while site.inspect().await.confirmed_unix_ms < confirmed + 1_000 {
        broker.core.commit_unseen();
        assert!(Instant::now() < deadline, "the watch stays open");
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(
        broker.core.renewals(),
        silent,
        "a superseded agent does not renew the lease"
    );
    assert_eq!(
        broker.core.grants(),
        granted,
        "a superseded agent does not open a publish stream"
    );
    assert_eq!(
        broker.core.exports(),
        ["export shop/far east", "export shop/web west"]
    );
    site.stop().await;
}

/// The newer epoch may belong to a late connection attempt of the same agent.
#[tokio::test]
async fn superseded_agent_publishes_again_when_the_cluster_has_no_publisher() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    site.start();
    eventually("published", || broker.core.exports().len() == 1).await;
    broker.core.supersede();
    site.write("more", &["127.0.0.5"]);
    eventually("the publish stream is closed", || broker.core.publishing() == 0).await;
    let lost = Instant::now();
    broker.core.member("west", v1::Lease::Lost);
    eventually("the agent publishes again", || {
        broker
            .core
            .exports()
            .contains(&"export shop/more west".to_owned())
    })
    .await;
    assert!(
        lost.elapsed() >= Duration::from_secs(9),
        "another agent gets time to reconnect"
    );
    site.stop().await;
}
