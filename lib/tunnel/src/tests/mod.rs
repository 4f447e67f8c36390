//! Two clusters on the loopback interface, with real certificates. Each test runs on both transports.

mod arrivals;
mod credit;
mod floods;
mod flows;
mod hostile;
mod identity;
mod leaving;
mod lifecycle;
mod silent_peer;
mod site;
mod udp;
mod udp_share;

/// Creates one test per function and transport, with a timeout.
macro_rules! on_both_transports {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            use crate::tests::site::{run, TEST_TIMEOUT};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn quic() {
                run(TEST_TIMEOUT, super::$test(crate::Transport::Quic)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn h2() {
                run(TEST_TIMEOUT, super::$test(crate::Transport::H2)).await;
            }
        }
    )+};
}
pub(crate) use on_both_transports;
