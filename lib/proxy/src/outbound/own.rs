//! Requests of this process itself: those of drills, and calls to authorizers and collectors. They take the
//! way of the workload's requests.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::snapshot::Scope;
use tombolo_observability::call::Protocol;
use tombolo_observability::trace::{self, NOT_SAMPLED};
use tombolo_traffic::server::Server;
use tombolo_wire::local::Need;

use super::Outbound;
use super::requests::Requests;
use crate::callee::{Callee, PortId};
use crate::codec::Version;
use crate::codec::body::Body;
use crate::codec::h1::head::{Search, take_request};
use crate::codec::message::{Headers, Length, RequestHead, ResponseHead};
use crate::http::{Exchange, KeptResponse, Reply};
use crate::process::Process;

/// The client address of this process itself.
pub(crate) const OWN_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Sends the HTTP/1 `request`, which has no body. Returns the cluster that answered, or the reason of the
/// failure.
pub(crate) async fn get(outbound: &Arc<Outbound>, port: PortId, request: &str) -> Result<ClusterId, String> {
    let mut text = BytesMut::from(request.as_bytes());
    let parsed = take_request(&mut text, &mut Search::default());
    let (head, _) = parsed
        .map_err(|malformed| malformed.to_string())?
        .ok_or("the request is not complete")?;
    let requests = begin_requests(outbound, Callee::Service(port), Version::Http1);
    let mut exchange = Exchange {
        head,
        body: Body::Kept(VecDeque::new()),
        reply: Reply::Nobody,
        remote_call: None,
    };

    let mut record = requests.record();
    let served = Box::pin(requests.serve_recorded(&mut exchange, &mut record)).await;
    served.map_err(|error| error.to_string())?;

    match record.labels.status {
        200..=399 => Ok(record
            .labels
            .cluster
            .clone()
            .unwrap_or_else(|| outbound.upstream.process.cluster.clone())),
        status => Err(format!("HTTP status {status}")),
    }
}

/// Calls a gRPC `method` with one message. Returns the message of the answer, or the reason of the failure.
pub(crate) async fn call(
    outbound: &Arc<Outbound>,
    server: &Server,
    method: &'static str,
    message: Bytes,
    limit: Duration,
) -> Result<Bytes, String> {
    let calling = async {
        let mut requests = begin_requests(
            outbound,
            find_callee(&outbound.upstream.process, server).await?,
            Version::Http2,
        );
        requests.follows_routes = false;

        // A message follows a flag for compression and its length.
        let length = u32::try_from(message.len()).map_err(|error| error.to_string())?;
        let prefix = Bytes::from([&[0][..], &length.to_be_bytes()].concat());
        let mut answer = KeptResponse::default();
        let mut exchange = Exchange {
            head: grpc_head(server, method),
            body: Body::Kept([prefix, message].into()),
            reply: Reply::Kept(&mut answer),
            remote_call: None,
        };
        let mut record = requests.record();
        record.labels.protocol = Protocol::Grpc;

        let served = Box::pin(requests.serve_recorded(&mut exchange, &mut record)).await;
        served.map_err(|error| error.to_string())?;

        match (record.labels.grpc_status, answer.body.split_first_chunk()) {
            (Some(0), Some((&[0, a, b, c, d], message)))
                if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
            {
                Ok(Bytes::copy_from_slice(message))
            }
            (Some(0), _) => Err("the answer is not one message".to_owned()),
            _ if !record.reason.is_empty() => Err(record.reason.clone()),
            (Some(status), _) => Err(format!("the answer has the gRPC status {status}")),
            (None, _) => Err(format!(
                "the answer has the HTTP status {}, and none of gRPC",
                record.labels.status
            )),
        }
    };

    within(limit, calling).await
}

/// Sends a request without a body in HTTP/1. Returns the response of the server, or the reason of the
/// failure.
pub(crate) async fn fetch(
    outbound: &Arc<Outbound>,
    server: &Server,
    mut head: RequestHead,
    limit: Duration,
) -> Result<(ResponseHead, Bytes), String> {
    if !trace::has_context(&head) {
        head.headers.set(NOT_SAMPLED.0, NOT_SAMPLED.1);
    }

    let fetching = async {
        let callee = find_callee(&outbound.upstream.process, server).await?;
        let mut requests = begin_requests(outbound, callee, Version::Http1);
        requests.follows_routes = false;

        let mut response = KeptResponse::default();
        let mut exchange = Exchange {
            head,
            body: Body::Kept(VecDeque::new()),
            reply: Reply::Kept(&mut response),
            remote_call: None,
        };
        let mut record = requests.record();
        let served = Box::pin(requests.serve_recorded(&mut exchange, &mut record)).await;
        served.map_err(|error| error.to_string())?;

        match response.head {
            Some(head) if record.reason.is_empty() => Ok((head, response.body.into())),
            _ => Err(record.reason.clone()),
        }
    };

    within(limit, fetching).await
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| format!("there was no answer within {} ms", limit.as_millis());
    tokio::time::timeout(limit, call).await.map_err(late)?
}

async fn find_callee(process: &Process, server: &Server) -> Result<Callee, String> {
    let named = match server {
        Server::Address(address) => return Ok(Callee::Address(*address)),
        Server::Named(named) => named,
    };
    let service = process
        .policies()
        .and_then(|compiled| named.service(compiled.policies.externals()));
    let service = service
        .ok_or("the host is no service, and no ServiceEntry in the policy's namespace describes it")?;
    if service.name.host().is_none() {
        process.snapshots.know(&Need::Service(service.clone())).await;
    }

    let is_here = process
        .snapshots
        .current()
        .is_some_and(|snapshot| snapshot.services.contains_key(&service));
    let scope = if is_here && !named.is_of_clusterset() {
        Scope::Cluster
    } else {
        Scope::Clusterset
    };

    Ok(Callee::Service(PortId::tcp(scope, service, named.port)))
}

fn grpc_head(server: &Server, method: &'static str) -> RequestHead {
    let mut headers = Headers::with_capacity(2);
    for (name, value) in [("content-type", "application/grpc"), NOT_SAMPLED] {
        headers.push(name.into(), value.into());
    }

    RequestHead {
        method: "POST".into(),
        path: method.into(),
        authority: server.to_string().into(),
        headers,
        length: Length::Unknown,
        accepts_trailers: true,
        ..RequestHead::default()
    }
}

fn begin_requests(outbound: &Arc<Outbound>, callee: Callee, version: Version) -> Requests {
    Requests::new(outbound, callee, OWN_CLIENT, version, Arc::clone(&outbound.own))
}
