//! Reads a file that an operator has named.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// A file, or the standard input.
#[derive(Debug)]
pub(crate) struct Input {
    /// For messages.
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
}

impl Input {
    /// `-` means the standard input. It reads no more than `max_bytes`, which are whole MiB.
    pub(crate) fn read(path: &Path, max_bytes: usize) -> Result<Self> {
        let limit = max_bytes as u64 + 1;
        let mut bytes = Vec::new();

        let (name, read) = if path == Path::new("-") {
            (
                "standard input".to_owned(),
                io::stdin().take(limit).read_to_end(&mut bytes),
            )
        } else {
            let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
            (path.display().to_string(), read)
        };
        read.with_context(|| format!("cannot read {name}"))?;

        ensure!(
            bytes.len() <= max_bytes,
            "{name} is larger than {} MiB, the limit of this command",
            max_bytes >> 20
        );
        Ok(Self { name, bytes })
    }
}
