//! `tombolo await-exit`: the pre-stop hook that keeps the containers of a pod running while its gateway drains.
//!
//! A stopped container makes the pod unready. kube-proxy then moves the UDP packets of open tunnels to another pod, which drops them.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_millis(250);

/// Waits until no process listens at this port of the pod. The wait has a limit, because the gateway does not stop if only
/// one container restarts.
pub(crate) async fn run(port: u16, seconds: u32) -> Result<()> {
    let refused = async {
        loop {
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => return,
                Ok(_) | Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    };
    let waited = timeout(Duration::from_secs(seconds.into()), refused).await;
    waited.with_context(|| format!("the process at port {port} still runs"))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn the_hook_ends_when_the_port_closes() {
        // This socket keeps other tests from getting the port after the listener.
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = reserved.local_addr().unwrap();

        let listener = TcpListener::bind(address).await.unwrap();
        let hook = tokio::spawn(run(address.port(), 60));
        for _ in 0..2 {
            listener.accept().await.unwrap();
        }
        assert!(!hook.is_finished());
        drop(listener);
        hook.await.unwrap().unwrap();
    }
}
