//! HTTP/2 servers that freeze, or that stop reading their uploads.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Ping, PingPong, Reason, SendStream};
use http::{Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tombolo_test_support::{HANG_LIMIT, within};

use super::Check;
use super::peer::TIMEOUT;
use crate::transparency::lab::{Lab, Service, Way};

/// A client pings after so long without a frame.
const KEEPALIVE_TIME: Duration = Duration::from_secs(2);

/// The size of a stalled upload is above all windows on its way.
static UPLOAD: [u8; 4 << 20] = [0; 4 << 20];

const CHANNELS: usize = 20;
const UPLOADS: usize = 250;

/// The manual's worst case, in MiB, for the gateways of the client and of the server. The first has all requests open at once, and
/// keeps the start of each for another try.
const MEMORY_MAX: [usize; 2] = [512 + 64 + CHANNELS * UPLOADS * 100 / 1024, 512 + 64];

/// What the server does and has seen.
#[derive(Debug, Clone)]
struct Server {
    is_frozen: watch::Sender<bool>,
    /// The calls to `/stall`, which it neither reads nor answers.
    stalled: watch::Sender<usize>,
    /// It reads so many other uploads at once.
    workers: Arc<Semaphore>,
}

/// A gRPC client.
struct Channel {
    sender: SendRequest<Bytes>,
    pings: PingPong,
    stalled: Vec<(ResponseFuture, SendStream<Bytes>)>,
}

pub(super) fn a_ping_is_answered_only_while_the_server_runs(lab: &mut Lab) -> Check {
    let ways = [Way::Direct, Way::One, Way::Pair, Way::Far, Way::Gateways];
    let mut services = Vec::from(ways.map(|way| lab.service(way, "grpc", 1)));
    services.push(capped(lab));

    Box::new(move |lab| {
        let run = async |service: &Service| {
            let server = Server::start(service.servers[0]).await;
            let mut channel = Channel::open(lab.address(service)).await;
            channel.stall(&[]).await;
            server.until_stalled(1).await;

            for _ in 0..2 {
                sleep(KEEPALIVE_TIME).await;
                channel
                    .pings
                    .ping(Ping::opaque())
                    .await
                    .expect("the ping is answered");
            }

            server.is_frozen.send_replace(true);
            sleep(KEEPALIVE_TIME).await;
            let mut ping = Box::pin(channel.pings.ping(Ping::opaque()));
            assert!(timeout(KEEPALIVE_TIME, &mut ping).await.is_err(), "{service:?}");

            server.is_frozen.send_replace(false);
            ping.await.expect("the ping is answered late");
            channel.call().await;
        };

        let all = async { timeout(TIMEOUT, join_all(services.iter().map(run))).await };
        runtime().block_on(all).expect("all pings are answered");
    })
}

pub(super) fn a_frozen_pod_loses_only_its_own_streams(lab: &mut Lab) -> Check {
    let service = lab.service(Way::One, "grpc", 2);

    Box::new(move |lab| {
        let run = async {
            let [healthy, frozen] = [
                Server::start(service.servers[0]).await,
                Server::start(service.servers[1]).await,
            ];
            let mut channel = Channel::open(lab.address(&service)).await;
            let stalled = |server: &Server| *server.stalled.borrow();

            while stalled(&healthy) == 0 || stalled(&frozen) == 0 {
                let next = [stalled(&healthy) + 1, stalled(&frozen) + 1];
                channel.stall(&[]).await;
                tokio::select! {
                    () = healthy.until_stalled(next[0]) => {}
                    () = frozen.until_stalled(next[1]) => {}
                }
            }

            frozen.is_frozen.send_replace(true);
            for _ in 0..2 {
                sleep(KEEPALIVE_TIME).await;
                let ping = timeout(5 * KEEPALIVE_TIME, channel.pings.ping(Ping::opaque())).await;
                assert!(
                    ping.is_ok_and(|pong| pong.is_ok()),
                    "the healthy pod answers for the channel"
                );
            }

            let mut open: FuturesUnordered<_> =
                channel.stalled.iter_mut().map(|(response, _)| response).collect();
            for _ in 0..stalled(&frozen) {
                drop(open.next().await);
            }
            assert!(
                timeout(KEEPALIVE_TIME, open.next()).await.is_err(),
                "the other streams go on"
            );
        };

        let limited = async { timeout(HANG_LIMIT, run).await };
        runtime()
            .block_on(limited)
            .expect("the streams of the frozen pod end");
    })
}

pub(super) fn a_stalled_upload_stops_no_other_call(lab: &mut Lab) -> Check {
    let services = [
        lab.service(Way::Direct, "grpc", 1),
        lab.service(Way::Gateways, "grpc", 1),
        capped(lab),
    ];

    Box::new(move |lab| {
        let run = async |service: &Service| {
            let server = Server::start(service.servers[0]).await;
            let mut channel = Channel::open(lab.address(service)).await;

            for count in 1..=20 {
                channel.stall(&UPLOAD).await;
                server.until_stalled(count).await;
                channel.call().await;
            }

            // Most of these wait unread for a worker, and must not keep the others from theirs.
            join_all((0..100).map(|_| channel.upload(3 << 19))).await;
        };

        let all = async { timeout(2 * HANG_LIMIT, join_all(services.iter().map(run))).await };
        runtime().block_on(all).expect("all calls are answered");
    })
}

pub(super) fn gateways_bound_and_return_their_memory(lab: &mut Lab) -> Check {
    let service = capped(lab);

    Box::new(move |lab| {
        let address = lab.address(&service);
        let before = lab.gateway_memory("VmRSS:");
        let runtime = runtime();

        let resets = watch::Sender::new(Vec::new());
        let stall = async {
            let server = Server::start(service.servers[0]).await;
            for _ in 0..CHANNELS {
                let channel = Channel::open(address).await;
                for _ in 0..UPLOADS {
                    let (response, stream) = channel.begin("/stall", &UPLOAD).await;
                    let resets = resets.clone();
                    tokio::spawn(async move {
                        let _open = stream;
                        let reason = response.await.err().and_then(|error| error.reason());
                        resets.send_modify(|resets| resets.push(reason));
                    });
                }
            }

            // The buffers cannot hold so many megabytes, so the gateways reset most uploads.
            let mut seen = resets.subscribe();
            drop(
                seen.wait_for(|resets| resets.len() >= CHANNELS * UPLOADS / 2)
                    .await,
            );
            assert!(
                resets
                    .borrow()
                    .iter()
                    .all(|reason| *reason == Some(Reason::ENHANCE_YOUR_CALM)),
                "{:?}",
                resets.borrow()
            );
            server.until_stalled(UPLOADS).await;

            // The memory is full when a second adds nothing.
            let mut last = [0; 2];
            while std::mem::replace(&mut last, lab.gateway_memory("VmHWM:")) != last {
                assert!(
                    last.iter().zip(MEMORY_MAX).all(|(size, most)| *size <= most),
                    "{last:?} MiB"
                );
                sleep(Duration::from_secs(1)).await;
            }
            println!("the gateways have grown from {before:?} to {last:?} MiB");

            Channel::open(address).await.call().await;
        };
        runtime
            .block_on(async { timeout(4 * HANG_LIMIT, stall).await })
            .expect("another client is served");

        drop(runtime);
        within(HANG_LIMIT, "the idle gateways return their memory", || {
            let after = lab.gateway_memory("VmRSS:");
            let has_returned = after
                .iter()
                .zip(before)
                .all(|(after, before)| *after <= before + 64);
            has_returned.then_some(()).ok_or(after)
        });
    })
}

/// A service whose requests both gateways read.
fn capped(lab: &mut Lab) -> Service {
    let service = lab.service(Way::Gateways, "grpc", 1);
    lab.cap(&service);
    service
}

fn runtime() -> Runtime {
    Runtime::new().expect("the runtime starts")
}

impl Server {
    async fn start(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("the address is free");
        let server = Self {
            is_frozen: watch::Sender::new(false),
            stalled: watch::Sender::new(0),
            workers: Arc::new(Semaphore::new(4)),
        };

        let accepting = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        });
        server
    }

    async fn until_stalled(&self, count: usize) {
        let mut stalled = self.stalled.subscribe();
        stalled
            .wait_for(|stalled| *stalled >= count)
            .await
            .expect("the server runs");
    }

    async fn serve(self, stream: TcpStream) -> anyhow::Result<()> {
        // As in a gRPC server, unread uploads stop no other call.
        let mut settings = h2::server::Builder::new();
        let mut connection = settings
            .initial_connection_window_size(1 << 30)
            .max_pending_accept_reset_streams(1_000)
            .handshake(stream)
            .await?;
        let mut is_frozen = self.is_frozen.subscribe();
        let mut unanswered = Vec::new();

        loop {
            is_frozen.wait_for(|is_frozen| !is_frozen).await?;
            let accepted = tokio::select! {
                biased;
                _ = is_frozen.changed() => continue,
                accepted = poll_fn(|cx| connection.poll_accept(cx)) => accepted,
            };
            let Some((request, respond)) = accepted.transpose()? else {
                return Ok(());
            };

            if request.uri().path() == "/stall" {
                unanswered.push((request, respond));
                self.stalled.send_modify(|count| *count += 1);
            } else {
                tokio::spawn(answer(request.into_body(), respond, Arc::clone(&self.workers)));
            }
        }
    }
}

async fn answer(
    mut body: h2::RecvStream,
    mut respond: h2::server::SendResponse<Bytes>,
    workers: Arc<Semaphore>,
) -> anyhow::Result<()> {
    let _worker = workers.acquire().await?;
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
    }

    respond.send_response(Response::builder().header("grpc-status", 0).body(())?, true)?;
    Ok(())
}

impl Channel {
    async fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).await.expect("the address listens");
        let (sender, mut connection) = h2::client::handshake(stream)
            .await
            .expect("the handshake succeeds");
        let pings = connection.ping_pong().expect("it is taken once");
        tokio::spawn(connection);

        Self {
            sender,
            pings,
            stalled: Vec::new(),
        }
    }

    async fn begin(&self, path: &str, body: &'static [u8]) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://app{path}")).header("content-type", "application/grpc");
        let request = request.body(()).expect("a valid request");

        let mut sender = self.sender.clone().ready().await.expect("the connection is open");
        let (response, mut stream) = sender.send_request(request, false).expect("it is sent");
        stream
            .send_data(Bytes::from_static(body), true)
            .expect("it is queued");
        (response, stream)
    }

    async fn stall(&mut self, body: &'static [u8]) {
        let call = self.begin("/stall", body).await;
        self.stalled.push(call);
    }

    /// Uploads 200 KB, and expects an answer.
    async fn call(&self) {
        self.upload(200_000).await;
    }

    async fn upload(&self, size: usize) {
        let (response, _stream) = self.begin("/call", &UPLOAD[..size]).await;
        let response = response.await.expect("the server answers");
        assert_eq!(response.headers()["grpc-status"], "0", "{response:?}");
    }
}
