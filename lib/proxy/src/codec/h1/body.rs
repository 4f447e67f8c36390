//! Reads and writes the bodies of HTTP/1 messages. Pure.

use std::io::Write;

use bytes::{Buf, Bytes, BytesMut};

use super::head::{FIELDS_MAX, write_fields};
use crate::codec::message::{Frame, Headers, Length};

/// Longest line with the size of a chunk and its extensions, which are dropped.
const SIZE_LINE_MAX: usize = 4096;

/// Largest trailers, bytes.
const TRAILERS_MAX: usize = 64 * 1024;

/// A body that is not valid, or ends too early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MalformedBody {
    #[error("the body is not valid: {0}")]
    Syntax(&'static str),
    #[error("the trailers have more than {0}")]
    TrailersTooLarge(&'static str),
}

impl MalformedBody {
    /// The status of the answer to a request with such a body.
    pub(crate) fn status(self) -> u16 {
        match self {
            Self::Syntax(_) => 400,
            Self::TrailersTooLarge(_) => 431,
        }
    }
}

/// What remains of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyDecoder {
    Nothing,
    Bytes(u64),
    /// The next thing is the size of a chunk.
    ChunkSize,
    /// Bytes of the current chunk.
    Chunk(u64),
    /// The end of the line after a chunk.
    ChunkEnd,
    Trailers,
    /// Everything until the connection ends.
    All,
}

/// What the next bytes are.
#[derive(Debug)]
pub(crate) enum Next {
    Frame(Frame),
    End,
    /// More bytes are needed.
    More,
}

impl BodyDecoder {
    /// A request without a known length has chunks. A response without chunks ends with its connection.
    pub(crate) fn new(length: Length, is_chunked: bool) -> Self {
        match length {
            Length::Empty => Self::Nothing,
            Length::Known(length) => Self::Bytes(length),
            Length::Unknown if is_chunked => Self::ChunkSize,
            Length::Unknown => Self::All,
        }
    }

    /// Takes the next part from `input`.
    pub(crate) fn take(&mut self, input: &mut BytesMut) -> Result<Next, MalformedBody> {
        loop {
            match *self {
                Self::Nothing => return Ok(Next::End),
                _ if input.is_empty() => return Ok(Next::More),
                Self::All => return Ok(Next::Frame(Frame::Data(input.split().freeze()))),
                Self::Bytes(left) => {
                    let (data, left) = take_at_most(input, left);
                    *self = if left == 0 {
                        Self::Nothing
                    } else {
                        Self::Bytes(left)
                    };
                    return Ok(Next::Frame(Frame::Data(data)));
                }
                Self::Chunk(left) => {
                    let (data, left) = take_at_most(input, left);
                    *self = if left == 0 {
                        Self::ChunkEnd
                    } else {
                        Self::Chunk(left)
                    };
                    return Ok(Next::Frame(Frame::Data(data)));
                }
                Self::ChunkEnd => match input.get(..2) {
                    None => return Ok(Next::More),
                    Some(b"\r\n") => {
                        input.advance(2);
                        *self = Self::ChunkSize;
                    }
                    Some(_) => return Err(MalformedBody::Syntax("a chunk is longer than its size")),
                },
                Self::ChunkSize => {
                    let Some(end) = memchr::memchr(b'\n', input) else {
                        return if input.len() > SIZE_LINE_MAX {
                            Err(MalformedBody::Syntax("the size of a chunk is too long"))
                        } else {
                            Ok(Next::More)
                        };
                    };

                    let size = chunk_size(input.get(..end).unwrap_or_default())?;
                    input.advance(end + 1);
                    *self = if size == 0 {
                        Self::Trailers
                    } else {
                        Self::Chunk(size)
                    };
                }
                Self::Trailers => {
                    let Some((trailers, length)) = trailers(input)? else {
                        return Ok(Next::More);
                    };

                    input.advance(length);
                    *self = Self::Nothing;
                    if trailers.len() > 0 {
                        return Ok(Next::Frame(Frame::Trailers(trailers)));
                    }
                }
            }
        }
    }

    /// Whether the end of the connection is a valid end of the body.
    pub(crate) fn may_end_with_connection(self) -> bool {
        matches!(self, Self::Nothing | Self::All)
    }
}

fn take_at_most(input: &mut BytesMut, left: u64) -> (Bytes, u64) {
    let length = usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
    (input.split_to(length).freeze(), left - length as u64)
}

fn chunk_size(line: &[u8]) -> Result<u64, MalformedBody> {
    let invalid = MalformedBody::Syntax("the size of a chunk is not a number");
    let line = line.strip_suffix(b"\r").ok_or(invalid)?;
    let digits = line
        .split(|byte| *byte == b';')
        .next()
        .unwrap_or_default()
        .trim_ascii_end();
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(u64::from);
    if digits.is_empty() || digits.len() > 15 {
        return Err(invalid);
    }

    digits
        .iter()
        .try_fold(0, |size, byte| Some(size * 16 + digit(byte)?))
        .ok_or(invalid)
}

/// The headers after the last chunk and their length. None: more bytes are needed.
fn trailers(input: &[u8]) -> Result<Option<(Headers, usize)>, MalformedBody> {
    let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
    match httparse::parse_headers(input, &mut fields) {
        Ok(httparse::Status::Complete((length, fields))) if length <= TRAILERS_MAX => {
            let headers = Headers::copied(|| fields.iter().map(|field| (field.name.as_bytes(), field.value)));
            Ok(Some((headers, length)))
        }
        Ok(httparse::Status::Partial) if input.len() <= TRAILERS_MAX => Ok(None),
        Ok(_) => Err(MalformedBody::TrailersTooLarge("64 KiB")),
        Err(httparse::Error::TooManyHeaders) => Err(MalformedBody::TrailersTooLarge("200 fields")),
        Err(_) => Err(MalformedBody::Syntax("the trailers are not valid")),
    }
}

/// How a body is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As it is. Its length is known, or it ends with the connection.
    Plain,
    Chunked,
}

impl Encoding {
    /// Writes what comes before `length` bytes of data.
    pub(crate) fn begin(self, length: usize, out: &mut BytesMut) {
        if self == Self::Chunked {
            // Writing into memory cannot fail.
            let _ = write!(bytes::BufMut::writer(out), "{length:x}\r\n");
        }
    }

    /// Writes what comes after data.
    pub(crate) fn end(self, out: &mut BytesMut) {
        if self == Self::Chunked {
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Writes the end of the body.
    pub(crate) fn finish(self, trailers: Option<&Headers>, out: &mut BytesMut) {
        if self == Self::Chunked {
            out.extend_from_slice(b"0\r\n");
            if let Some(trailers) = trailers {
                write_fields(trailers, out);
            }
            out.extend_from_slice(b"\r\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads a body that arrives in pieces of `piece` bytes.
    fn read(
        mut remaining: BodyDecoder,
        body: &[u8],
        piece: usize,
    ) -> Result<(Vec<u8>, usize, bool), MalformedBody> {
        let mut input = BytesMut::new();
        let mut data = Vec::new();
        let mut fields = 0;
        let mut pieces = body.chunks(piece);
        loop {
            match remaining.take(&mut input)? {
                Next::Frame(Frame::Data(bytes)) => data.extend_from_slice(&bytes),
                Next::Frame(Frame::Trailers(trailers)) => fields = trailers.len(),
                Next::End => return Ok((data, fields, true)),
                Next::More => match pieces.next() {
                    Some(piece) => input.extend_from_slice(piece),
                    None => return Ok((data, fields, remaining.may_end_with_connection())),
                },
            }
        }
    }

    #[test]
    fn chunks_and_trailers_are_read_in_any_pieces() {
        let body = b"5;a=b\r\nhello\r\nA \r\n0123456789\r\n0\r\nx-sum: 6\r\nx: y\r\n\r\n";
        for piece in 1..body.len() {
            let (data, fields, whole) = read(BodyDecoder::ChunkSize, body, piece).unwrap();
            assert_eq!(
                (data.as_slice(), fields, whole),
                (&b"hello0123456789"[..], 2, true),
                "{piece}"
            );
        }
    }

    #[test]
    fn invalid_chunks_are_refused() {
        for body in [
            &b"\r\n"[..],
            b"x\r\n",
            b"5\nhello",
            b"-1\r\n",
            b"1\r\nab\r\n",
            b"10000000000000000\r\n",
            b"0\r\n:\r\n\r\n",
        ] {
            assert!(read(BodyDecoder::ChunkSize, body, 1000).is_err(), "{body:?}");
        }
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_again(parts in prop::collection::vec("[a-z]{1,40}", 0..6), piece in 1usize..50) {
            let mut out = BytesMut::new();
            for part in &parts {
                Encoding::Chunked.begin(part.len(), &mut out);
                out.extend_from_slice(part.as_bytes());
                Encoding::Chunked.end(&mut out);
            }
            Encoding::Chunked.finish(None, &mut out);
            let (data, _, whole) = read(BodyDecoder::ChunkSize, &out, piece).unwrap();
            prop_assert_eq!(data, parts.concat().into_bytes());
            prop_assert!(whole);
        }

        #[test]
        fn any_bytes_end(bytes in prop::collection::vec(any::<u8>(), 0..200), piece in 1usize..50) {
            drop(read(BodyDecoder::ChunkSize, &bytes, piece));
        }
    }
}
