//! The part of a client.

use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::join_all;
use h2::Reason;
use tokio::net::TcpStream;

use super::{Body, Cue, Stage, describe, head, send};
use crate::transparency::channel::{Break, Channel, Head, Http1, Http2};
use crate::transparency::script::{Abort, Call, Plot};

/// A client with one connection at a time.
#[derive(Debug)]
pub(super) struct Client {
    address: SocketAddr,
    is_http2: bool,
    http1: Option<Http1>,
    http2: Option<h2::client::SendRequest<Bytes>>,
}

impl Client {
    pub(super) fn new(address: SocketAddr, is_http2: bool) -> Self {
        Self {
            address,
            is_http2,
            http1: None,
            http2: None,
        }
    }

    /// Sends a GET after the server has started. Like real clients, it repeats that if its old connection has ended.
    pub(super) async fn reconnect(&mut self) {
        let is_reused = self.http2.is_some() || self.http1.as_ref().is_some_and(Http1::is_open);
        let mut answer = self.ping().await;
        if is_reused && (answer.is_err() || self.has_got_goaway().await) {
            self.http1 = None;
            self.http2 = None;
            answer = self.ping().await;
        }
        let answer = answer.map(|head| describe(&head));
        assert_eq!(
            answer.as_deref(),
            Ok("204 []"),
            "the first request to {}",
            self.address
        );
    }

    async fn has_got_goaway(&self) -> bool {
        match self.http2.clone() {
            Some(client) => client.ready().await.is_err(),
            None => false,
        }
    }

    async fn ping(&mut self) -> Result<Head, Break> {
        let mut channel = self.channel().await;
        let head = Head {
            line: "GET /ping".to_owned(),
            fields: Vec::new(),
        };
        channel.send_head(head, false).await?;
        channel.read_response().await
    }

    /// Makes the calls `own`. `all` are those of all clients.
    pub(super) async fn run(&mut self, stage: &Stage, own: &[Call], all: &[&Call]) {
        if let Some(client) = &self.http2 {
            join_all(
                own.iter()
                    .map(|call| perform(stage, stream_of(client), call, all)),
            )
            .await;
            return;
        }
        for call in own {
            perform(stage, self.channel().await, call, all).await;
        }
    }

    async fn channel(&mut self) -> Channel<'_> {
        if self.http2.is_none() && !self.http1.as_ref().is_some_and(Http1::is_open) {
            let stream = TcpStream::connect(self.address)
                .await
                .expect("the address listens");
            stream.set_nodelay(true).expect("the connection is open");
            if self.is_http2 {
                let mut builder = h2::client::Builder::new();
                builder
                    .initial_connection_window_size(1 << 30)
                    .data_frame_budget(usize::MAX);
                let (client, connection) = builder.handshake(stream).await.expect("the preface is sent");
                tokio::spawn(connection);
                self.http2 = Some(client);
            } else {
                self.http1 = Some(Http1::new(stream));
            }
        }
        match (&self.http2, &mut self.http1) {
            (Some(client), _) => stream_of(client),
            (None, connection) => Channel::Http1(connection.as_mut().expect("there is a connection")),
        }
    }
}

fn stream_of(client: &h2::client::SendRequest<Bytes>) -> Channel<'static> {
    Channel::Http2(Http2 {
        client: Some(client.clone()),
        ..Http2::default()
    })
}

async fn perform(stage: &Stage, mut channel: Channel<'_>, call: &Call, all: &[&Call]) {
    for unread in all
        .iter()
        .filter(|other| call.is_late && other.plot == Plot::Unread)
    {
        stage.wait(unread, Cue::ServerIsStalled).await;
    }
    if let Err(mut end) = exchange(stage, &mut channel, call, all).await {
        // A sidecar keeps the client's connection when it loses the server's.
        if call.plot == Plot::Crash && end == Break::Code(Reason::INTERNAL_ERROR) {
            end = Break::Closed;
        }
        stage.note(call, |notes| match (call.plot, call.is_http2) {
            (Plot::FailBeforeResponse(_), false) => notes.client.push("no response".to_owned()),
            _ => notes.client.push(format!("{end:?}")),
        });
        channel.abort(Abort::Close);
    }
    if call.plot != Plot::Crash {
        stage.wait(call, Cue::ServerHasEnded).await;
    }
    stage.note(call, |notes| notes.has_ended = true);
    stage.give(call, Cue::ClientHasEnded);
}

async fn exchange(stage: &Stage, channel: &mut Channel<'_>, call: &Call, all: &[&Call]) -> Result<(), Break> {
    let note = |text: String| stage.note(call, |notes| notes.client.push(text));
    let request = &call.request;
    let parts = call.request.parts.len();
    let line = format!("{} /{}/{}", call.method, call.id, call.query);
    channel.send_head(head(line, request), parts > 0).await?;
    let first = match call.plot {
        Plot::EarlyAnswer | Plot::CancelInRequest(_) => 1,
        _ => parts,
    };
    send(channel, call, request, 0..first).await?;
    match call.plot {
        Plot::CancelInRequest(how) | Plot::CancelBeforeResponse(how) => {
            stage.wait(call, Cue::ServerHasRequest).await;
            channel.abort(how);
            return Ok(());
        }
        Plot::HalfClose => channel.half_close().await?,
        _ => {}
    }
    let response = loop {
        let head = channel.read_response().await?;
        // A sidecar answers 502 if the server's connection ends before the response.
        if head.line.starts_with("502") && matches!(call.plot, Plot::FailBeforeResponse(_)) {
            return Err(Break::Closed);
        }
        note(describe(&head));
        if !head.line.starts_with('1') {
            break head;
        }
    };
    let mut body = Body::default();
    match call.plot {
        Plot::CancelInResponse(_) | Plot::FailInResponse(_) | Plot::Crash => {
            body.read(channel, call.response.parts[0].1).await?;
            stage.give(call, Cue::ClientHasResponse);
        }
        Plot::SlowReader => stage.wait(call, Cue::ServerIsStalled).await,
        Plot::Unread => {
            for other in all
                .iter()
                .filter(|other| !matches!(other.plot, Plot::Unread | Plot::Crash))
            {
                stage.wait(other, Cue::ClientHasEnded).await;
            }
            stage.wait(call, Cue::ServerIsStalled).await;
            channel.abort(Abort::Reset);
            return Ok(());
        }
        _ => {}
    }
    if let Plot::CancelInResponse(how) = call.plot {
        channel.abort(how);
        return Ok(());
    }
    note(body.finish(channel, call).await?);
    send(channel, call, request, first..parts).await?;
    if call.plot == Plot::HalfClose || response.get("connection") == Some("close") {
        channel.abort(Abort::Close);
    }
    Ok(())
}
