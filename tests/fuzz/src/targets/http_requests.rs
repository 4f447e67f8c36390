//! HTTP/1 requests on their way through a sidecar, compared with hyper.
//!
//! - A backend reads one request where the sidecar has read one. Nothing is hidden in it (request smuggling).
//! - The backend gets the method, address, headers and body that it would have read without the sidecar.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::runtime::{Builder, Runtime};

use crate::Target;

/// A head with all of its fields, and a short body.
pub const TARGET: Target = Target {
    name: "http_requests",
    run,
    input_max: 16 * 1024,
    memory_max: 4 << 20,
};

/// Headers that belong to a connection, or that the sidecar writes again.
const OF_CONNECTION: [&str; 9] = [
    "connection",
    "content-length",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// A request as a server reads it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Read {
    method: String,
    path: String,
    headers: Vec<(String, Vec<u8>)>,
    body: Bytes,
}

fn run(input: &[u8]) {
    thread_local! {
        static RUNTIME: Runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    }
    let Some(forwarded) = tombolo_proxy::codec::forwarded(input) else {
        return;
    };
    RUNTIME.with(|runtime| {
        let received = runtime.block_on(requests(&forwarded));
        assert!(
            received.len() <= 1,
            "the backend reads several requests: {received:?}"
        );
        // Without the sidecar, the server may refuse the request. It then may refuse it from the sidecar, too.
        let Some(sent) = runtime.block_on(requests(input)).into_iter().next() else {
            return;
        };
        let Some(received) = received.into_iter().next() else {
            panic!("the backend refuses {:?}", String::from_utf8_lossy(&forwarded));
        };
        assert_eq!(
            (&received.method, &received.path, &received.body),
            (&sent.method, &sent.path, &sent.body)
        );
        let named: Vec<String> = named_by_connection(&sent.headers);
        let expected = sent.headers.iter().filter(|(name, _)| !named.contains(name));
        let is_kept = |(name, _): &&(String, Vec<u8>)| !OF_CONNECTION.contains(&name.as_str());
        let expected: Vec<_> = expected.filter(is_kept).collect();
        let received: Vec<_> = received.headers.iter().filter(is_kept).collect();
        assert_eq!(received, expected);
    });
}

/// The headers that `Connection` names. They end at the sidecar.
fn named_by_connection(headers: &[(String, Vec<u8>)]) -> Vec<String> {
    let values = headers.iter().filter(|(name, _)| name == "connection");
    let names = values.flat_map(|(_, value)| value.split(|byte| *byte == b','));
    names
        .map(|name| String::from_utf8_lossy(name).trim().to_ascii_lowercase())
        .collect()
}

/// The complete requests that hyper reads from `bytes`.
async fn requests(bytes: &[u8]) -> Vec<Read> {
    let (mut client, server) = tokio::io::duplex(2 * TARGET.input_max);
    client.write_all(bytes).await.expect("the bytes fit");
    client.shutdown().await.expect("the pipe is open");
    let read = Rc::new(RefCell::new(Vec::new()));
    let answer = service_fn(|request: Request<Incoming>| {
        let read = Rc::clone(&read);
        async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await else {
                return Ok(Response::new(Empty::<Bytes>::new()));
            };
            let headers = head.headers.iter();
            read.borrow_mut().push(Read {
                method: head.method.to_string(),
                path: head
                    .uri
                    .path_and_query()
                    .map(ToString::to_string)
                    .unwrap_or_default(),
                headers: headers
                    .map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()))
                    .collect(),
                body: body.to_bytes(),
            });
            Ok::<_, Infallible>(Response::new(Empty::new()))
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .half_close(true)
        .max_headers(200)
        .serve_connection(TokioIo::new(server), answer);
    // What hyper refuses ends the connection with an error.
    let _refused = connection.await.is_err();
    drop(client);
    read.take()
}
