//! UDP flows.

use std::collections::BTreeSet;

use bytes::Bytes;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_test_seams::count_only_idle_time;

use super::on_both_transports;
use super::site::{Pair, pattern};
use crate::limits::UDP_STREAM_WINDOW;
use crate::{FlowHeader, OpenError, Transport};

on_both_transports!(
    payloads_of_all_sizes,
    flows_from_the_listener,
    the_end_of_a_flow_is_reported,
    a_flow_carries_more_than_its_window,
    two_blocked_senders_time_out,
    tcp_and_udp_flows_are_not_mixed_up
);

fn header(site: &super::site::Site) -> FlowHeader {
    FlowHeader {
        protocol: Protocol::Udp,
        ..site.header("echo", 53)
    }
}

async fn payloads_of_all_sizes(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    for size in [0, 100, 1_400, 8_000, 60_000, 65_507, 100] {
        let sent = Bytes::from(pattern(size));
        flow.send(sent.clone()).await.unwrap();
        assert_eq!(flow.recv().await, Some(sent), "{size} bytes");
    }
}

#[tokio::test]
async fn quic_drops_payloads_instead_of_queueing_them() {
    const SENT: u64 = 20_000;
    count_only_idle_time();

    let pair = Pair::new(Transport::Quic).await;
    let mut flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    let payload = Bytes::from(pattern(1_000));
    pair.west.endpoint.set_cut(BTreeSet::new(), true);

    for _ in 0..SENT {
        flow.send(payload.clone()).await.unwrap();
        tokio::task::yield_now().await;
    }

    let queued = SENT - pair.west.metrics.dropped_datagrams();
    assert!(queued < 1_000, "{queued} payloads wait");
}

async fn a_flow_carries_more_than_its_window(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    let sent = Bytes::from(pattern(60_000));

    for _ in 0..4 * UDP_STREAM_WINDOW / 60_000 {
        flow.send(sent.clone()).await.unwrap();
        assert_eq!(flow.recv().await.as_ref(), Some(&sent));
    }
}

async fn flows_from_the_listener(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut here = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    let mut there = pair.inbound.open_udp(&header(&pair.east)).await.unwrap();
    for size in [10, 1_000, 20_000] {
        let one = Bytes::from(pattern(size));
        let other = Bytes::from(vec![9; size]);
        here.send(one.clone()).await.unwrap();
        there.send(other.clone()).await.unwrap();
        assert_eq!((here.recv().await, there.recv().await), (Some(one), Some(other)));
    }
}

async fn the_end_of_a_flow_is_reported(transport: Transport) {
    let pair = Pair::new(transport).await;
    let flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    drop(flow);
    pair.inbound.no_flows().await;
    pair.tunnel.no_flows().await;
    let mut flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    pair.inbound.close("the test has ended");
    assert_eq!(flow.recv().await, None);
}

/// The payloads are too large for datagrams, so both directions use streams with flow control.
async fn two_blocked_senders_time_out(transport: Transport) {
    let pair = Pair::new(transport).await;
    let mut flow = pair.tunnel.open_udp(&header(&pair.west)).await.unwrap();
    let payload = Bytes::from(pattern(60_000));
    // The peer echoes the payloads, and nobody reads them.
    while flow.send(payload.clone()).await.is_ok() {}
    drop(flow);
    pair.tunnel.no_flows().await;
    pair.assert_carries().await;
}

async fn tcp_and_udp_flows_are_not_mixed_up(transport: Transport) {
    let pair = Pair::new(transport).await;
    assert!(matches!(
        pair.tunnel.open(&header(&pair.west)).await,
        Err(OpenError::Header(_))
    ));
    assert!(matches!(
        pair.tunnel.open_udp(&pair.west.header("echo", 1)).await,
        Err(OpenError::Header(_))
    ));
}
