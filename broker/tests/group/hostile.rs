//! Clients that use more than their share of a broker.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout};
use tombolo_broker::limits::{
    FAILED_JOINS_MAX, HANDSHAKES_PER_SOURCE, MEMBERSHIP_MESSAGE_MAX_BYTES, PUBLISHERS_PER_MEMBER,
};
use tombolo_trust::{JoinToken, pinned_client_config};
use tombolo_wire::v1;
use tombolo_wire::v1::membership_client::MembershipClient;
use tombolo_wire::v1::operator_client::OperatorClient;
use tombolo_wire::v1::rotate_root_request::Step;
use tombolo_wire::v1::sync_client::SyncClient;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::harness::{Operator, TIMEOUT, channel_from, join, now_ms, single};

/// A loopback address that only the hostile client uses.
const HOSTILE_HOST: [u8; 4] = [127, 0, 0, 66];

/// A channel without a client certificate, created with the data of a join token only.
fn anonymous_channel(token: &str, api: SocketAddr) -> Channel {
    let token = JoinToken::parse(token).unwrap();
    let tls = pinned_client_config(token.trust_domain().clone(), token.root_pin(), None, &[b"h2"]);
    channel_from(HOSTILE_HOST, api, tls.into())
}

fn guess(token: &str, cluster: &str) -> v1::JoinRequest {
    let token = JoinToken::parse(token).unwrap();
    v1::JoinRequest {
        protocol_version: 1,
        token_id: token.id().to_string(),
        token_secret: vec![0; 32].into(),
        cluster: cluster.to_owned(),
        network: cluster.to_owned(),
        csr: vec![0; 16].into(),
        unix_ms: now_ms(),
        ..Default::default()
    }
}

#[tokio::test]
async fn many_silent_connections_of_one_host_do_not_block_others() {
    let broker = single().await;
    let api = broker.node.config.api;
    let mut silent = Vec::new();
    for at in 0..HANDSHAKES_PER_SOURCE + 20 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((HOSTILE_HOST, 0).into()).unwrap();
        // The reset may arrive before the connection is reported as established.
        match socket.connect(api).await {
            Ok(stream) if at < HANDSHAKES_PER_SOURCE => silent.push(stream),
            Ok(mut stream) => {
                let refused = timeout(TIMEOUT, stream.read(&mut [0])).await.unwrap();
                assert!(refused.is_err(), "connection {at} was not refused");
            }
            Err(refused) => assert!(at >= HANDSHAKES_PER_SOURCE, "connection {at}: {refused}"),
        }
    }
    let began = Instant::now();
    broker.operator.status(api).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    drop(silent);
    broker.node.stop().await;
}

#[tokio::test]
async fn calls_without_a_certificate_are_refused_before_their_message() {
    let broker = single().await;
    let api = broker.node.config.api;
    let token = broker.operator.token(api, "west").await;
    for (service, method) in [
        ("Operator", "CreateToken"),
        ("Operator", "Backup"),
        ("Sync", "Publish"),
        ("Sync", "ReportDrill"),
    ] {
        let mut grpc = tonic::client::Grpc::new(anonymous_channel(&token, api));
        grpc.ready().await.unwrap();
        // A request whose message never arrives.
        let request = Request::new(tokio_stream::pending::<v1::CreateTokenRequest>());
        let path = PathAndQuery::try_from(format!("/tombolo.v1.{service}/{method}")).unwrap();
        let codec = tonic_prost::ProstCodec::<_, v1::CreateTokenReply>::default();
        let answered = timeout(TIMEOUT / 6, grpc.client_streaming(request, path, codec)).await;
        let refusal = answered
            .expect("the call is refused without waiting for its message")
            .unwrap_err();
        assert_eq!(
            refusal.code(),
            Code::Unauthenticated,
            "{service}.{method}: {refusal}"
        );
    }
    let oversized = v1::JoinRequest {
        csr: vec![0; 2 * MEMBERSHIP_MESSAGE_MAX_BYTES].into(),
        ..guess(&token, "west")
    };
    let refusal = MembershipClient::new(anonymous_channel(&token, api))
        .join(oversized)
        .await
        .unwrap_err();
    assert_eq!(refusal.code(), Code::OutOfRange, "{refusal}");
    broker.node.stop().await;
}

#[tokio::test]
async fn failed_joins_are_limited_per_host() {
    let broker = single().await;
    let api = broker.node.config.api;
    let token = broker.operator.token(api, "west").await;
    let mut client = MembershipClient::new(anonymous_channel(&token, api));
    for at in 0..FAILED_JOINS_MAX {
        let refusal = client.join(guess(&token, "west")).await.unwrap_err();
        assert_eq!(refusal.code(), Code::Unauthenticated, "guess {at}: {refusal}");
    }
    let refusal = client.join(guess(&token, "west")).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(
        refusal
            .message()
            .contains("too many joins from this address have failed"),
        "{refusal}"
    );
    join(api, &token, "west", false).await.unwrap();
    broker.node.stop().await;
}

#[tokio::test]
async fn publish_streams_of_one_member_are_limited() {
    let broker = single().await;
    let api = broker.node.config.api;
    let agent = broker.operator.join(api, "west").await;
    let mut client = SyncClient::new(agent.channel(api));
    let mut silent = Vec::new();
    for _ in 0..PUBLISHERS_PER_MEMBER {
        silent.push(
            client
                .publish(tokio_stream::pending())
                .await
                .unwrap()
                .into_inner(),
        );
    }
    let refusal = client.publish(tokio_stream::pending()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    let other = broker.operator.join(api, "east").await;
    other.publish(api, 0).await.unwrap();
    // A stream that sends nothing is ended.
    let ended = timeout(TIMEOUT, silent[0].message()).await.unwrap().unwrap_err();
    assert_eq!(ended.code(), Code::DeadlineExceeded, "{ended}");
    broker.node.stop().await;
}

/// Rotates to a new root, and returns the client that was connected all the time.
async fn rotate_root(operator: &Operator, api: SocketAddr) -> OperatorClient<Channel> {
    let mut client = operator.at(api);
    for step in [Step::Stage, Step::Switch, Step::Drop] {
        let request = v1::RotateRootRequest {
            step: step.into(),
            force: false,
        };
        client.rotate_root(request).await.unwrap();
    }
    client
}

#[tokio::test]
async fn an_operators_connection_is_refused_after_its_root_was_dropped() {
    let broker = single().await;
    let mut client = rotate_root(&broker.operator, broker.node.config.api).await;
    let refusal = client
        .issue_certificate(v1::IssueCertificateRequest::default())
        .await
        .unwrap_err();
    assert_eq!(refusal.code(), Code::Unauthenticated, "{refusal}");
    broker.node.stop().await;
}

#[tokio::test]
async fn an_operators_watch_ends_when_its_root_is_dropped() {
    let broker = single().await;
    let api = broker.node.config.api;
    let request = v1::WatchRequest {
        protocol_version: 1,
        ..Default::default()
    };
    let mut watch = SyncClient::new(broker.operator.channel(api))
        .watch(request)
        .await
        .unwrap()
        .into_inner();
    rotate_root(&broker.operator, api).await;
    let until_it_ends = async {
        loop {
            if let Err(ended) = watch.message().await {
                return ended;
            }
        }
    };
    let ended = timeout(TIMEOUT, until_it_ends).await.unwrap();
    assert_eq!(ended.code(), Code::Unauthenticated, "{ended}");
    broker.node.stop().await;
}
