//! Groups of three brokers: adding, losing and removing brokers.

use std::net::SocketAddr;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::Instant;
use tombolo_test_seams::TestAddresses;
use tombolo_wire::v1;
use tombolo_wire::v1::entry::Entry;
use tombolo_wire::v1::peer_client::PeerClient;
use tombolo_wire::v1::watch_event::Event;
use tonic::Code;

use tombolo_broker::shell::config::{Config, Profile};

use crate::harness::{Node, Operator, admin_page, config, entry_of, eventually, single, single_of};

struct ThreeBrokers {
    _directory: TempDir,
    nodes: Vec<Node>,
    operator: Operator,
}

async fn three() -> ThreeBrokers {
    three_of(Profile::Lan).await
}

async fn three_of(profile: Profile) -> ThreeBrokers {
    let first = single_of(profile).await;
    let api = first.node.config.api;
    let mut nodes = vec![first.node];
    for id in [2, 3] {
        let added = Config {
            profile,
            ..config(first.directory.path(), first.addresses, id, false)
        };
        first.operator.add_broker(&nodes[0].config, &added).await;
        nodes.push(Node::start(added));
        wait_for_voters(&first.operator, api, usize::try_from(id).unwrap()).await;
    }
    ThreeBrokers {
        _directory: first.directory,
        nodes,
        operator: first.operator,
    }
}

async fn wait_for_voters(operator: &Operator, api: SocketAddr, wanted: usize) {
    eventually(|| async {
        let status = operator.status(api).await;
        let voters = status.brokers.iter().filter(|broker| broker.voter).count();
        (voters == wanted && status.brokers.len() == wanted).then_some(())
    })
    .await;
}

#[tokio::test]
async fn any_broker_accepts_writes_and_they_survive_the_loss_of_the_leader() {
    let mut group = three().await;
    let apis: Vec<SocketAddr> = group.nodes.iter().map(|node| node.config.api).collect();
    // Send each write to another broker, and use the next broker for publishing.
    for (at, cluster) in ["west", "east", "north"].into_iter().enumerate() {
        let agent = group.operator.join(apis[at], cluster).await;
        let mut publisher = agent.publish(apis[(at + 1) % 3], 0).await.unwrap();
        publisher.upsert(1, agent.export("shop/cart", 1)).await.unwrap();
    }
    let leader = group.operator.status(apis[0]).await.leader;
    let at = group
        .nodes
        .iter()
        .position(|node| node.config.id == leader)
        .unwrap();
    let leader_node = group.nodes.remove(at);
    let survivors: Vec<SocketAddr> = group.nodes.iter().map(|node| node.config.api).collect();
    leader_node.stop().await;

    let stopped = Instant::now();
    let agent = group.operator.join(survivors[0], "south").await;
    let resumed = stopped.elapsed();
    assert!(
        resumed < Duration::from_secs(5),
        "writes resumed only after {resumed:?}"
    );

    let mut watch = agent.watch(survivors[1], 0, 0).await.unwrap();
    let mut exports = 0;
    loop {
        match watch.next().await.unwrap() {
            Event::InitDone(_) => break,
            event => exports += usize::from(matches!(entry_of(&event), Some(Entry::Export(_)))),
        }
    }
    assert_eq!(exports, 3, "all acknowledged exports exist");
    let fresh = watch.until(|event| match event {
        Event::Progress(progress) if progress.fresh => Some(()),
        _ => None,
    });
    fresh.await;
    for node in group.nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_leader_whose_process_ended_is_replaced_after_one_election_timeout() {
    // In the `wan` profile, Raft alone would take at least 5.6 s.
    let mut group = three_of(Profile::Wan).await;
    let first = group.nodes.remove(0);
    let api = group.nodes[0].config.api;
    assert_eq!(group.operator.status(api).await.leader, first.config.id);
    first.stop().await;
    let stopped = Instant::now();
    group.operator.join(api, "south").await;
    let resumed = stopped.elapsed();
    assert!(
        resumed < Duration::from_millis(5_600),
        "writes resumed only after {resumed:?}"
    );
    for node in group.nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_removed_broker_is_refused_and_its_id_cannot_be_reused() {
    let mut group = three().await;
    let api = group.nodes[0].config.api;
    let mut client = group.operator.at(api);
    let identity = v1::IssueCertificateRequest {
        subject: "broker/3".into(),
        csr: Default::default(),
    };
    let refused = client.issue_certificate(identity.clone()).await.unwrap_err();
    assert!(
        refused.message().contains("broker 3 is a voter of this group"),
        "another disk would forget its votes: {refused}"
    );
    client
        .remove_broker(v1::RemoveBrokerRequest { id: 3 })
        .await
        .unwrap();
    wait_for_voters(&group.operator, api, 2).await;
    assert_eq!(group.operator.status(api).await.removed, [3]);
    let removed = group.nodes.pop().unwrap();
    let as_removed = group
        .operator
        .channel_as(&removed.config, group.nodes[0].config.peer);
    let peer = PeerClient::new(as_removed);
    // Its messages are accepted until it has left Raft's membership.
    let refused = eventually(|| {
        let mut peer = peer.clone();
        async move {
            let refused = peer.read_index(v1::ReadIndexRequest {}).await.err();
            refused.filter(|refused| refused.code() == Code::PermissionDenied)
        }
    });
    refused.await;
    removed.stop().await;

    let unused = TestAddresses::claim().ip(9);
    let address = |port: u16| format!("{unused}:{port}");
    let request = v1::AddBrokerRequest {
        id: 3,
        api_address: address(7400),
        peer_address: address(7401),
        ..v1::AddBrokerRequest::default()
    };
    let other_kek = tombolo_trust::wrap::Kek::new(&[7; 32]).unwrap();
    let with_other_kek = v1::AddBrokerRequest {
        id: 9,
        kek_proof: tombolo_trust::wrap::wrap(&[], &other_kek, [0; 12])
            .unwrap()
            .into(),
        ..request.clone()
    };
    let refused = client.add_broker(with_other_kek).await.unwrap_err();
    assert!(refused.message().contains("key-encryption key"), "{refused}");

    let refused = client.add_broker(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("ids are never used again"),
        "{refused}"
    );
    assert_eq!(
        client.issue_certificate(identity).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    for node in group.nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_clusterset_moves_from_one_broker_to_another() {
    let first = single().await;
    let added = config(first.directory.path(), first.addresses, 2, false);
    let old = first.node.config.api;
    let new = added.api;
    first.operator.add_broker(&first.node.config, &added).await;
    let second = Node::start(added);
    wait_for_voters(&first.operator, old, 2).await;
    // Broker 1 is the leader, and broker 2 needs its vote to be elected.
    first
        .operator
        .at(old)
        .remove_broker(v1::RemoveBrokerRequest { id: 1 })
        .await
        .unwrap();
    // `broker remove` waits for the same.
    eventually(|| async { (first.operator.status(new).await.voters == [2]).then_some(()) }).await;
    first.node.stop().await;
    first.operator.join(new, "west").await;
    second.stop().await;
}

/// The applied log index in the metrics at `admin`. The leader updates it at the start of each heartbeat.
async fn applied_metric(admin: SocketAddr) -> Option<u64> {
    let page = admin_page(admin, "/metrics").await?;
    let mut gauges = page.lines().filter(|line| !line.starts_with('#'));
    let line = gauges.find(|line| line.contains("raft_applied_index"))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test]
async fn a_broker_is_removed_only_while_a_majority_of_the_others_is_alive() {
    let mut group = three().await;
    let api = group.nodes[0].config.api;
    let third = group.nodes.pop().unwrap();
    let config = third.config.clone();
    third.stop().await;
    let mut client = group.operator.at(api);
    client
        .remove_broker(v1::RemoveBrokerRequest { id: 2 })
        .await
        .unwrap();
    group.operator.join(api, "west").await;
    // The leader's periodic tasks run several times, and the group still accepts writes.
    let admin = group.nodes[0].config.admin;
    for cluster in ["east", "north"] {
        let written = group.operator.status(api).await.applied;
        eventually(|| async { (applied_metric(admin).await? >= written).then_some(()) }).await;
        group.operator.join(api, cluster).await;
    }
    let third = Node::start(config);
    group.operator.ready(third.config.api).await;
    group.nodes.pop().unwrap().stop().await;
    group.operator.join(api, "south").await;
    for node in group.nodes.into_iter().chain([third]) {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_restarted_broker_has_all_acknowledged_writes() {
    let group = single().await;
    let config = group.node.config.clone();
    let agent = group.operator.join(config.api, "west").await;
    agent
        .publish(config.api, 0)
        .await
        .unwrap()
        .upsert(1, agent.export("shop/cart", 1))
        .await
        .unwrap();
    group.node.stop().await;

    let again = Node::start(config.clone());
    group.operator.ready(config.api).await;
    let mut watch = agent.watch(config.api, 0, 0).await.unwrap();
    let export = watch.until(|event| match entry_of(event) {
        Some(Entry::Export(record)) => record.export,
        _ => None,
    });
    assert_eq!(export.await.uid, "west-shop/cart");
    again.stop().await;

    // A broker with a lost disk must not start as a new one.
    std::fs::remove_dir_all(config.log_path()).unwrap();
    let refused = Node::start(config).ended().await.unwrap_err();
    assert!(
        refused.to_string().contains("its disk was lost or rolled back"),
        "{refused}"
    );
}
