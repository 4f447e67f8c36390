//! Finds the frames in the bytes of a client, before `h2` reads them (RFC 9113 §3.4, §4.1 and §6).

const PREFACE_BYTES: usize = 24;
pub(super) const HEADER_BYTES: usize = 9;

/// The places of a frame's type and flags in its header. Its length comes before them.
pub(super) const TYPE_AT: usize = 3;
pub(super) const FLAGS_AT: usize = 4;

pub(super) const DATA: u8 = 0;
const HEADERS: u8 = 1;
pub(super) const PING: u8 = 6;
const CONTINUATION: u8 = 9;

const END_HEADERS: u8 = 4;

/// The place in the bytes of one connection.
#[derive(Debug)]
pub(super) struct FrameScanner {
    /// The bytes before the next header.
    to_skip: usize,
    /// The present header. Behind `header_len`, it still has the bytes of the one before.
    header: [u8; HEADER_BYTES],
    header_len: usize,
}

impl FrameScanner {
    pub(super) fn new() -> Self {
        Self {
            to_skip: PREFACE_BYTES,
            header: [0; HEADER_BYTES],
            header_len: 0,
        }
    }

    /// Takes the start of `bytes`, which are not empty: one byte of a header, or else as much payload as they have. Returns the
    /// number of the taken bytes, and the place of that one byte in its header.
    pub(super) fn take(&mut self, bytes: &[u8]) -> (usize, Option<usize>) {
        if self.to_skip > 0 {
            let taken = self.to_skip.min(bytes.len());
            self.to_skip -= taken;
            return (taken, None);
        }

        let place = self.header_len;
        self.header[place] = bytes[0];
        self.header_len = (place + 1) % HEADER_BYTES;
        if self.header_len == 0 {
            self.to_skip = self.length();
        }
        (1, Some(place))
    }

    /// The length of the present frame's payload.
    pub(super) fn length(&self) -> usize {
        let [high, middle, low, ..] = self.header;
        u32::from_be_bytes([0, high, middle, low]) as usize
    }

    /// The type of the present frame.
    pub(super) fn kind(&self) -> u8 {
        self.header[TYPE_AT]
    }

    /// The bytes up to the end of the present header or payload.
    pub(super) fn rest(&self) -> usize {
        if self.to_skip > 0 {
            self.to_skip
        } else {
            HEADER_BYTES - self.header_len
        }
    }

    /// Whether any frame may follow now. Nothing may interrupt a frame, or the frames of one head.
    pub(super) fn is_between_frames(&self) -> bool {
        let is_in_head =
            matches!(self.kind(), HEADERS | CONTINUATION) && self.header[FLAGS_AT] & END_HEADERS == 0;
        self.to_skip == 0 && self.header_len == 0 && !is_in_head
    }
}
