//! Two clusters on the loopback interface, with real certificates. Each test runs on both transports.

mod arrivals;
mod credit;
mod floods;
mod flows;
mod hostile;
mod identity;
mod late_writes;
mod leaving;
mod lifecycle;
mod silent_peer;
mod site;
mod udp;
mod udp_share;

/// Creates one test per function and transport, with a timeout. With `two_threads`, the tasks run in parallel and on the real
/// clock. That is for tests that depend on no short timer.
macro_rules! on_both_transports {
    (two_threads: $($test:ident),+ $(,)?) => {$(
        mod $test {
            use crate::tests::site::in_time;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn quic() {
                in_time(super::$test(crate::Transport::Quic)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn h2() {
                in_time(super::$test(crate::Transport::H2)).await;
            }
        }
    )+};
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            use crate::tests::site::run;

            #[tokio::test]
            async fn quic() {
                run(super::$test(crate::Transport::Quic)).await;
            }

            #[tokio::test]
            async fn h2() {
                run(super::$test(crate::Transport::H2)).await;
            }
        }
    )+};
}
pub(crate) use on_both_transports;
