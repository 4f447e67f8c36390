//! Test backends that answer with their name.

use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::AbortHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tombolo_proxy::transport::mtls::ALPN;
use tombolo_trust::Permit;
use tombolo_tunnel::LocalIdentity;
use tombolo_wire::{frame, v1};

/// Reads until the client half-closes, then answers with `name:` and the received bytes. This tests both
/// half-closes.
pub(crate) async fn tcp(address: SocketAddr, name: &'static str) -> AbortHandle {
    let listener = TcpListener::bind(address).await.unwrap();
    let serve = async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(answer(stream, name));
        }
    };
    tokio::spawn(serve).abort_handle()
}

/// The same backend behind a sidecar that accepts only mTLS.
pub(crate) async fn mtls(address: SocketAddr, name: &'static str, identity: &LocalIdentity) {
    let listener = TcpListener::bind(address).await.unwrap();
    let sidecar = TlsAcceptor::from(identity.server_tls(Permit::AnyMember, &[ALPN]));
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok((stream, _)) = accept(&sidecar, stream).await {
                tokio::spawn(answer(stream, name));
            }
        }
    });
}

/// A sidecar that answers with the caller that the gateway names, followed by the pod if there is one.
pub(crate) async fn naming_callers(address: SocketAddr, identity: &LocalIdentity) {
    let listener = TcpListener::bind(address).await.unwrap();
    let sidecar = TlsAcceptor::from(identity.server_tls(Permit::AnyMember, &[ALPN]));
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (stream, named) = accept(&sidecar, stream).await.unwrap();
            let name = format!("{} {}", named.source, named.pod);
            tokio::spawn(async move { answer(stream, name.trim_end()).await });
        }
    });
}

/// Accepts mTLS as a sidecar does: reads the opening, and confirms the connection if the gateway waits for that.
async fn accept(
    sidecar: &TlsAcceptor,
    stream: TcpStream,
) -> std::io::Result<(TlsStream<TcpStream>, v1::Opening)> {
    let mut stream = sidecar.accept(stream).await?;
    let opening: v1::Opening = frame::read(&mut stream).await?;

    if opening.content() == v1::opening::Content::ConfirmedConnection {
        stream.write_u8(1).await?;
        stream.flush().await?;
    }
    Ok((stream, opening))
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, name: &str) {
    let mut received = Vec::new();
    if stream.read_to_end(&mut received).await.is_ok() {
        let answer = [name.as_bytes(), b":", &received].concat();
        // The client may be gone; its test checks that if it matters.
        if stream.write_all(&answer).await.is_ok() {
            drop(stream.shutdown().await);
        }
    }
}

/// Answers each datagram with `name:` and the payload.
pub(crate) async fn udp(address: SocketAddr, name: &'static str) -> AbortHandle {
    let socket = UdpSocket::bind(address).await.unwrap();
    let serve = async move {
        let mut buffer = vec![0; 65_536];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let answer = [name.as_bytes(), b":", &buffer[..length]].concat();
            socket.send_to(&answer, client).await.unwrap();
        }
    };
    tokio::spawn(serve).abort_handle()
}

/// Sends `question` and returns the whole answer.
pub(crate) async fn ask(address: SocketAddr, question: &str) -> std::io::Result<String> {
    ask_over(TcpStream::connect(address).await?, question).await
}

/// The same over an open connection.
pub(crate) async fn ask_over(mut stream: TcpStream, question: &str) -> std::io::Result<String> {
    stream.write_all(question.as_bytes()).await?;
    stream.shutdown().await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}
