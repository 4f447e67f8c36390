//! The streams of one shared connection, and the frames that wait to be sent. No I/O.

use std::collections::BTreeMap;
use std::io;
use std::task::{Context, Poll, Waker};

use tokio::io::ReadBuf;

use super::frame::{Frame, violation};
use super::input::Input;

/// Unread bytes of one stream: enough for 250 MB/s at a round trip of 1 ms.
pub(super) const WINDOW: usize = 256 * 1024;

/// Most data in one frame.
const FRAME_MAX: usize = 64 * 1024;

/// Most streams that a caller has on one connection. Further ones get another connection, and with it another processor.
pub(super) const OPENED_MAX: usize = 128;

/// Most streams that are accepted on one connection. Streams count here until the application ends them, even if their caller has gone.
const ACCEPTED_MAX: usize = 4096;

/// While so many bytes wait, each stream may add only one frame. So a new request never waits long behind large bodies.
const WAITING_SOFT_MAX: usize = 128 * 1024;

/// So many bytes only wait if the peer causes answers without reading them.
const WAITING_MAX: usize = 4 * OPENED_MAX * FRAME_MAX;

/// Capacity that an empty buffer for writes keeps: enough for the heads of many requests.
const KEPT_CAPACITY: usize = 16 * 1024;

/// The role in a shared connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// It opens streams.
    Caller,
    /// It accepts them.
    Callee,
}

#[derive(Debug)]
pub(super) struct State {
    side: Side,
    streams: BTreeMap<u32, StreamState>,
    /// The newest stream. Numbers are never used twice.
    last_id: u32,
    output: Output,
    /// Streams that wait until the output was taken.
    blocked: Vec<u32>,
    is_going_away: bool,
}

/// The frames that wait.
#[derive(Debug, Default)]
struct Output {
    bytes: Vec<u8>,
    /// How often they were taken.
    round: u64,
    driver: Option<Waker>,
}

#[derive(Debug, Default)]
struct StreamState {
    input: Input,
    /// Bytes that were read since the peer last got room for more.
    consumed: usize,
    /// Bytes that the peer has not given room for again.
    in_flight: usize,
    /// The round of the output in which the stream last wrote.
    wrote_in: Option<u64>,
    is_accepted: bool,
    has_received_end: bool,
    has_sent_end: bool,
    is_reset: bool,
    resets_on_drop: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl State {
    pub(super) fn new(side: Side) -> Self {
        Self {
            side,
            streams: BTreeMap::new(),
            last_id: 0,
            output: Output::default(),
            blocked: Vec::new(),
            is_going_away: false,
        }
    }

    pub(super) fn streams(&self) -> usize {
        self.streams.len()
    }

    pub(super) fn is_going_away(&self) -> bool {
        self.is_going_away
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_going_away && self.streams.is_empty()
    }

    pub(super) fn go_away(&mut self) {
        if !std::mem::replace(&mut self.is_going_away, true) {
            self.output.push(0, Frame::GoAway);
        }
    }

    /// The connection has ended. What has arrived can still be read.
    pub(super) fn close(&mut self) {
        self.is_going_away = true;
        self.streams.values_mut().for_each(StreamState::reset);
    }

    /// Whether frames wait. The task of `cx` is woken by the next change.
    pub(super) fn has_output(&mut self, cx: &Context<'_>) -> bool {
        register(&mut self.output.driver, cx);
        !self.output.bytes.is_empty()
    }

    /// Swaps the waiting frames with the `empty` buffer.
    pub(super) fn take_output(&mut self, empty: &mut Vec<u8>) {
        std::mem::swap(&mut self.output.bytes, empty);
        self.output.round += 1;
        for id in self.blocked.drain(..) {
            self.streams
                .get_mut(&id)
                .into_iter()
                .for_each(|stream| wake(&mut stream.writer));
        }
    }

    /// Applies a frame of the peer. Returns the stream that it opens.
    pub(super) fn receive(&mut self, id: u32, frame: Frame<'_>) -> io::Result<Option<u32>> {
        if self.output.bytes.len() > WAITING_MAX {
            return Err(violation("frames without reading the answers"));
        }
        match (frame, self.streams.get_mut(&id)) {
            (Frame::GoAway, _) => self.is_going_away = true,
            (Frame::Open, _) => return self.accept(id),
            // As in TCP, data for a closed stream resets it.
            (Frame::Data(_), None) => self.output.push(id, Frame::Reset),
            (_, None) => {}
            (Frame::Data(data), Some(stream)) => {
                if stream.has_received_end || stream.input.len() + stream.consumed + data.len() > WINDOW {
                    return Err(violation("more data than a stream allows"));
                }
                stream.input.push(data);
                wake(&mut stream.reader);
            }
            (Frame::Accept, Some(stream)) => {
                stream.is_accepted = true;
                wake(&mut stream.reader);
            }
            (Frame::End, Some(stream)) => {
                stream.has_received_end = true;
                wake(&mut stream.reader);
            }
            (Frame::Reset, Some(stream)) => stream.reset(),
            (Frame::Window(bytes), Some(stream)) => {
                stream.in_flight =
                    (stream.in_flight.checked_sub(bytes)).ok_or_else(|| violation("too large a window"))?;
                wake(&mut stream.writer);
            }
        }
        Ok(None)
    }

    fn accept(&mut self, id: u32) -> io::Result<Option<u32>> {
        if self.side == Side::Caller || id <= self.last_id {
            return Err(violation("a stream that it must not open"));
        }
        self.last_id = id;
        if self.is_going_away || self.streams.len() >= ACCEPTED_MAX {
            self.output.push(id, Frame::Reset);
            return Ok(None);
        }
        self.streams.entry(id).or_default().resets_on_drop = true;
        self.output.push(id, Frame::Accept);
        Ok(Some(id))
    }

    /// None if the connection takes no further streams now.
    pub(super) fn open(&mut self) -> Option<u32> {
        let has_room = !self.is_going_away && self.streams.len() < OPENED_MAX;
        self.last_id = self.last_id.checked_add(1).filter(|_| has_room)?;
        self.streams.insert(self.last_id, StreamState::default());
        self.output.push(self.last_id, Frame::Open);
        Some(self.last_id)
    }

    pub(super) fn poll_accepted(&mut self, id: u32, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let stream = self
            .streams
            .get_mut(&id)
            .filter(|stream| !stream.is_reset)
            .ok_or_else(reset)?;
        if !stream.is_accepted {
            register(&mut stream.reader, cx);
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Data comes before a reset, and so does the end.
    pub(super) fn poll_read(
        &mut self,
        id: u32,
        cx: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.streams.get_mut(&id).ok_or_else(reset)?;
        if stream.input.is_empty() && !stream.has_received_end {
            if stream.is_reset {
                return Poll::Ready(Err(reset()));
            }
            register(&mut stream.reader, cx);
            return Poll::Pending;
        }
        stream.consumed += stream.input.read(buffer);
        if stream.consumed >= WINDOW / 2 && !stream.is_reset {
            self.output
                .push(id, Frame::Window(std::mem::take(&mut stream.consumed)));
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn poll_write(&mut self, id: u32, cx: &Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let stream = self
            .streams
            .get_mut(&id)
            .filter(|stream| !stream.is_reset && !stream.has_sent_end)
            .ok_or_else(reset)?;
        let is_blocked =
            self.output.bytes.len() >= WAITING_SOFT_MAX && stream.wrote_in == Some(self.output.round);
        if is_blocked || stream.in_flight == WINDOW {
            if is_blocked && !self.blocked.contains(&id) {
                self.blocked.push(id);
            }
            register(&mut stream.writer, cx);
            return Poll::Pending;
        }
        let len = data.len().min(FRAME_MAX).min(WINDOW - stream.in_flight);
        (stream.in_flight, stream.wrote_in) = (stream.in_flight + len, Some(self.output.round));
        self.output.push(id, Frame::Data(&data[..len]));
        Poll::Ready(Ok(len))
    }

    /// Ends the sending direction.
    pub(super) fn end(&mut self, id: u32) -> io::Result<()> {
        let stream = self
            .streams
            .get_mut(&id)
            .filter(|stream| !stream.is_reset)
            .ok_or_else(reset)?;
        if !std::mem::replace(&mut stream.has_sent_end, true) {
            self.output.push(id, Frame::End);
        }
        Ok(())
    }

    pub(super) fn is_reset(&self, id: u32) -> bool {
        self.streams.get(&id).is_none_or(|stream| stream.is_reset)
    }

    pub(super) fn reset_on_drop(&mut self, id: u32, resets: bool) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.resets_on_drop = resets;
        }
    }

    /// Forgets a stream. As in TCP, unread data turns its end into a reset.
    pub(super) fn remove(&mut self, id: u32) {
        match self.streams.remove(&id).filter(|stream| !stream.is_reset) {
            Some(stream) if stream.resets_on_drop || !stream.input.is_empty() => {
                self.output.push(id, Frame::Reset)
            }
            Some(stream) if !stream.has_sent_end => self.output.push(id, Frame::End),
            _ => wake(&mut self.output.driver),
        }
    }
}

impl Output {
    fn push(&mut self, id: u32, frame: Frame<'_>) {
        if let Frame::Data(data) = frame
            && data.len() >= KEPT_CAPACITY
            && self.bytes.len() + data.len() > self.bytes.capacity()
        {
            // Large bodies are running. Each step of growth would copy what waits.
            self.bytes.reserve(WAITING_SOFT_MAX + 2 * FRAME_MAX);
        }
        frame.encode(id, &mut self.bytes);
        wake(&mut self.driver);
    }
}

impl StreamState {
    fn reset(&mut self) {
        self.is_reset = true;
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

/// Empties a buffer that was sent. An idle connection keeps no large one.
pub(super) fn recycle(sent: &mut Vec<u8>) {
    sent.clear();
    if sent.capacity() > KEPT_CAPACITY {
        *sent = Vec::new();
    }
}

fn register(slot: &mut Option<Waker>, cx: &Context<'_>) {
    if !slot.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
        *slot = Some(cx.waker().clone());
    }
}

fn wake(slot: &mut Option<Waker>) {
    if let Some(waker) = slot.take() {
        waker.wake();
    }
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}
