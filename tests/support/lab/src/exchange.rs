//! A protocol over TCP in which client and server check every byte.
//!
//! A request has three numbers of 32 bits: a key and the lengths of upload and download. The upload follows, and the server
//! answers with the download. The key chooses the bytes of both.

use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The bytes repeat after so many. It is a prime, so that a lost or repeated buffer shows.
const PERIOD: usize = 65_521;

/// The most bytes of one read or write.
const PIECE: usize = 32 * 1024;

/// A download that never ends within a test.
pub const ENDLESS: u32 = u32::MAX;

/// After its answer to a request with this key, the server resets the connection.
pub const RESET_KEY: u16 = u16::MAX;

/// To its answer to a request with this key, the server adds the number of its node.
const NODE_KEY: u16 = u16::MAX - 1;

static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; PERIOD];
    StdRng::seed_from_u64(1).fill_bytes(&mut bytes);
    bytes.extend_from_within(..PIECE);
    bytes
});

/// A place in the bytes of an upload or download.
#[derive(Debug, Clone, Copy)]
pub struct Content(usize);

impl Content {
    fn next(&mut self, len: usize) -> &'static [u8] {
        let start = self.0 % PERIOD;
        self.0 = start + len;
        &PATTERN[start..start + len]
    }

    async fn write(&mut self, stream: &mut TcpStream, mut left: usize) -> io::Result<()> {
        while left > 0 {
            let len = left.min(PIECE);
            stream.write_all(self.next(len)).await?;
            left -= len;
        }
        Ok(())
    }

    /// Reads and checks so many bytes.
    pub async fn read(&mut self, stream: &mut TcpStream, mut left: usize) -> io::Result<()> {
        let mut buffer = vec![0; left.min(PIECE)];
        while left > 0 {
            let len = stream.read(&mut buffer[..left.min(PIECE)]).await?;
            if len == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if buffer[..len] != *self.next(len) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "wrong bytes have arrived",
                ));
            }
            left -= len;
        }
        Ok(())
    }
}

/// A connection that sends each write at once.
pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends a request, and returns what its download must be.
pub async fn request(stream: &mut TcpStream, key: u16, upload: u32, download: u32) -> io::Result<Content> {
    let head = [key.into(), upload, download].map(u32::to_be_bytes);
    stream.write_all(head.as_flattened()).await?;

    let mut content = Content(key.into());
    content.write(stream, upload as usize).await?;
    Ok(content)
}

/// A request and its whole answer.
pub async fn call(stream: &mut TcpStream, key: u16, upload: u32, download: u32) -> io::Result<()> {
    let mut content = request(stream, key, upload, download).await?;
    content.read(stream, download as usize).await
}

/// How long `work` takes.
pub async fn timed(work: impl Future<Output = io::Result<()>>) -> io::Result<Duration> {
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed())
}

/// Opens `count` connections, `at_once` at a time, and uses each for one call.
pub async fn open_all(address: SocketAddr, count: usize, at_once: usize) -> io::Result<Vec<TcpStream>> {
    let one = async |_| {
        let mut stream = connect(address).await?;
        call(&mut stream, 0, 1, 1).await?;
        Ok(stream)
    };
    stream::iter(0..count)
        .map(one)
        .buffer_unordered(at_once)
        .try_collect()
        .await
}

/// Calls on a new connection. Returns the number of the node that answers.
pub(crate) async fn serving_node(address: SocketAddr) -> io::Result<u8> {
    let mut stream = connect(address).await?;
    request(&mut stream, NODE_KEY, 0, 0).await?;
    stream.read_u8().await
}

/// Answers the requests of one connection.
pub(crate) async fn answer(mut stream: TcpStream, node: u8) -> io::Result<()> {
    loop {
        let mut head = [[0; 4]; 3];
        stream.read_exact(head.as_flattened_mut()).await?;
        let [key, upload, download] = head.map(|number| u32::from_be_bytes(number) as usize);

        let mut content = Content(key);
        content.read(&mut stream, upload).await?;
        content.write(&mut stream, download).await?;

        if key == usize::from(NODE_KEY) {
            stream.write_u8(node).await?;
        }
        if key == usize::from(RESET_KEY) {
            return stream.set_zero_linger();
        }
    }
}
