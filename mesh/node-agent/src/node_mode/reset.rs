//! Resets the connections from before a pod joined, if a policy denies them.

use std::collections::BTreeSet;
use std::io;

use tombolo_clusterset::mesh::node_mode::PlainConnection;
use tombolo_daemon::sock_diag::SockDiag;

/// The calling thread must be in the network namespace of the pod.
pub(super) fn connections(connections: &BTreeSet<PlainConnection>) -> io::Result<()> {
    let kernel = SockDiag::open()?;

    for connection in connections {
        kernel.reset(connection.local, connection.peer).map_err(|error| {
            io::Error::other(format!(
                "a policy denies connections from before the pod joined, but the kernel cannot reset them ({error}); restart the pod"
            ))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    #[ignore = "needs root; `make system` runs it"]
    fn a_connection_is_reset_and_its_listener_never() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            let local = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(local).unwrap();
            client
                .set_read_timeout(Some(std::time::Duration::from_secs(10)))
                .unwrap();
            let (_server, peer) = listener.accept().unwrap();
            let denied = [PlainConnection {
                local,
                peer,
                is_inbound: true,
            }]
            .into();

            connections(&denied).unwrap();
            assert_eq!(
                client.read(&mut [0]).unwrap_err().kind(),
                io::ErrorKind::ConnectionReset
            );

            connections(&denied).unwrap();
            TcpStream::connect(local).unwrap();
        }
    }
}
