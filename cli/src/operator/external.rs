//! What the commands about trust beyond the clusterset share: the brokers' view of it, and files with certificates.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tombolo_trust::CertificateDer;
use tombolo_wire::v1;
use tonic::{Response, Status};

use super::{BrokerConnector, status_error};

/// Largest file with certificates. With comments, the largest chain has a tenth of it.
const FILE_MAX_BYTES: u64 = 1 << 20;

/// The brokers' view.
pub(crate) async fn external_trust(connector: &BrokerConnector) -> Result<v1::ExternalTrustReply> {
    let mut client = connector.connect().await?;
    reply(client.external_trust(v1::ExternalTrustRequest {}).await)
}

/// The message of a broker's answer, or its error.
pub(crate) fn reply<T>(answer: Result<Response<T>, Status>) -> Result<T> {
    answer
        .map(Response::into_inner)
        .map_err(|status| status_error(&status))
}

/// The certificates of a message.
pub(crate) fn certificates(ders: &[impl AsRef<[u8]>]) -> Vec<CertificateDer<'_>> {
    ders.iter().map(|der| der.as_ref().into()).collect()
}

/// Reads a file with certificates. `-` is standard input.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut read = |source: &mut dyn Read| source.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes);
    let length = match path == Path::new("-") {
        true => read(&mut std::io::stdin()),
        false => File::open(path).and_then(|mut file| read(&mut file)),
    };
    let length = length.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        length as u64 <= FILE_MAX_BYTES,
        "{} is longer than {FILE_MAX_BYTES} bytes; pass a file with only the certificates",
        path.display()
    );
    Ok(bytes)
}
