//! Sends calls by HTTP/1 and gRPC.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::{BodyExt, Full};
use hyper::Response;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::http::request::Builder;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::AsyncWriteExt;
use tokio::task::unconstrained;

use super::{Caller, ClientKind, Reply, Request};
use crate::exchange::connect;
use crate::server::http::{CALL, DEADLINE, FAULTY, GRPC_CODES, MESSAGE, NODE, WORK, duplicate, number};

type Body = Full<Bytes>;

/// The connections that one client keeps. The error of a connection reaches its calls, so its task is not awaited.
#[derive(Debug, Default)]
pub(super) struct Connections {
    idle: parking_lot::Mutex<Vec<http1::SendRequest<Body>>>,
    channel: tokio::sync::Mutex<Option<http2::SendRequest<Body>>>,
}

/// The body of a page. Any status but 200 is an error.
pub(crate) async fn get(address: SocketAddr, path: &str) -> Result<String> {
    let request = Builder::new().uri(path).header("host", address.to_string());
    let response = open(address)
        .await?
        .send_request(request.body(Body::default())?)
        .await?;

    let status = response.status();
    let body = String::from_utf8(response.collect().await?.to_bytes().into())?;
    ensure!(status == 200, "{status}: {body}");
    Ok(body)
}

impl Connections {
    pub(super) async fn send(&self, caller: Caller, id: u64, request: Request) -> Result<Reply> {
        let mut head = Builder::new().header(CALL, id);
        if let Some(work) = request.work {
            head = head.header(WORK, work.as_secs_f64().to_string());
        }
        if let Some(deadline) = request.deadline {
            head = head.header(DEADLINE, deadline.as_secs_f64().to_string());
        }
        if request.is_faulty {
            head = head.header(FAULTY, "1");
        }
        if caller.kind == ClientKind::Grpc {
            return self.send_grpc(caller.address, head).await;
        }

        let request = head
            .method(if request.is_post { "POST" } else { "GET" })
            .header("host", caller.address.to_string())
            .body(Body::default())?;
        if caller.kind == ClientKind::HalfClosing {
            return send_and_close(caller.address, request).await;
        }

        let mut sender = match self.take_idle() {
            Some(sender) => sender,
            None => open(caller.address).await?,
        };
        let reply = receive(sender.send_request(request).await.context("send")?).await?;

        if caller.kind == ClientKind::Pool && sender.ready().await.is_ok() {
            self.idle.lock().push(sender);
        }
        Ok(reply)
    }

    /// A pool notices that an idle connection has ended.
    fn take_idle(&self) -> Option<http1::SendRequest<Body>> {
        let mut idle = self.idle.lock();
        idle.retain(http1::SendRequest::is_ready);
        idle.pop()
    }

    async fn send_grpc(&self, address: SocketAddr, head: Builder) -> Result<Reply> {
        let request = head
            .method("POST")
            .uri(format!("http://{address}/lab.Service/Call"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Body::new(MESSAGE))?;

        let response = match self.channel(address).await?.try_send_request(request).await {
            Ok(response) => Ok(response),
            // A call that has not left the client goes on the next connection (gRFC A6, "transparent retries").
            Err(mut error) => match error.take_message() {
                Some(unsent) => self.channel(address).await?.send_request(unsent).await,
                None => Err(error.into_error()),
            },
        };
        let (head, body) = response.context("send")?.into_parts();
        let body = body.collect().await.context("receive")?;

        // An answer without a message may have its trailers in the head.
        let status = match number::<u16>(body.trailers().unwrap_or(&head.headers), "grpc-status") {
            Some(code) => GRPC_CODES
                .iter()
                .find(|(_, grpc)| *grpc == code)
                .map_or(500, |(http, _)| *http),
            None => Some(head.status.as_u16())
                .filter(|status| *status != 200)
                .context("no grpc-status")?,
        };
        Ok(Reply {
            status,
            node: number(&head.headers, NODE),
        })
    }

    /// The channel connects again after its connection has ended.
    async fn channel(&self, address: SocketAddr) -> Result<http2::SendRequest<Body>> {
        let mut channel = self.channel.lock().await;
        if let Some(sender) = channel.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }

        let stream = TokioIo::new(connect(address).await.context("connect")?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        Ok(channel.insert(sender).clone())
    }
}

async fn open(address: SocketAddr) -> Result<http1::SendRequest<Body>> {
    let stream = connect(address).await.context("connect")?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;

    tokio::spawn(connection);
    Ok(sender)
}

async fn send_and_close(address: SocketAddr, request: hyper::Request<Body>) -> Result<Reply> {
    let (stream, mut copy) = duplicate(connect(address).await.context("connect")?)?;
    let (mut sender, mut connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = sender.send_request(request);

    // A new socket takes the whole request in the first poll.
    if unconstrained(&mut connection).now_or_never().is_none() {
        copy.shutdown().await.context("send")?;
        tokio::spawn(connection);
    }
    receive(response.await.context("send")?).await
}

async fn receive(response: Response<Incoming>) -> Result<Reply> {
    let (head, body) = response.into_parts();
    body.collect().await.context("receive")?;

    Ok(Reply {
        status: head.status.as_u16(),
        node: number(&head.headers, NODE),
    })
}
