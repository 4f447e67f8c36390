//! Client and server on the loopback interface.

use std::collections::BTreeSet;

use super::*;
use crate::Protocol;
use crate::server::{Behaviour, Server, Share};
use crate::wide_area::{AKS, GKE};

const HTTP: [ClientKind; 4] = [
    ClientKind::NewConnections,
    ClientKind::HalfClosing,
    ClientKind::Pool,
    ClientKind::Grpc,
];

const PATIENT: Request = Request::quick(Duration::from_secs(600));

fn server(behaviour: Behaviour) -> Server {
    let server = Server::new(AKS);
    server.behave(behaviour);
    server
}

async fn call(kind: ClientKind, server: &Server, load: Load) -> Vec<Call> {
    let protocol = if kind == ClientKind::Bytes {
        Protocol::Bytes
    } else {
        Protocol::Http
    };
    let address = server
        .listen(([127, 0, 0, 1], 0).into(), protocol, 0)
        .await
        .unwrap();

    let client = ClientState::new(Caller {
        node: GKE,
        address,
        kind,
    });
    Arc::clone(&client).run(load).await.unwrap();
    client.calls()
}

#[tokio::test]
async fn each_http_client_records_status_and_server() {
    for kind in HTTP {
        let shedding = Behaviour::failing(Share::Every(2), 429);
        let calls = call(kind, &server(shedding), Load::steady(100.0, PATIENT).take(6)).await;

        let count = |outcome| calls.iter().filter(|call| call.outcome == outcome).count();
        assert_eq!(
            [Outcome::Served, Outcome::Failed(429)].map(count),
            [3, 3],
            "{kind:?}: {calls:?}"
        );
        assert!(calls.iter().all(|call| call.server == Some(AKS)), "{kind:?}");
    }
}

#[tokio::test]
async fn a_call_that_hangs_is_abandoned() {
    for kind in [ClientKind::NewConnections, ClientKind::Pool, ClientKind::Grpc] {
        let load = Load::of([Request::quick(Duration::from_millis(20))]);
        let calls = call(kind, &server(Behaviour::HANGING), load).await;
        assert_eq!(calls[0].outcome, Outcome::Abandoned, "{kind:?}");
    }
}

#[tokio::test]
async fn a_server_that_hangs_sees_a_half_close() {
    let calls = call(
        ClientKind::HalfClosing,
        &server(Behaviour::HANGING),
        Load::of([PATIENT]),
    )
    .await;
    assert!(matches!(calls[0].outcome, Outcome::Broken(_)), "{calls:?}");
}

#[tokio::test]
async fn a_pool_and_a_channel_keep_their_connection() {
    for kind in [ClientKind::Pool, ClientKind::Grpc] {
        let server = server(Behaviour::HEALTHY);
        call(kind, &server, Load::steady(100.0, PATIENT).take(6).closed(1)).await;

        let peers = BTreeSet::from_iter(server.visits().iter().map(|visit| visit.peer));
        assert_eq!(peers.len(), 1, "{kind:?}");
    }
}

#[tokio::test]
async fn a_flow_names_its_server() {
    let calls = call(ClientKind::Bytes, &Server::new(AKS), Load::of([PATIENT])).await;
    assert!(calls[0].is_served_by(AKS), "{calls:?}");
}

#[test]
fn a_mix_has_its_shares() {
    let mix = Mix::USERS;
    let requests = Vec::from_iter(Load::random(100.0, mix, 1).take(10_000).requests);
    let percent = |counts: &dyn Fn(&Request) -> bool| requests.iter().filter(|one| counts(one)).count() / 100;

    assert!((28..32).contains(&percent(&|one| one.work == Some(Duration::ZERO))));
    assert!((4..6).contains(&percent(&|one| one.work == Some(mix.slow_work))));
    assert!((4..6).contains(&percent(&|one| one.deadline != mix.deadline)));
    assert!((14..17).contains(&percent(&|one| one.work > Some(2 * mix.work))));
    assert!((95..105).contains(&requests[9_999].at.as_secs()));
}
