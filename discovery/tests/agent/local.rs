//! The API of the agent for the other roles of its cluster.

use super::*;

#[tokio::test]
async fn inspect_returns_conditions_and_manifest_errors() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.write("web", &["127.0.0.5"]);
    site.write("refused", &["127.0.0.5"]);
    std::fs::write(site.manifests().join("bad.yaml"), "kind: [\n").unwrap();
    let without_service = "apiVersion: multicluster.x-k8s.io/v1beta1\nkind: ServiceExport\nmetadata: {name: nothing, namespace: shop}\n";
    std::fs::write(site.manifests().join("without_service.yaml"), without_service).unwrap();
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| {
        snapshot.fresh && snapshot.exports.len() == 2
    })
    .await;
    let deadline = Instant::now() + WAIT;
    let reply = loop {
        let reply = site.inspect().await;
        let ready = |name: &str| condition(&reply, name, "Ready").map(|(status, reason, _)| (status, reason));
        if ready("web") == Some(("True".into(), "Exported".into()))
            && ready("refused").is_some_and(|(_, reason)| reason == "Failed")
        {
            break reply;
        }
        assert!(Instant::now() < deadline, "{reply:#?}");
    };
    assert_eq!(condition(&reply, "nothing", "Valid").unwrap().1, "NoService");
    assert_eq!(
        condition(&reply, "refused", "Ready").unwrap().2,
        "the broker's test refuses this name"
    );
    assert_eq!(condition(&reply, "web", "Conflict").unwrap().1, "NoConflicts");
    assert_eq!(
        (
            reply.manifest_errors.len(),
            reply.manifest_errors[0].file.as_str()
        ),
        (1, "bad.yaml")
    );
    assert_eq!(reply.broker, broker.address().to_string());
    assert!(
        reply.fresh
            && reply.confirmed_unix_ms > 0
            && reply.intermediate_not_after_unix_ms > reply.confirmed_unix_ms
    );

    let mut other = remote("web", "east", [127, 0, 0, 9]);
    other.spec.as_mut().unwrap().ports[0].port = 81;
    broker.core.member("east", v1::Lease::Alive);
    broker.core.admit(other);
    let deadline = Instant::now() + WAIT;
    loop {
        let (status, reason, message) = condition(&site.inspect().await, "web", "Conflict").unwrap();
        if status == "True" {
            assert_eq!(reason, "PortConflict", "{message}");
            break;
        }
        assert!(Instant::now() < deadline, "no conflict was reported");
    }
    site.stop().await;
}

fn condition(reply: &v1::InspectReply, service: &str, kind: &str) -> Option<(String, String, String)> {
    let export = reply
        .exports
        .iter()
        .find(|export| export.key.as_ref().is_some_and(|key| key.name == service))?;
    let condition = export
        .conditions
        .iter()
        .find(|condition| condition.r#type == kind)?;
    Some((
        condition.status.clone(),
        condition.reason.clone(),
        condition.message.clone(),
    ))
}

#[tokio::test]
async fn random_bytes_on_the_socket_are_harmless() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    site.start();
    let feed = site.feed();
    wait_for_snapshot(&feed, "fresh", |snapshot| snapshot.fresh).await;
    let mut rng = rand::rngs::StdRng::seed_from_u64(7);
    for length in [1, 24, 300, 5_000] {
        let mut bytes = vec![0; length];
        rng.fill(bytes.as_mut_slice());
        let mut stream = tokio::net::UnixStream::connect(site.config.site.agent_socket())
            .await
            .unwrap();
        // The agent may close the connection before all bytes are written.
        let _ = stream.write_all(&bytes).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let ended = timeout(WAIT, stream.read_to_end(&mut answer)).await;
        assert!(ended.is_ok(), "{length} random bytes keep the connection open");
    }
    assert!(site.inspect().await.fresh);
    site.stop().await;
}

#[tokio::test]
async fn the_socket_of_a_role_issues_only_its_own_certificate() {
    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    let sockets = site.config.site.data_dir.with_file_name("sockets");
    for folder in ["gateway", "dns"] {
        std::fs::create_dir_all(sockets.join(folder)).unwrap();
    }
    site.config.layout = FileLayout::Separate {
        sockets: sockets.clone(),
    };
    site.start();
    wait_for_snapshot(&site.feed(), "fresh", |snapshot| snapshot.fresh).await;
    for role in ["gateway", "dns"] {
        let socket = sockets.join(role).join("agent.sock");
        let mut client = AgentClient::new(connect_uds(&socket, Seams::host().network));
        for subject in [
            "role/gateway",
            "role/dns",
            "role/mesh",
            "role/sidecar",
            "ns/shop/sa/web",
        ] {
            for token in ["", "a token"] {
                let (_, csr) = tombolo_trust::new_key_and_csr().unwrap();
                let request = v1::IssueLeafRequest {
                    subject: subject.to_owned(),
                    csr: csr.to_vec().into(),
                    token: token.to_owned(),
                };
                let refusal = client.issue_leaf(request).await.err().map(|status| status.code());
                let is_own = subject == format!("role/{role}") && token.is_empty();
                let expected = (!is_own).then_some(tonic::Code::PermissionDenied);
                assert_eq!(refusal, expected, "{role} asks for {subject} with {token:?}");
            }
        }
        let refused = client.inspect(v1::InspectRequest {}).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    }
    site.stop().await;
}

#[tokio::test]
async fn of_the_roles_only_the_gateway_gets_the_addresses_of_pods() {
    use tombolo_wire::local::{AgentConnection, NetworkFeed};
    use tombolo_wire::v1::pod_addresses_client::PodAddressesClient;

    let broker = FakeBroker::start();
    let mut site = Site::joined("west", &broker).await;
    let sockets = site.config.site.data_dir.with_file_name("sockets");
    for folder in ["gateway", "dns"] {
        std::fs::create_dir_all(sockets.join(folder)).unwrap();
    }
    site.config.layout = FileLayout::Separate {
        sockets: sockets.clone(),
    };
    let file = site.manifests().join("pod.yaml");
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: jobs}, status: {podIP: 127.0.0.9}}";
    std::fs::write(&file, pod).unwrap();
    site.start();
    let gateway = AgentConnection::local(&sockets.join("gateway/agent.sock"), Seams::host().network);
    let feed = NetworkFeed::start(&gateway, None, None, Seams::host());
    let names = || {
        let network = feed.receiver().borrow().clone().unwrap_or_default();
        Vec::from_iter(
            network
                .pods
                .iter()
                .map(|(address, pod)| format!("{address} {}", pod.account)),
        )
    };
    eventually("the pod is named", || names() == ["127.0.0.9 jobs/default"]).await;
    std::fs::remove_file(file).unwrap();
    eventually("the pod is gone", || names().is_empty()).await;

    let mut dns = PodAddressesClient::new(connect_uds(
        &sockets.join("dns/agent.sock"),
        Seams::host().network,
    ));
    let refused = dns.watch_pods(v1::WatchPodsRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unimplemented);
    site.stop().await;
}
