//! Downloads a JSON Web Key Set.

use std::sync::Arc;

use tombolo_daemon::download::{Failure, Tls, document, in_time, next};
use tombolo_daemon::seam::Seams;
use tombolo_traffic::token::fetched::{DISCOVERY_PATH, KeySource};

use super::verifier::client_config;

/// The keys at the URL of `source`, or those that the description of an issuer there names.
pub(super) async fn key_set(source: &KeySource, seams: &Seams) -> Result<String, String> {
    in_time(download(source, seams)).await
}

async fn download(source: &KeySource, seams: &Seams) -> Result<String, Failure> {
    let config = source.read_authorities()?.map(client_config).transpose()?;
    let config = config.map(|config| move || Arc::clone(&config));
    let tls = config.as_ref().map(|config| config as Tls<'_>);

    let answer = document(source.url.parse()?, tls, seams).await?;
    if !source.url.ends_with(DISCOVERY_PATH) {
        return Ok(answer);
    }

    let described = serde_json::from_str::<serde_json::Value>(&answer).unwrap_or_default();
    let keys = described["jwks_uri"]
        .as_str()
        .ok_or("the answer has no `jwks_uri`")?;
    let url = next(&source.url.parse()?, keys)?;
    document(url, tls, seams).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tombolo_daemon::download::ANSWER_MAX;
    use tombolo_test_seams::count_only_idle_time;

    use super::*;

    #[tokio::test]
    async fn keys_are_found_through_the_description_and_redirects() {
        count_only_idle_time();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let description = format!(r#"{{"jwks_uri":"{base}/moved"}}"#);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = [0; 1024];
                let length = stream.read(&mut head).await.unwrap();
                let head = String::from_utf8_lossy(&head[..length]);
                let (status, body) = match head.split(' ').nth(1).unwrap() {
                    DISCOVERY_PATH => ("200 OK", description.clone()),
                    "/moved" => ("302 Found\r\nlocation: /keys", String::new()),
                    "/loop" => ("302 Found\r\nlocation: /loop", String::new()),
                    "/keys" => ("200 OK", "the keys".to_owned()),
                    "/long" => ("200 OK", "x".repeat(ANSWER_MAX + 1)),
                    _ => ("404 Not Found", String::new()),
                };
                let answer = format!(
                    "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                // The client does not read an answer that is too long.
                stream.write_all(answer.as_bytes()).await.ok();
            }
        });
        for (path, expected) in [
            ("/keys", "the keys"),
            (DISCOVERY_PATH, "the keys"),
            ("/loop", "the server redirects more than 3 times"),
            ("/long", "the answer is incomplete or longer"),
            ("/other", "the server answers 404 Not Found"),
        ] {
            let source = KeySource {
                url: format!("{base}{path}"),
                authorities: None,
            };
            let answer = key_set(&source, &Seams::host()).await;
            let text = answer.unwrap_or_else(|error| error);
            assert!(text.starts_with(expected), "{path}: {text}");
        }
    }
}
