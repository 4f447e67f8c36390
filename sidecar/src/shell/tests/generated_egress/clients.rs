//! The application of the pod.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use nix::unistd::{Uid, setfsuid};
use rustls::{ClientConnection, StreamOwned};

use super::outside::Outside;
use super::plan::{Call, HTTP, Message, NAMES, Plan, SMTP};
use crate::shell::tests::egress::APPLICATION_UID;

/// Longer than the sidecar waits before it connects for a silent client.
const LATE: Duration = Duration::from_millis(400);

/// Longer than the sidecar waits before it refuses a silent client.
const PATIENCE: Duration = Duration::from_secs(15);

/// Whether a server has answered, for each message.
pub(super) fn call(plan: &Plan, call: &Call, outside: &Outside) -> Vec<bool> {
    setfsuid(Uid::from_raw(APPLICATION_UID));
    let socket = TcpStream::connect(plan.address(call)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    if call.is_late {
        #[expect(clippy::disallowed_methods, reason = "the pause is the input")]
        std::thread::sleep(LATE);
    }

    if !call.has_own_tls {
        return converse(call, socket);
    }
    let name = NAMES[call.messages[0].site].try_into().unwrap();
    let session = ClientConnection::new(outside.client_config(), name).unwrap();
    converse(call, StreamOwned::new(session, socket))
}

/// A proxy would change the spaces of this request, and drop a header.
pub(super) fn text(call: &Call, message: &Message) -> String {
    let token = message.token;

    match call.port {
        HTTP => format!(
            "GET /{token} HTTP/1.1\r\nhOsT:  {}\r\nKeep-Alive: timeout=9\r\n\r\n",
            NAMES[message.site]
        ),
        _ => format!("AUTH /{token} \r\n"),
    }
}

fn converse(call: &Call, stream: impl Read + Write) -> Vec<bool> {
    let mut stream = BufReader::new(stream);
    let mut exchange = |message: &Message| -> io::Result<bool> {
        if call.port == SMTP && line(&mut stream)? != "220\r\n" {
            return Ok(false);
        }
        stream.get_mut().write_all(text(call, message).as_bytes())?;

        match call.port {
            HTTP => response(&mut stream),
            _ => Ok(line(&mut stream)? == "OK\r\n"),
        }
    };

    // An error is a call without an answer. The test compares that with its expectation.
    call.messages
        .iter()
        .map(|message| exchange(message).unwrap_or(false))
        .collect()
}

fn response(stream: &mut impl BufRead) -> io::Result<bool> {
    let status = line(stream)?;
    let mut length = 0;

    loop {
        let field = line(stream)?.to_lowercase();
        if field.trim().is_empty() {
            break;
        }
        if let Some(value) = field.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }

    stream.read_exact(&mut vec![0; length])?;
    Ok(status.contains(" 200 "))
}

fn line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    stream.read_line(&mut line)?;
    Ok(line)
}
