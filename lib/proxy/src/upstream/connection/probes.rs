//! Finds out whether the server of an HTTP/2 connection still answers.
//!
//! Another proxy gets a PING, and asks its own server before it answers. An application gets unchanged SETTINGS, which it must
//! acknowledge too. A gRPC server ends a connection after three pings that its policy forbids, but it counts no settings.

use std::ops::ControlFlow;
use std::task::{Context, Poll};

use h2::client::Connection;
use h2::{Ping, PingPong};
use tokio::sync::{mpsc, oneshot};
use tombolo_daemon::seam::net::Stream;
use tombolo_tunnel::Gathered;

/// The sender of a question. It is dropped for the answer.
type Question = oneshot::Sender<()>;

#[derive(Debug)]
enum Message {
    Ask(Question),
    End,
}

/// Asks the task of one connection for a sign of life of its server.
#[derive(Debug)]
pub(crate) struct Prober(mpsc::UnboundedSender<Message>);

/// The other end, in the task of the connection.
#[derive(Debug)]
pub(super) struct Probes {
    new: mpsc::UnboundedReceiver<Message>,
    /// A client asks once a second at most, and gives up a question when its requests have ended.
    open: Vec<Question>,
    /// Set if the server is a proxy.
    pings: Option<PingPong>,
}

impl Prober {
    /// Resolves when the server has sent something, or the connection has ended.
    pub(crate) async fn answered(&self) {
        let (question, answer) = oneshot::channel();
        if self.0.send(Message::Ask(question)).is_ok() {
            answer.await.unwrap_or_default();
        }
    }

    /// Ends the connection, so that its requests fail.
    pub(crate) fn end(&self) {
        // An error means that it has ended already.
        drop(self.0.send(Message::End));
    }
}

impl Probes {
    pub(super) fn new(pings: Option<PingPong>) -> (Prober, Self) {
        let (sender, new) = mpsc::unbounded_channel();
        (
            Prober(sender),
            Self {
                new,
                open: Vec::new(),
                pings,
            },
        )
    }

    /// The server has sent something, which answers all open questions.
    pub(super) fn on_received(&mut self) {
        self.open.clear();
    }

    /// Sends a probe for new questions. `window` is the present window of the connection's responses. Breaks if the connection must end.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<Gathered<Stream>>,
        window: u32,
    ) -> ControlFlow<()> {
        while let Poll::Ready(Some(message)) = self.new.poll_recv(cx) {
            let Message::Ask(question) = message else {
                return ControlFlow::Break(());
            };
            self.open.retain(|question| !question.is_closed());
            self.open.push(question);

            let sent = match &mut self.pings {
                Some(pings) => {
                    // `h2` sends no ping before the last answer is taken.
                    drop(pings.poll_pong(cx));
                    pings.send_ping(Ping::opaque())
                }
                None => connection.set_initial_window_size(window),
            };
            if let Err(error) = sent {
                tracing::trace!(%error, "the answer to an earlier probe is still due");
            }
            cx.waker().wake_by_ref();
        }
        ControlFlow::Continue(())
    }
}
