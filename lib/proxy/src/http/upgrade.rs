//! Connections that carry another protocol after an upgrade or a CONNECT.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tombolo_daemon::seam::net::Stream;

use crate::codec::h1::connection::join;
use crate::flow::detect::{Guess, guess};
use crate::stream::send;
use crate::upstream::connection::Http1;

/// Size of a read while the first bytes of a tunnel are checked.
const READ_SIZE: usize = 16 * 1024;

/// Copies between client and backend until both have ended. `from_client` was read already.
pub(super) async fn relay(
    mut client: Stream,
    mut from_client: BytesMut,
    backend: Http1,
    refuses_requests: bool,
) -> io::Result<()> {
    let (mut backend, from_backend) = join(backend.reader, backend.writer);
    backend.reset_on_drop(true)?;
    send(&mut client, &from_backend).await?;
    if refuses_requests {
        refuse_requests(&mut client, &mut from_client, &mut backend).await?;
    }

    send(&mut backend, &from_client).await?;
    tombolo_daemon::relay::relay(&mut client, &mut backend, |_, _| {}).await?;
    client.reset_on_drop(false)?;
    backend.reset_on_drop(false)
}

/// Fails if the client's first bytes are HTTP. Many servers answer 200 to any method, and read on. Their next
/// requests would pass no rule.
async fn refuse_requests(client: &mut Stream, first: &mut BytesMut, backend: &mut Stream) -> io::Result<()> {
    let mut from_backend = BytesMut::new();
    let mut is_open = true;

    loop {
        match guess(first, true) {
            Some(Guess::Http1 | Guess::Http2) => {
                return Err(io::Error::other(
                    "requests within a CONNECT would avoid the policies of the service",
                ));
            }
            Some(Guess::Mtls | Guess::Tls | Guess::Other) => return Ok(()),
            None => {}
        }

        first.reserve(READ_SIZE);
        from_backend.reserve(READ_SIZE);

        tokio::select! {
            read = client.read_buf(first) => if read? == 0 {
                // Some servers take an unfinished line as a request.
                return if first.is_empty() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            },
            read = backend.read_buf(&mut from_backend), if is_open => if read? == 0 {
                is_open = false;
                client.shutdown().await?;
            },
        }

        if !from_backend.is_empty() {
            send(client, &from_backend.split()).await?;
        }
    }
}
