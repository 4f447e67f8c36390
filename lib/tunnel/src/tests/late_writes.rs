//! What a server gets of a flow whose bytes outlive their promise.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};

use super::on_both_transports;
use super::site::{Pair, connected, loopback, pattern};
use crate::{FlowPath, Transport, forward};

const RESET_AFTER: Duration = Duration::from_secs(1);

on_both_transports!(
    a_server_gets_nothing_after_the_reset,
    a_gap_in_the_only_path_loses_nothing,
    a_slow_server_gets_the_upload_of_a_client_that_has_closed,
    a_settled_flow_has_delivered_its_bytes,
);

/// A connection through a tunnel.
struct Call {
    client: TcpStream,
    server: TcpStream,
    path: FlowPath,
    pair: Pair,
}

impl Call {
    async fn new(transport: Transport) -> Self {
        let pair = Pair::adjusted(transport, |config| config.reset_after = RESET_AFTER).await;
        let listener = TcpListener::bind(loopback()).await.unwrap();
        let header = pair.west.header("tcp", listener.local_addr().unwrap().port());
        let (flow, accepted) = tokio::join!(pair.tunnel.open(&header), listener.accept());

        let flow = flow.unwrap();
        let path = flow.path();
        let (client, entry) = connected().await;
        tokio::spawn(forward(entry.into(), flow));
        Self {
            client,
            server: accepted.unwrap().0,
            path,
            pair,
        }
    }

    fn set_cut(&self, is_cut: bool) {
        self.pair.east.endpoint.set_cut(BTreeSet::new(), is_cut);
    }
}

async fn a_server_gets_nothing_after_the_reset(transport: Transport) {
    let mut call = Call::new(transport).await;
    call.path.set_alternative(|| true);

    call.set_cut(true);
    call.client.write_all(b"late").await.unwrap();
    let error = call.client.read(&mut [0]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);

    call.set_cut(false);
    let read = call.server.read(&mut [0; 4]).await;
    assert_eq!(
        read.map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}

async fn a_gap_in_the_only_path_loses_nothing(transport: Transport) {
    let mut call = Call::new(transport).await;
    call.path.set_alternative(|| false);

    call.set_cut(true);
    call.client.write_all(b"slow").await.unwrap();
    call.client.shutdown().await.unwrap();
    sleep(3 * RESET_AFTER).await;

    call.set_cut(false);
    let mut received = Vec::new();
    call.server.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"slow");
}

async fn a_slow_server_gets_the_upload_of_a_client_that_has_closed(transport: Transport) {
    let mut call = Call::new(transport).await;
    let upload = pattern(8 << 20);

    let send = async {
        let mut client = call.client;
        client.write_all(&upload).await.unwrap();
    };
    let receive = async {
        let mut received = Vec::new();
        loop {
            sleep(2 * RESET_AFTER).await;
            let mut part = (&mut call.server).take(1 << 20);
            if part.read_to_end(&mut received).await.unwrap() == 0 {
                return received;
            }
        }
    };

    let ((), received) = tokio::join!(send, receive);
    assert!(received == upload, "{} of {} bytes", received.len(), upload.len());
}

async fn a_settled_flow_has_delivered_its_bytes(transport: Transport) {
    let mut call = Call::new(transport).await;
    call.client.write_all(b"first").await.unwrap();
    call.server.read_exact(&mut [0; 5]).await.unwrap();

    let began = Instant::now();
    call.path.settle().await;
    assert!(began.elapsed() < RESET_AFTER / 2, "{:?}", began.elapsed());

    call.set_cut(true);
    call.client.write_all(b"late").await.unwrap();
    call.pair.tunnel.until_silent().await;
    call.path.settle().await;

    call.set_cut(false);
    let read = call.server.read(&mut [0; 4]).await;
    assert_eq!(
        read.map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}
