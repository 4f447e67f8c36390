//! Asks the node agent for the rules of this pod.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};
use tombolo_capture::Exclusions;

use crate::protocol::{Answer, PROXY_REQUEST, SOCKET, encode};
use crate::server::read_message;

/// Time limit for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Asks until the agent answers. On a new node, pods can start before it. `waiting` is called after the first failed attempt.
///
/// # Errors
/// The last failure, if there is no answer `within` this time.
pub async fn request_rules(
    exclusions: &Exclusions,
    within: Duration,
    waiting: impl FnOnce(),
) -> io::Result<Answer> {
    ask_until_answered(&encode(exclusions)?, within, waiting).await
}

/// Like [`request_rules`], for a pod in node mode. The agent answers when the pod has its proxy, or needs none.
///
/// # Errors
/// The last failure, if there is no answer `within` this time.
pub async fn wait_for_proxy(within: Duration, waiting: impl FnOnce()) -> io::Result<Answer> {
    ask_until_answered(PROXY_REQUEST, within, waiting).await
}

async fn ask_until_answered(request: &[u8], within: Duration, waiting: impl FnOnce()) -> io::Result<Answer> {
    let deadline = Instant::now() + within;
    let mut waiting = Some(waiting);
    loop {
        let attempt = timeout(ATTEMPT_TIMEOUT, ask(request)).await;
        let answer = attempt.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if answer.is_ok() || Instant::now() >= deadline {
            return answer;
        }
        if let Some(waiting) = waiting.take() {
            waiting();
        }
        sleep(PAUSE).await;
    }
}

async fn ask(request: &[u8]) -> io::Result<Answer> {
    let mut stream = UnixStream::connect(format!("\0{SOCKET}")).await?;
    stream.write_all(request).await?;
    stream.shutdown().await?;
    Ok(serde_json::from_slice(&read_message(&mut stream).await?)?)
}
