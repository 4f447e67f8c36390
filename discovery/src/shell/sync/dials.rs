//! Connects to the brokers one after another, without waiting for one that does not respond (RFC 8305, *Happy Eyeballs*). The
//! lease would expire during a full connection timeout.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tombolo_daemon::seam::net::{Network, Stream};

use crate::shell::broker_channel::{ConnectError, with_timeout};

/// Time without a response before the next broker is dialled in parallel (RFC 8305 §8). An overloaded broker is not affected,
/// because its kernel accepts the connection.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

type Answer = (SocketAddr, Result<Stream, ConnectError>);

/// One round of connection attempts over all brokers.
pub(super) struct Dials {
    network: Arc<dyn Network>,
    queued: VecDeque<SocketAddr>,
    attempts: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// The brokers of the current attempts.
    dialled: Vec<SocketAddr>,
    /// Brokers that were tried. They get another attempt while the remaining ones do not respond.
    tried: VecDeque<SocketAddr>,
    /// How long to wait for the remaining attempts. Doubles each time, so that the round ends.
    remaining_delay: Duration,
}

impl Dials {
    /// Starts a round in the order of `brokers`.
    pub(super) fn new(network: Arc<dyn Network>, brokers: Vec<SocketAddr>) -> Self {
        Self {
            network,
            queued: brokers.into(),
            attempts: FuturesUnordered::new(),
            dialled: Vec::new(),
            tried: VecDeque::new(),
            remaining_delay: ATTEMPT_DELAY,
        }
    }

    /// The result of the next attempt that completes. None at the end of the round.
    pub(super) async fn next(&mut self) -> Option<Answer> {
        self.dial_one();
        loop {
            let is_last = self.queued.is_empty();
            let delay = if is_last {
                self.remaining_delay
            } else {
                ATTEMPT_DELAY
            };
            let Ok(answer) = timeout(delay, self.attempts.next()).await else {
                if is_last {
                    self.remaining_delay *= 2;
                    self.queued.append(&mut self.tried);
                }
                self.dial_one();
                continue;
            };
            let (broker, answer) = answer?;
            self.dialled.retain(|dialled| *dialled != broker);
            self.tried.push_back(broker);
            if answer.is_ok() {
                // The session uses this connection. Cancel the other attempts and queue their brokers again.
                self.attempts.clear();
                self.queued.extend(self.dialled.drain(..));
            }
            return Some((broker, answer));
        }
    }

    fn dial_one(&mut self) {
        let Some(broker) = self.queued.pop_front() else {
            return;
        };
        let dial = self.network.dial(broker);
        let connected = with_timeout(async move { dial.await.map_err(ConnectError::Dial) });
        self.attempts
            .push(Box::pin(async move { (broker, connected.await) }));
        self.dialled.push(broker);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::io::ErrorKind;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::net::UnixStream;
    use tokio::time::Instant;
    use tombolo_test_seams::FaultyNetwork;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unresponsive_broker_does_not_delay_the_others_and_is_tried_again() {
        let [silent, closed, good] = [1, 2, 3].map(|host| SocketAddr::from(([192, 0, 2, host], 7400)));
        let is_listening = Arc::new(AtomicBool::new(true));
        let network = FaultyNetwork::dialling({
            let is_listening = Arc::clone(&is_listening);
            move |peer| {
                if peer == silent {
                    return Some(Box::pin(pending()));
                }

                let answer = if peer == good && is_listening.load(Ordering::Relaxed) {
                    UnixStream::pair().map(|(near, _)| Stream::Unix(near))
                } else {
                    Err(ErrorKind::ConnectionRefused.into())
                };
                Some(Box::pin(ready(answer)))
            }
        });
        let mut dials = Dials::new(Arc::new(network), vec![silent, closed, good]);
        let begun = Instant::now();
        let (broker, answer) = dials.next().await.unwrap();
        assert!(broker == closed && answer.is_err(), "{broker} {answer:?}");
        let (broker, answer) = dials.next().await.unwrap();
        assert!(broker == good && answer.is_ok(), "{broker} {answer:?}");
        let took = begun.elapsed();
        assert!(took >= ATTEMPT_DELAY && took < 8 * ATTEMPT_DELAY, "{took:?}");
        assert_eq!(dials.queued, [silent], "the silent broker is tried again later");
        let begun = Instant::now();
        assert_eq!(dials.next().await.unwrap().0, closed);
        let (broker, answer) = dials.next().await.unwrap();
        assert!(broker == good && answer.is_ok(), "{broker} {answer:?}");
        let took = begun.elapsed();
        assert!(
            took < 8 * ATTEMPT_DELAY,
            "the silent broker does not delay the second attempt: {took:?}"
        );
        is_listening.store(false, Ordering::Relaxed);
        let mut turns = 0;
        while let Some((broker, answer)) = dials.next().await {
            assert!(answer.is_err(), "{broker}");
            turns += 1;
        }
        assert!(turns < 10, "the round ends");
    }
}
