//! The manifests of `-f -`.

use std::io::{self, Read};
use std::sync::LazyLock;

use anyhow::{Result, anyhow, ensure};
use tombolo_discovery::manifest::{MAX_FILE_BYTES, ManifestFile};

/// Commands read their files several times, but a pipe gives its content only once.
static CONTENT: LazyLock<io::Result<Vec<u8>>> = LazyLock::new(|| {
    let mut content = Vec::new();
    io::stdin()
        .take(MAX_FILE_BYTES as u64 + 1)
        .read_to_end(&mut content)?;
    Ok(content)
});

pub(super) fn file() -> Result<ManifestFile> {
    let content = CONTENT
        .as_ref()
        .map_err(|error| anyhow!("cannot read standard input: {error}"))?;
    ensure!(
        content.len() <= MAX_FILE_BYTES,
        "standard input has more than {MAX_FILE_BYTES} bytes; split it into files"
    );
    ensure!(
        !content.trim_ascii().is_empty(),
        "standard input is empty; check the command that writes it"
    );

    Ok(ManifestFile {
        name: "standard input".to_owned(),
        content: Ok(content.clone()),
    })
}
