//! UDP flows leave room for the TCP flows of their tunnel.

use futures_util::future::try_join_all;
use tombolo_clusterset::model::endpoint::Protocol;

use super::on_both_transports;
use super::site::Pair;
use crate::{FlowHeader, Transport};

on_both_transports!(udp_flows_leave_half_of_a_tunnel_to_others);

async fn udp_flows_leave_half_of_a_tunnel_to_others(transport: Transport) {
    let pair = Pair::adjusted(transport, |config| config.limits.flows_per_tunnel = 8).await;
    let tcp = pair.west.header("echo", 1);
    let udp = FlowHeader {
        protocol: Protocol::Udp,
        ..tcp.clone()
    };
    let mut held = Vec::new();
    let refused = loop {
        match pair.tunnel.open_udp(&udp).await {
            Ok(flow) => held.push(flow),
            Err(refused) => break refused,
        }
    };
    assert!(!held.is_empty(), "{refused}");
    assert!(refused.is_of_tunnel(), "another tunnel may have room: {refused}");
    let others = (0..4).map(|_| pair.tunnel.open(&tcp));
    let others = try_join_all(others).await.unwrap();
    drop(held);
    while pair.inbound.open_flows() > others.len() {
        tokio::task::yield_now().await;
    }
    pair.tunnel.open_udp(&udp).await.unwrap();
    drop(others);
}
