//! The frames of a shared connection. Pure.
//!
//! ```text
//! stream (32 bits) │ kind (8 bits) │ number (24 bits) │ payload
//! ```
//! Numbers are big-endian. Only data has a payload, and the number is its length.

use std::io;

const HEADER: usize = 8;

/// What happens to a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame<'f> {
    Open,
    Accept,
    /// A long frame arrives in parts.
    Data(&'f [u8]),
    /// The sender writes no more.
    End,
    /// The stream is over in both directions.
    Reset,
    /// The receiver has room for so many further bytes.
    Window(usize),
    /// The connection takes no further streams.
    GoAway,
}

impl Frame<'_> {
    pub(super) fn encode(self, stream: u32, out: &mut Vec<u8>) {
        let (kind, number, payload): (u32, _, &[u8]) = match self {
            Self::Open => (0, 0, &[]),
            Self::Accept => (1, 0, &[]),
            Self::Data(data) => (2, data.len(), data),
            Self::End => (3, 0, &[]),
            Self::Reset => (4, 0, &[]),
            Self::Window(bytes) => (5, bytes, &[]),
            Self::GoAway => (6, 0, &[]),
        };
        debug_assert!(number < 1 << 24);
        out.reserve(HEADER + payload.len());
        out.extend_from_slice(&stream.to_be_bytes());
        out.extend_from_slice(&(kind << 24 | number as u32).to_be_bytes());
        out.extend_from_slice(payload);
    }
}

/// Splits bytes into frames. It keeps at most one header.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    header: [u8; HEADER],
    /// How much of the next header has arrived.
    filled: usize,
    /// The rest of the payload that belongs to `header`.
    payload: usize,
}

impl Decoder {
    /// Takes the next frame from `bytes`. None: they are used up.
    pub(super) fn next<'b>(&mut self, bytes: &mut &'b [u8]) -> io::Result<Option<(u32, Frame<'b>)>> {
        let mut take = |most: usize| bytes.split_off(..most.min(bytes.len())).unwrap_or_default();
        while self.payload == 0 {
            let part = take(HEADER - self.filled);
            self.header[self.filled..][..part.len()].copy_from_slice(part);
            self.filled += part.len();
            if self.filled < HEADER {
                return Ok(None);
            }
            self.filled = 0;
            let [.., kind, high, middle, low] = self.header;
            let number = u32::from_be_bytes([0, high, middle, low]) as usize;
            let frame = match kind {
                0 => Frame::Open,
                1 => Frame::Accept,
                2 => {
                    self.payload = number;
                    continue;
                }
                3 => Frame::End,
                4 => Frame::Reset,
                5 => Frame::Window(number),
                6 => Frame::GoAway,
                _ => return Err(violation("an unknown frame")),
            };
            return Ok(Some((self.stream(), frame)));
        }
        let part = take(self.payload);
        self.payload -= part.len();
        Ok((!part.is_empty()).then_some((self.stream(), Frame::Data(part))))
    }

    fn stream(&self) -> u32 {
        let [a, b, c, d, ..] = self.header;
        u32::from_be_bytes([a, b, c, d])
    }
}

/// The peer has broken the rules, so the connection ends.
pub(super) fn violation(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the other sidecar has sent {what}"),
    )
}
