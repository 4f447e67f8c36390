//! The response on its way to the client.

use std::future::{pending, poll_fn};
use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::answer::LocalResponse;
use crate::codec::body::{Sink, cancellation};
use crate::codec::h1::connection::Writer;
use crate::codec::h1::head::Connection;
use crate::codec::h2::{self as convert, of_h2};
use crate::codec::message::{Frame, Length, ResponseHead};

/// Where the response to one request goes.
#[derive(Debug)]
pub(crate) enum Reply<'c> {
    Http1 {
        writer: &'c mut Writer,
        /// The client's connection. It ends after the response if `keeps_alive` is false.
        connection: Connection,
    },
    /// With the time for which the client may accept no data.
    Http2(h2::server::SendResponse<Bytes>, Option<Duration>),
    /// This process reads the response.
    Kept(&'c mut KeptResponse),
    /// Nobody waits for the response.
    Nobody,
}

/// The response to a request of this process.
#[derive(Debug, Default)]
pub(crate) struct KeptResponse {
    pub(crate) head: Option<ResponseHead>,
    pub(crate) body: Vec<u8>,
}

impl Reply<'_> {
    /// Sends an informational head. The final one follows.
    pub(crate) async fn inform(&mut self, head: &ResponseHead) -> io::Result<()> {
        match self {
            // HTTP/1.0 has no such heads.
            Self::Http1 { connection, .. } if connection.is_old => Ok(()),
            Self::Http1 { writer, connection } => {
                writer.response(head, *connection);
                writer.flush().await
            }
            Self::Http2(respond, _) => respond.send_informational(convert::response(head)).map_err(of_h2),
            Self::Kept(_) | Self::Nobody => Ok(()),
        }
    }

    /// Sends the final head. The body goes to the sink.
    pub(crate) fn head(&mut self, head: &ResponseHead) -> io::Result<Sink<'_>> {
        match self {
            Self::Http1 { writer, connection } => {
                if connection.is_old && head.length == Length::Unknown {
                    // HTTP/1.0 has no chunks, so the body ends with the connection.
                    connection.keeps_alive = false;
                }
                let encoding = writer.response(head, *connection);
                Ok(Sink::Http1 { writer, encoding })
            }
            Self::Http2(respond, stall_max) => {
                let is_whole = head.length == Length::Empty;
                let stream = respond
                    .send_response(convert::response(head), is_whole)
                    .map_err(of_h2)?;

                Ok(if is_whole {
                    Sink::Closed
                } else {
                    Sink::Http2(stream, *stall_max)
                })
            }
            Self::Kept(response) => {
                response.head = Some(head.clone());
                Ok(Sink::Kept(&mut response.body))
            }
            Self::Nobody => Ok(Sink::Closed),
        }
    }

    /// Sends an answer of this process.
    pub(crate) async fn answer(&mut self, answer: LocalResponse, is_head_request: bool) -> io::Result<()> {
        let LocalResponse { mut head, body, .. } = answer;
        if is_head_request {
            head.length = Length::Empty;
        }

        let has_body = head.length != Length::Empty;
        let mut sink = self.head(&head)?;
        if has_body {
            sink.put(Frame::Data(body)).await?;
        }

        sink.finish().await
    }

    /// Resolves when an HTTP/2 client cancels the request. Call it before the final head, or after the end of the response.
    pub(crate) async fn cancelled(&mut self) -> io::Error {
        match self {
            Self::Http2(respond, _) => cancellation(poll_fn(|cx| respond.poll_reset(cx)).await),
            Self::Http1 { .. } | Self::Kept(_) | Self::Nobody => pending().await,
        }
    }

    /// Resets the stream of an HTTP/2 client.
    pub(crate) fn reset(&mut self, code: h2::Reason) {
        if let Self::Http2(respond, _) = self {
            respond.send_reset(code);
        }
    }

    /// Whether the client can tell the end of the response from the end of the connection.
    pub(crate) fn shows_truncation(&self, head: &ResponseHead) -> bool {
        !matches!(self, Self::Http1 { connection, .. } if connection.is_old && head.length == Length::Unknown)
    }

    pub(crate) fn is_http1(&self) -> bool {
        matches!(self, Self::Http1 { .. })
    }

    /// Ends the client's connection after the response.
    pub(crate) fn close(&mut self) {
        if let Self::Http1 { connection, .. } = self {
            connection.keeps_alive = false;
        }
    }

    /// Whether another request may follow.
    pub(crate) fn keeps_alive(&self) -> bool {
        match self {
            Self::Http1 { connection, .. } => connection.keeps_alive,
            Self::Http2(..) | Self::Kept(_) | Self::Nobody => true,
        }
    }
}
