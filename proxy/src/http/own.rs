//! Requests of this process itself: those of drills, and calls to authorizers and collectors. They take the way of the workload's requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::endpoint::Protocol;
use tombolo_clusterset::snapshot::Scope;
use tombolo_observability::trace::NOT_SAMPLED;
use tombolo_traffic::server::Server;
use tombolo_wire::local::Need;

use super::body::Body;
use super::exchange::{Called, Context, Exchange};
use super::h1::head::{Search, take_request};
use super::message::{Headers, Length, RequestHead};
use super::record::RequestRecord;
use super::reply::Reply;
use super::services::Services;
use crate::drill::DRILL_CLIENT;
use crate::drill::plan::http_request;
use crate::identify::Caller;
use crate::plans::PortId;
use crate::proxy::Proxy;

/// Sends a GET request. Returns the cluster that answered, or the reason of the failure.
pub(crate) async fn get(
    proxy: &Arc<Proxy>,
    port: PortId,
    path: &str,
    host: &str,
) -> Result<ClusterId, String> {
    let mut text = BytesMut::from(http_request(path, host).as_bytes());
    let parsed = take_request(&mut text, &mut Search::default());
    let (head, _) = parsed
        .map_err(|malformed| malformed.to_string())?
        .ok_or("the request is not complete")?;
    let context = context(proxy, Called::Service(port), false);
    let mut exchange = Exchange {
        head,
        body: Body::Kept(VecDeque::new()),
        reply: Reply::Nobody,
    };
    let mut record = RequestRecord::begin(&context);
    let served = Box::pin(exchange.serve(&context, &mut record)).await;
    served.map_err(|error| error.to_string())?;
    match record.labels.status {
        200..=399 => Ok(record.labels.cluster.clone().unwrap_or_else(|| proxy.cluster())),
        status => Err(format!("HTTP status {status}")),
    }
}

/// Calls a gRPC `method` with one message. Returns the message of the answer, or the reason of the failure.
pub(crate) async fn call(
    proxy: &Arc<Proxy>,
    server: &Server,
    method: &'static str,
    message: Bytes,
    limit: Duration,
) -> Result<Bytes, String> {
    let calling = async {
        let context = Context {
            follows_routes: false,
            ..context(proxy, called(proxy, server).await?, true)
        };
        // A message follows a flag for compression and its length.
        let length = u32::try_from(message.len()).map_err(|error| error.to_string())?;
        let prefix = Bytes::from([&[0][..], &length.to_be_bytes()].concat());
        let mut answer = Vec::new();
        let exchange = Exchange {
            head: grpc_head(server, method),
            body: Body::Kept([prefix, message].into()),
            reply: Reply::Kept(&mut answer),
        };
        let mut record = RequestRecord::unrecorded(&context);
        exchange
            .serve_boxed(&context, &mut record)
            .await
            .map_err(|error| error.to_string())?;
        match (record.labels.grpc_status, answer.split_first_chunk()) {
            (Some(0), Some((&[0, a, b, c, d], message)))
                if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
            {
                Ok(Bytes::copy_from_slice(message))
            }
            (Some(0), _) => Err("the answer is not one message".to_owned()),
            _ if !record.reason().is_empty() => Err(record.reason().to_owned()),
            (Some(status), _) => Err(format!("the answer has the gRPC status {status}")),
            (None, _) => Err(format!(
                "the answer has the HTTP status {}, and none of gRPC",
                record.labels.status
            )),
        }
    };
    let late = |_| format!("there was no answer within {} ms", limit.as_millis());
    tokio::time::timeout(limit, calling).await.map_err(late)?
}

async fn called(proxy: &Proxy, server: &Server) -> Result<Called, String> {
    let named = match server {
        Server::Address(address) => return Ok(Called::Address(*address)),
        Server::Named(named) => named,
    };
    let service = proxy
        .policies()
        .and_then(|compiled| named.service(&compiled.policies));
    let service = service
        .ok_or("the host is no service, and no ServiceEntry in the policy's namespace describes it")?;
    if service.name.host().is_none() {
        proxy.snapshots.know(&Need::Service(service.clone())).await;
    }
    let is_here = proxy
        .snapshots
        .current()
        .is_some_and(|snapshot| snapshot.services.contains_key(&service));
    Ok(Called::Service(PortId {
        scope: if is_here && !named.is_of_clusterset() {
            Scope::Cluster
        } else {
            Scope::Clusterset
        },
        service,
        protocol: Protocol::Tcp,
        port: named.port,
    }))
}

fn grpc_head(server: &Server, method: &'static str) -> RequestHead {
    let mut headers = Headers::with_capacity(2);
    for (name, value) in [("content-type", "application/grpc"), NOT_SAMPLED] {
        headers.push(name.into(), value.into());
    }
    RequestHead {
        method: "POST".into(),
        prefix: Bytes::new(),
        is_https: false,
        raw_path: None,
        path: method.into(),
        authority: server.to_string().into(),
        headers,
        length: Length::Unknown,
        upgrade: None,
        accepts_trailers: true,
        expects_continue: false,
    }
}

fn context(proxy: &Arc<Proxy>, called: Called, http2: bool) -> Context {
    let caller = Caller::default();
    Context {
        proxy: Arc::clone(proxy),
        client: DRILL_CLIENT,
        affinity: caller.affinity(&proxy.identity, DRILL_CLIENT.ip()),
        caller,
        called,
        http2,
        follows_routes: true,
        downstream: proxy
            .services
            .as_ref()
            .map(Services::downstream)
            .unwrap_or_default(),
        client_cert: None,
    }
}
