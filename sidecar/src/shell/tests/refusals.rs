//! Refused connections in the table of calls.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::site::{Site, World, backend, in_time, name_of, retry};
use crate::config::Mode;

#[tokio::test]
async fn a_plain_connection_that_strict_mode_refuses_is_counted_but_a_port_check_is_not() {
    let world = World::new();
    let site = Site::start_with(&world, Some((backend("application").await, Mode::Strict)));
    for sent in [&b""[..], b"hello\r\n"] {
        let mut stream = in_time(retry(|| TcpStream::connect(site.inbound()))).await;
        stream.write_all(sent).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_ne!(name_of(&mut stream).await.as_deref(), Some("application"));
    }
    site.wait_for_admin("/calls", r#""refused":true"#).await;
    let calls = site.admin("/calls").await;
    assert!(
        calls.contains(r#""calls":1,"#) && calls.contains(r#""mtls":false"#),
        "{calls}"
    );
}
