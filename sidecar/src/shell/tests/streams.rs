//! The streams of a shared connection, frame by frame.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tombolo_daemon::Seams;
use tombolo_wire::v1;

use super::inbound::open;
use super::site::{GET, Site, World, http_backend, in_time};
use crate::config::Mode;

const OPEN: u8 = 0;
const ACCEPT: u8 = 1;
const DATA: u8 = 2;
const GO_AWAY: u8 = 6;

/// A frame of the first stream.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let len = u8::try_from(payload.len()).unwrap();
    [&[0, 0, 0, 1, kind, 0, 0, len], payload].concat()
}

async fn next_kind(connection: &mut (impl AsyncRead + Unpin)) -> u8 {
    let mut header = [0; 8];
    in_time(connection.read_exact(&mut header)).await.unwrap();
    header[4]
}

#[tokio::test]
async fn a_drain_serves_the_request_that_is_on_its_way() {
    let world = World::new();
    let site = Site::start_with(&world, Some((http_backend().await, Mode::Strict)));
    site.publish().await;
    site.wait_for_admin("/readyz", "\r\n\r\nready\n").await;

    let caller = world.identity("home", "ns/shop/sa/web");
    let opening = v1::Opening {
        content: v1::opening::Content::Streams.into(),
        ..v1::Opening::default()
    };
    let mut connection = open(&site, &caller, &opening).await.unwrap();
    connection.write_all(&frame(OPEN, b"")).await.unwrap();
    assert_eq!(next_kind(&mut connection).await, ACCEPT);

    site.shutdown.begin(Seams::host().clock.now());
    assert_eq!(next_kind(&mut connection).await, GO_AWAY);

    connection.write_all(&frame(DATA, GET)).await.unwrap();
    assert_eq!(next_kind(&mut connection).await, DATA);
    let mut status = [0; 12];
    connection.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
}
