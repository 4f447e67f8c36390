//! A server can keep state for a connection. So a client's requests arrive on one, until that has really failed.

use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{Request, Response};
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tombolo_test_support::eventually;

use super::Check;
use super::peer::{self, GET, POST, Server, TIMEOUT, ask_over, connect};
use crate::transparency::lab::{Lab, Running, Service, Way};

pub(super) const CASES: &[fn(&mut Lab) -> Check] = &[
    a_busy_channel_arrives_on_one_connection,
    a_busy_http1_client_arrives_on_one_connection,
    a_goaway_fails_no_call,
    a_client_of_a_gateway_learns_the_limit_of_streams,
    waiting_calls_survive_goaways,
    a_call_that_is_cancelled_while_it_waits_reaches_no_server,
    cancelled_calls_replace_no_connection,
    watches_block_no_plain_request,
    timeouts_replace_a_frozen_connection,
    a_refused_upload_is_refused_to_its_client,
    the_reset_of_a_denied_upload_reaches_its_server,
    single_errors_move_no_client_of_a_gateway,
    unready_pods_keep_their_connections,
];

/// Longer than a proxy waits for any answer on a connection before it doubts the pod.
const QUIET: Duration = Duration::from_millis(2_500);

/// The time for a call at the server. A burst then has many calls open.
const WORK: Duration = Duration::from_millis(10);

/// The bytes that a server takes of a stream before it reads them (RFC 9113 §6.9.2).
const WINDOW: usize = 65_535;

/// Runs `case` against a new gRPC server on each of `ways`. The server allows so many `streams` on a connection.
fn on_channels(
    lab: &mut Lab,
    ways: &[Way],
    streams: u32,
    case: impl AsyncFn(Channel, Way) + 'static,
) -> Check {
    let services: Vec<Service> = ways.iter().map(|way| lab.service(*way, "grpc", 1)).collect();

    Box::new(move |lab| {
        let run = async |service: &Service| {
            let listener = TcpListener::bind(service.servers[0])
                .await
                .expect("the address is free");
            tokio::spawn(accept(listener, streams));
            case(Channel::open(lab.address(service)).await, service.way).await;
        };
        let all = async { timeout(TIMEOUT, join_all(services.iter().map(run))).await };

        Runtime::new()
            .expect("the runtime starts")
            .block_on(all)
            .expect("all calls end");
    })
}

fn a_busy_channel_arrives_on_one_connection(lab: &mut Lab) -> Check {
    let ways = [Way::Direct, Way::Gateways, Way::Far];
    let [many, few] = [1_000, 4].map(|streams| {
        on_channels(lab, &ways, streams, async |channel, way| {
            let first = channel.call("/call").await;
            let _quiet = channel.begin("/quiet", Bytes::new()).await;
            sleep(QUIET).await;

            let burst = join_all((0..200).map(|_| channel.call("/call"))).await;
            assert!(
                first.is_ok() && burst.iter().all(|one| *one == first),
                "{way:?}: {first:?}, {burst:?}"
            );
        })
    });

    Box::new(|lab| {
        many(lab);
        few(lab);
    })
}

fn a_busy_http1_client_arrives_on_one_connection(lab: &mut Lab) -> Check {
    let services = [Way::Direct, Way::Gateways].map(|way| lab.service(way, "http", 1));

    Box::new(move |lab| {
        for service in services {
            let _server = Server::start(service.servers[0], |stream| {
                let client = stream.peer_addr()?.to_string();
                loop {
                    peer::read_head(stream)?;
                    write!(
                        stream,
                        "HTTP/1.1 200 X\r\nContent-Length: {}\r\n\r\n{client}",
                        client.len()
                    )?;
                    stream.set_nodelay(true)?;
                }
            });

            let mut client = connect(lab.address(&service));
            let first = ask_over(&mut client, GET).text();
            for method in ["GET", "POST", "PUT", "DELETE"].repeat(25) {
                let request = format!("{method} / HTTP/1.1\r\nHost: app\r\nContent-Length: 0\r\n\r\n");
                assert_eq!(
                    ask_over(&mut client, request.as_bytes()).text(),
                    first,
                    "{:?}",
                    service.way
                );
            }
        }
    })
}

/// The client of a gateway gets the GOAWAY, and connects again. That of a sidecar notices nothing.
fn a_goaway_fails_no_call(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Direct, Way::Gateways, Way::Far],
        100,
        async |mut channel, way| {
            let first = channel.call("/call").await;
            let _quiet = channel.begin("/quiet", Bytes::new()).await;
            assert_eq!(channel.call("/goaway").await, first, "{way:?}");

            loop {
                match channel.call("/call").await {
                    Err(Reason::NO_ERROR | Reason::REFUSED_STREAM) => {
                        channel = Channel::open(channel.address).await
                    }
                    next if next == first => {}
                    next => return assert!(next.is_ok(), "{way:?}: {next:?}"),
                }
            }
        },
    )
}

/// So the client decides whether a further call waits or gets another connection.
fn a_client_of_a_gateway_learns_the_limit_of_streams(lab: &mut Lab) -> Check {
    on_channels(lab, &[Way::Direct, Way::Gateways], 250, async |channel, way| {
        assert!(channel.call("/call").await.is_ok(), "{way:?}");
        assert_eq!(channel.sender.current_max_send_streams(), 250, "{way:?}");
    })
}

/// Each connection ends after a few calls, so the last calls wait on many connections.
fn waiting_calls_survive_goaways(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Gateways, Way::One, Way::Far],
        2,
        async |channel, way| {
            let burst = join_all((0..30).map(|_| channel.call("/goaway"))).await;
            assert!(burst.iter().all(Result::is_ok), "{way:?}: {burst:?}");
        },
    )
}

/// The cancelled calls would freeze the connection.
fn a_call_that_is_cancelled_while_it_waits_reaches_no_server(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Gateways, Way::One, Way::Far],
        1,
        async |channel, way| {
            let first = channel.call("/call").await;
            let quiet = channel.begin("/quiet", Bytes::new()).await;
            let cancelled = timeout(QUIET / 10, join_all((0..20).map(|_| channel.call("/freeze")))).await;
            assert!(cancelled.is_err(), "{way:?}: {cancelled:?}");

            // This one waits behind them, so their cancellation has passed all proxies when the stream ends.
            assert!(
                timeout(QUIET / 10, channel.call("/call")).await.is_err(),
                "{way:?}"
            );
            drop(quiet);
            assert_eq!(channel.call("/call").await, first, "{way:?}");
        },
    )
}

fn cancelled_calls_replace_no_connection(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Direct, Way::Gateways, Way::Far],
        100,
        async |channel, way| {
            let first = channel.call("/call").await;
            let cancelled = timeout(QUIET / 50, join_all((0..3).map(|_| channel.call("/quiet")))).await;
            assert!(cancelled.is_err(), "{way:?}: {cancelled:?}");

            sleep(QUIET).await;
            assert_eq!(channel.call("/call").await, first, "{way:?}");
        },
    )
}

/// Directly, most clients of plain HTTP/2 open a second connection when the first one is full.
fn watches_block_no_plain_request(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Gateways, Way::One, Way::Far],
        1,
        async |channel, way| {
            assert!(channel.call("/call").await.is_ok(), "{way:?}");
            let _watch = channel.begin("/quiet", Bytes::new()).await;

            let request = Request::get("http://app/call").body(()).expect("a valid request");
            let mut sender = channel.sender.clone().ready().await.expect("the channel is open");
            let (response, _) = sender.send_request(request, true).expect("it is sent");
            assert!(
                response.await.is_ok_and(|response| response.status() == 200),
                "{way:?}"
            );
        },
    )
}

/// A client's own keepalive would find the frozen server, but a proxy answers its pings.
fn timeouts_replace_a_frozen_connection(lab: &mut Lab) -> Check {
    on_channels(lab, &[Way::Gateways, Way::Far], 100, async |channel, way| {
        let first = channel.call("/call").await;
        let _quiet = channel.begin("/quiet", Bytes::new()).await;
        assert_eq!(channel.call("/freeze").await, first, "{way:?}");

        loop {
            if let Ok(next) = timeout(QUIET / 5, channel.call("/call")).await {
                return assert!(next.is_ok() && next != first, "{way:?}: {next:?}");
            }
        }
    })
}

/// The body is too long for a proxy to send it again.
fn a_refused_upload_is_refused_to_its_client(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Direct, Way::Gateways, Way::One, Way::Far],
        100,
        async |channel, way| {
            let response = channel
                .begin("/refuse", vec![0; 100_000].into())
                .await
                .expect("it is sent");
            let reason = response.await.err().and_then(|error| error.reason());

            assert_eq!(reason, Some(Reason::REFUSED_STREAM), "{way:?}");
        },
    )
}

/// The server allows one stream, so the last call passes only after the reset.
fn the_reset_of_a_denied_upload_reaches_its_server(lab: &mut Lab) -> Check {
    on_channels(
        lab,
        &[Way::Direct, Way::Gateways, Way::One, Way::Far],
        1,
        async |channel, way| {
            let first = channel.call("/call").await;
            let (response, mut upload) = channel.open_stream("/deny").await.expect("it is sent");
            upload
                .send_data(vec![0; 4 * WINDOW].into(), false)
                .expect("it is sent");

            response.await.expect("the server answers");
            upload.send_reset(Reason::CANCEL);
            assert_eq!(channel.call("/call").await, first, "{way:?}");
        },
    )
}

/// Each pod answers with its number, and with the status in the path.
fn numbered(service: &Service) -> Vec<Server> {
    let start = |(number, address): (usize, &SocketAddr)| {
        Server::start(*address, move |stream| {
            loop {
                let head = peer::read_head(stream)?;
                let status = str::from_utf8(&head[5..8]).map_or(200, |path| path.parse().unwrap_or(200));
                stream.write_all(
                    format!("HTTP/1.1 {status} X\r\nContent-Length: 1\r\n\r\n{number}").as_bytes(),
                )?;
            }
        })
    };
    service.servers.iter().enumerate().map(start).collect()
}

fn single_errors_move_no_client_of_a_gateway(lab: &mut Lab) -> Check {
    let service = lab.service(Way::Gateways, "http", 4);

    Box::new(move |lab| {
        let _servers = numbered(&service);
        let mut client = connect(lab.address(&service));
        let first = ask_over(&mut client, GET).text();

        for status in [500, 200, 404, 404, 200, 200].repeat(10) {
            let request = format!("GET /{status} HTTP/1.1\r\nHost: app\r\n\r\n");
            let response = ask_over(&mut client, request.as_bytes());
            assert_eq!((response.status, response.text()), (status, first.clone()));
        }
    })
}

fn unready_pods_keep_their_connections(lab: &mut Lab) -> Check {
    let services = [Way::Gateways, Way::One, Way::Far].map(|way| lab.service(way, "http", 2));

    Box::new(move |lab| {
        for service in &services {
            let _servers = numbered(service);
            let mut client = connect(lab.address(service));
            assert_eq!(ask_over(&mut client, GET).status, 200);

            lab.make_unready(&[service]);
            eventually(TIMEOUT, "a new client reaches no pod", || {
                !serves_new_client(lab, service)
            });
            for request in [GET, POST].repeat(5) {
                assert_eq!(ask_over(&mut client, request).status, 200, "{:?}", service.way);
            }
        }
    })
}

/// A POST of a new client gets a new connection, so it takes none from another client.
fn serves_new_client(lab: &Running, service: &Service) -> bool {
    let ask = || {
        let mut client = std::net::TcpStream::connect(lab.address(service))?;
        client.write_all(POST)?;
        peer::Response::read(&mut client)
    };
    ask().is_ok_and(|response| response.status == 200)
}

/// An HTTP/2 connection of a gRPC client.
#[derive(Debug)]
struct Channel {
    address: SocketAddr,
    sender: SendRequest<Bytes>,
}

impl Channel {
    async fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.expect("the address listens");
        let (sender, connection) = h2::client::handshake(stream)
            .await
            .expect("the handshake succeeds");
        tokio::spawn(connection);

        Self { address, sender }
    }

    async fn open_stream(&self, path: &str) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        let request = Request::post(format!("http://app{path}")).header("content-type", "application/grpc");
        let request = request.body(()).expect("a valid request");

        self.sender.clone().ready().await?.send_request(request, false)
    }

    async fn begin(&self, path: &str, body: Bytes) -> Result<ResponseFuture, h2::Error> {
        let (response, mut stream) = self.open_stream(path).await?;
        stream.send_data(body, true)?;
        Ok(response)
    }

    /// Returns the number of the server's connection on which the call has arrived.
    async fn call(&self, path: &str) -> Result<usize, Reason> {
        let response = async { self.begin(path, Bytes::new()).await?.await }.await;
        let response = response.map_err(|error| error.reason().unwrap_or(Reason::INTERNAL_ERROR))?;

        let number = response
            .headers()
            .get("x-connection")
            .and_then(|number| number.to_str().ok()?.parse().ok());
        number.ok_or(Reason::PROTOCOL_ERROR)
    }
}

async fn accept(listener: TcpListener, streams: u32) {
    let mut count = 0;

    while let Ok((stream, _)) = listener.accept().await {
        count += 1;
        tokio::spawn(serve(stream, count, streams));
    }
}

/// The path of a call says what it does to its connection.
async fn serve(stream: TcpStream, number: usize, streams: u32) -> io::Result<()> {
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(streams)
        .handshake(stream);
    let mut connection = handshake.await.map_err(io::Error::other)?;
    let mut unanswered = Vec::new();
    let mut is_frozen = false;

    while let Some(Ok((request, respond))) = poll_fn(|cx| connection.poll_accept(cx)).await {
        match request.uri().path() {
            path if is_frozen || path == "/quiet" => unanswered.push((request, respond)),
            "/refuse" => drop(tokio::spawn(refuse(request, respond))),
            "/deny" => drop(tokio::spawn(deny(request, respond))),
            path => {
                is_frozen = path == "/freeze";
                if path == "/goaway" {
                    connection.graceful_shutdown();
                }
                tokio::spawn(answer(request, respond, number));
            }
        }
    }
    Ok(())
}

async fn read_body(request: Request<h2::RecvStream>) -> Result<(), h2::Error> {
    let mut body = request.into_body();

    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
    }
    Ok(())
}

async fn refuse(request: Request<h2::RecvStream>, mut respond: SendResponse<Bytes>) -> Result<(), h2::Error> {
    read_body(request).await?;
    respond.send_reset(Reason::REFUSED_STREAM);
    Ok(())
}

/// Answers when the upload is blocked, and leaves the reset to the client.
async fn deny(request: Request<h2::RecvStream>, mut respond: SendResponse<Bytes>) -> Result<(), h2::Error> {
    let mut body = request.into_body();
    let mut received = 0;
    while received < WINDOW
        && let Some(data) = body.data().await
    {
        received += data?.len();
    }

    let response = Response::builder().header("grpc-status", 7).body(());
    let mut stream = respond.send_response(response.expect("a valid response"), true)?;
    poll_fn(|cx| stream.poll_reset(cx)).await.map(drop)
}

async fn answer(
    request: Request<h2::RecvStream>,
    mut respond: SendResponse<Bytes>,
    number: usize,
) -> Result<(), h2::Error> {
    read_body(request).await?;
    sleep(WORK).await;

    let response = Response::builder()
        .header("grpc-status", 0)
        .header("x-connection", number);
    respond
        .send_response(response.body(()).expect("a valid response"), true)
        .map(drop)
}
