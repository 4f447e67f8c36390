//! Network clients: TCP, HTTP and UDP.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use crate::wait::time_limit;

/// Long enough for a failover.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends `GET /` on a new connection and returns the body.
///
/// # Errors
/// If the connection fails.
pub fn http_get(address: SocketAddr) -> io::Result<String> {
    http_get_within(address, time_limit(TIMEOUT))
}

/// Like [`http_get`], with another time limit.
///
/// # Errors
/// If the connection fails.
pub fn http_get_within(address: SocketAddr, limit: Duration) -> io::Result<String> {
    let request = "GET / HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";
    let answer = tcp_bytes(address, request.as_bytes(), limit)?;
    let text = String::from_utf8_lossy(&answer);
    match text.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.trim().to_owned()),
        _ => Err(io::Error::other(format!("not an HTTP answer: {text:?}"))),
    }
}

/// Sends `bytes` on a new connection and reads until the peer closes it.
///
/// # Errors
/// If the connection fails.
pub fn tcp_bytes(address: SocketAddr, bytes: &[u8], limit: Duration) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&address, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    stream.write_all(bytes)?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    Ok(answer)
}

/// Sends a datagram from an address of the same host, and returns the answer.
///
/// # Errors
/// If sending or receiving fails.
pub fn udp_exchange(address: SocketAddr, payload: &[u8]) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(time_limit(TIMEOUT)))?;
    // A connected socket takes answers only from `address`, and learns at once that nothing listens there.
    socket.connect(address)?;
    socket.send(payload)?;

    let mut buffer = vec![0; 65_535];
    let len = socket.recv(&mut buffer)?;
    buffer.truncate(len);
    Ok(buffer)
}
