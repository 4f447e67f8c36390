//! Downloads a JSON Web Key Set.

use tombolo_daemon::download::{Failure, document, in_time, next};
use tombolo_daemon::seam::Seams;
use tombolo_traffic::token::fetched::DISCOVERY_PATH;

/// The keys at `url`, or those that the description of an issuer at `url` names.
pub(super) async fn key_set(url: &str, seams: &Seams) -> Result<String, String> {
    let download = async {
        let answer = document(url.parse()?, None, seams).await?;
        if !url.ends_with(DISCOVERY_PATH) {
            return Ok::<_, Failure>(answer);
        }
        let described = serde_json::from_str::<serde_json::Value>(&answer).ok();
        let keys = described
            .as_ref()
            .and_then(|described| described["jwks_uri"].as_str());
        document(
            next(&url.parse()?, keys.ok_or("the answer has no `jwks_uri`")?)?,
            None,
            seams,
        )
        .await
    };
    in_time(download).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tombolo_daemon::download::ANSWER_MAX;

    use super::*;

    #[tokio::test]
    async fn keys_are_found_through_the_description_and_redirects() {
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
            let answer = key_set(&format!("{base}{path}"), &Seams::host()).await;
            let text = answer.unwrap_or_else(|error| error);
            assert!(text.starts_with(expected), "{path}: {text}");
        }
    }
}
