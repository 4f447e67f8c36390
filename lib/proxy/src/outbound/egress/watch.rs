//! Copies the bytes of an HTTP connection unchanged, but lets no request pass before its way is known.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tombolo_clusterset::mesh::egress::EgressProtocol;
use tombolo_daemon::relay::relay;
use tombolo_daemon::seam::net::Stream;
use tombolo_traffic::egress::{Call, Way};

use super::conversation::{Conversation, Head};
use super::path::Path;
use super::{Outside, call_of};
use crate::codec::Version;
use crate::http::HEAD_TIMEOUT;
use crate::stream::{layer, rewound, set_reset_on_drop, unconnected};
use crate::telemetry::{End, FlowError, FlowRecord};
use crate::upstream::Backend;

/// Size of the reads for the first head.
const READ_SIZE: usize = 8 * 1024;

/// A client whose requests are watched.
pub(super) struct Watch<'w> {
    outside: Outside<'w>,
    version: Version,
    /// It has a [`Gate`].
    client: Stream,
    state: Arc<Mutex<State>>,
}

/// What the gate and its watch share. One task runs both.
#[derive(Debug)]
struct State {
    conversation: Conversation,
    /// Whether the server has ended its direction.
    is_over: bool,
    /// The task, if one of the two waits for the other.
    waker: Option<Waker>,
}

/// Holds back the bytes of a request until it is approved.
#[derive(Debug)]
struct Gate {
    client: Stream,
    state: Arc<Mutex<State>>,
}

impl<'w> Watch<'w> {
    pub(super) fn new(outside: Outside<'w>, client: Stream, version: Version) -> Self {
        let state = Arc::new(Mutex::new(State {
            conversation: Conversation::new(version),
            is_over: false,
            waker: None,
        }));
        let gate = Gate {
            client,
            state: Arc::clone(&state),
        };

        Self {
            outside,
            version,
            client: layer(gate, |gate| Some(&gate.client)),
            state,
        }
    }

    /// The path of the first request of HTTP/1. None: this process must serve it.
    pub(super) async fn first_path(&mut self) -> Result<Option<Path>, FlowError> {
        let mut unread = BytesMut::with_capacity(READ_SIZE);
        let reading = async {
            tokio::select! {
                head = next_head(&self.state) => Ok(Some(head)),
                read = self.client.read_buf(&mut unread) => read.map(|_| None),
            }
        };
        let read = timeout(HEAD_TIMEOUT, reading)
            .await
            .map_err(io::Error::from)
            .flatten();
        let head = read.map_err(|_| FlowError::abandoned())?;

        let client = std::mem::replace(&mut self.client, unconnected());
        self.client = rewound(unread, client);
        let path = path_of(self.outside, &head.unwrap_or(Head::Unreadable(None)), None).await?;
        if path.is_some() {
            self.state.lock().approve();
        }
        Ok(path)
    }

    /// Copies until the connection ends. None: the next request needs this process, and all earlier ones have
    /// their response.
    pub(super) async fn relay(
        &mut self,
        backend: Backend,
        path: &Path,
        record: &FlowRecord<'_>,
    ) -> Option<End> {
        let failed = |error: io::Error| Some(End::ResetByLocal(error.to_string()));
        let (mut server, _own) = match backend.into_stream() {
            Ok(connected) => connected,
            Err(error) => return failed(error),
        };
        set_reset_on_drop(&server, true);

        let approving = approve_all(self.outside, &self.state, path, self.version);
        let goes_on = tokio::select! {
            relayed = relay(&mut self.client, &mut server, |party, event| record.observe(party, event)) => match relayed {
                Ok(()) => false,
                Err(error) => return failed(error),
            },
            goes_on = approving => goes_on,
        };

        set_reset_on_drop(&server, false);
        if goes_on {
            return None;
        }
        set_reset_on_drop(&self.client, false);
        Some(End::Completed)
    }

    /// The client, with all bytes that no server has got.
    pub(super) fn into_stream(self) -> Stream {
        self.state.lock().conversation.release();
        self.client
    }
}

/// Resolves when a request has another way than `path`, and its turn has come. False: the server has ended
/// the connection before.
async fn approve_all(outside: Outside<'_>, state: &Mutex<State>, path: &Path, version: Version) -> bool {
    loop {
        let head = next_head(state).await;
        let own = Box::pin(path_of(outside, &head, Some(path))).await;
        if version == Version::Http1 && !own.is_ok_and(|own| own.is_some()) {
            break;
        }
        state.lock().approve();
    }

    until(state, |state| {
        (state.is_over || state.conversation.is_answered()).then_some(!state.is_over)
    })
    .await
}

/// The path of a request that passes unchanged. It is counted then. None: it needs this process, or the
/// `current` path does not serve it.
async fn path_of(
    outside: Outside<'_>,
    head: &Head,
    current: Option<&Path>,
) -> Result<Option<Path>, FlowError> {
    let compiled = outside.policies()?;
    let policies = &compiled.policies;
    let named = |name| Call {
        protocol: EgressProtocol::Http,
        name,
        ..Call::nameless(outside.to)
    };

    let call = match head {
        Head::Request(head) => call_of(head, outside.to),
        Head::Http2(name) => named(name.as_deref()),
        // The server may understand it. But its host must not lose its routes, its TLS or its gateway.
        Head::Unreadable(name) => {
            let call = named(name.as_deref());
            match outside.way(policies, &call).await {
                Way::Listed(listing) if listing.is_for_requests(&call) => {
                    return Ok(None);
                }
                _ => Call::nameless(outside.to),
            }
        }
    };

    let way = outside.way(policies, &call).await;
    match &way {
        Way::Refused | Way::Unresolved | Way::Uncertain(_) => return Ok(None),
        Way::Listed(listing) if listing.is_for_requests(&call) => return Ok(None),
        Way::Inside | Way::Listed(_) | Way::Unlisted => {}
    }

    let path = outside.path(policies, &call, &way)?;
    if current.is_some_and(|current| !current.serves(&path)) {
        return Ok(None);
    }
    outside.count(policies, &call, &way);
    Ok(Some(path))
}

async fn next_head(state: &Mutex<State>) -> Head {
    until(state, |state| state.conversation.take_head()).await
}

async fn until<T>(state: &Mutex<State>, find: impl Fn(&mut State) -> Option<T>) -> T {
    poll_fn(|cx| {
        let mut state = state.lock();
        find(&mut state).map_or_else(|| state.wait(cx), Poll::Ready)
    })
    .await
}

impl State {
    fn approve(&mut self) {
        self.conversation.approve();
        self.wake();
    }

    fn wait<T>(&mut self, cx: &Context<'_>) -> Poll<T> {
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl AsyncRead for Gate {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { client, state } = self.get_mut();
        let mut state = state.lock();

        loop {
            let approved = state.conversation.take_approved(buffer.remaining());
            if !approved.is_empty() {
                buffer.put_slice(&approved);
                return Poll::Ready(Ok(()));
            }
            if state.conversation.is_full() {
                return state.wait(cx);
            }
            if state.conversation.is_released() {
                return Pin::new(client).poll_read(cx, buffer);
            }

            let before = buffer.filled().len();
            let awaited_approval = state.conversation.awaits_approval();

            // A client that waits is read too, so that its reset is noticed. Its end can be read again later.
            match Pin::new(&mut *client).poll_read(cx, buffer)? {
                Poll::Pending => return state.wait(cx),
                Poll::Ready(()) if awaited_approval && buffer.filled().len() == before => {
                    return state.wait(cx);
                }
                Poll::Ready(()) => state.conversation.on_client(&buffer.filled()[before..]),
            }

            buffer.set_filled(before);
            if state.conversation.awaits_approval() && !awaited_approval {
                state.wake();
            }
        }
    }
}

impl AsyncWrite for Gate {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.client).poll_write(cx, bytes))?;

        let mut state = self.state.lock();
        let awaited_approval = state.conversation.awaits_approval();
        state.conversation.on_server(&bytes[..written]);
        if awaited_approval || state.conversation.is_released() {
            state.wake();
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.client).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.client).poll_shutdown(cx))?;

        let mut state = self.state.lock();
        state.is_over = true;
        state.wake();
        Poll::Ready(Ok(()))
    }
}
