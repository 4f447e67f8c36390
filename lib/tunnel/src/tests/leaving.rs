//! The opener of a flow learns that a gateway on its way drains.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tombolo_daemon::Seams;

use super::on_both_transports;
use super::site::{Pair, Site, choice, loopback};
use crate::{Accept, Endpoint, EndpointConfig, Flow, FlowHeader, IncomingFlow, Transport, Tunnel, relay};

on_both_transports!(a_gateway_passes_on_that_the_next_one_drains);

/// Forwards each flow into `next`, with `header`.
struct Relay {
    next: Tunnel,
    header: FlowHeader,
}

impl Accept for Relay {
    fn tunnel(&self, _: Tunnel) {}

    fn flow(&self, flow: IncomingFlow) -> BoxFuture<'static, ()> {
        let next = self.next.clone();
        let header = self.header.clone();

        Box::pin(async move {
            let onward = next.open(&header).await.unwrap();
            let client = flow.accept().await.unwrap();
            relay(Box::new(client), Box::new(onward), |_, _| ()).await;
        })
    }
}

async fn assert_echoes(flow: &mut Flow) {
    flow.write_all(b"ping").await.unwrap();
    flow.read_exact(&mut [0; 4]).await.unwrap();
}

/// A flow that passes a gateway before the tunnel of `pair`, its first tunnel, and the endpoints that must
/// live.
async fn relayed(pair: &Pair, transport: Transport) -> (Flow, Tunnel, impl Sized) {
    let middle = &pair.west.member.cluster;
    let handler = Arc::new(Relay {
        next: pair.tunnel.clone(),
        header: pair.west.header("echo", 1),
    });
    let config = EndpointConfig::gateway(middle.clone(), Some(loopback()));
    let gateway = Endpoint::bind(config, pair.west.identity.clone(), Seams::host(), handler);
    let gateway = gateway.await.unwrap();

    let caller = Site::start(&pair.world, "north", |_| ()).await;
    let address = gateway.local_addr().unwrap();
    let first = caller
        .endpoint
        .dial(address, middle, choice(transport))
        .await
        .unwrap();
    let mut flow = first.open(&caller.header("echo", 1)).await.unwrap();
    assert_echoes(&mut flow).await;
    assert!(!flow.path().is_leaving());

    (flow, first, (gateway, caller))
}

async fn until_leaving(flow: &Flow) {
    let mut checks = tokio::time::interval(Duration::from_millis(5));
    while !flow.path().is_leaving() {
        checks.tick().await;
    }
}

async fn a_gateway_passes_on_that_the_next_one_drains(transport: Transport) {
    let pair = Pair::new(transport).await;
    let (mut flow, first, _endpoints) = relayed(&pair, transport).await;

    pair.inbound.retire("the gateway drains");

    until_leaving(&flow).await;
    assert!(first.is_usable());
    assert_echoes(&mut flow).await;
}
