//! Runs a command in the pod of a broker. Its input and output pass only through the API server's TLS connection, and enter no log.

use std::time::Duration;

use futures_util::future::OptionFuture;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, AttachParams};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::pod;
use crate::brokers::BINARY;
use crate::shell::cluster::Cluster;
use crate::shell::error::Error;

/// Maximum size of the output, bytes. A credential has 16 KiB.
const OUTPUT_MAX: u64 = 64 * 1024;
/// The input is sent in messages of this size, bytes.
const INPUT_CHUNK: usize = 32 * 1024;

/// A command of Tombolo.
pub(super) struct Exec<'a> {
    pub(super) broker: u64,
    pub(super) container: &'a str,
    pub(super) arguments: &'a [&'a str],
    pub(super) input: &'a [u8],
    pub(super) time_limit: Duration,
}

impl Exec<'_> {
    /// Returns the output. A command without output has failed.
    pub(super) async fn run(&self, cluster: &Cluster, namespace: &str) -> Result<String, Error> {
        let doing = format!(
            "run `tombolo {}` in the pod of broker {}",
            self.arguments.join(" "),
            self.broker
        );
        let failed = |reason: String| Error::Api {
            doing: doing.clone(),
            reason,
        };

        // The command may print nothing for longer than the read timeout of the usual client.
        let api: Api<Pod> = Api::namespaced(cluster.watching(), namespace);
        let command = [BINARY].into_iter().chain(self.arguments.iter().copied());
        let parameters = AttachParams::default()
            .container(self.container)
            .stdin(!self.input.is_empty())
            .max_stdin_buf_size(INPUT_CHUNK);
        let name = pod::name(self.broker);
        let mut process = timeout(
            self.time_limit,
            api.exec(&name, command.collect::<Vec<_>>(), &parameters),
        )
        .await
        .map_err(|_| failed("the command did not start in time".to_owned()))?
        .map_err(|error| Error::api(doing.clone(), &error))?;

        // Older API servers end the command when its input is closed, so the pipe stays open.
        let mut stdin = process.stdin();
        let write = async {
            match &mut stdin {
                Some(pipe) => pipe.write_all(self.input).await,
                None => Ok(()),
            }
        };
        let exchange = async { tokio::join!(write, read(process.stdout()), read(process.stderr())) };
        let Ok((written, stdout, stderr)) = timeout(self.time_limit, exchange).await else {
            return Err(failed("the command did not finish in time".to_owned()));
        };

        let stdout = stdout.map_err(|error| failed(error.to_string()))?;
        let stderr = stderr.map_err(|error| failed(error.to_string()))?;
        match written {
            _ if !stdout.is_empty() => Ok(stdout),
            Err(error) if stderr.is_empty() => Err(failed(error.to_string())),
            Ok(()) if stderr.is_empty() => {
                // A command that could not start has only a status.
                let status = OptionFuture::from(process.take_status());
                let status = timeout(self.time_limit, status).await.ok().flatten().flatten();
                let message = status.and_then(|status| status.message);
                Err(failed(
                    message.unwrap_or_else(|| "it has printed nothing".to_owned()),
                ))
            }
            _ => Err(failed(stderr.trim().to_owned())),
        }
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<String> {
    let mut text = String::new();

    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_MAX).read_to_string(&mut text).await?;
    }
    Ok(text)
}
