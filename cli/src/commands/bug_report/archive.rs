//! A tar archive of texts (POSIX ustar), compressed with gzip. Keys and tokens are removed from each text.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use tombolo_trust::token::TOKEN_PREFIX;

/// The folder that all files are in.
const FOLDER: &str = "tombolo-bug-report";

const BLOCK: usize = 512;

/// Bytes of the field `name` of a header. The field `prefix` has the folder.
const NAME_MAX: usize = 100;

/// The beginning of a JSON Web Token: `{"` in base64.
const JWT_PREFIX: &str = "eyJ";

const REMOVED: &str = "[removed]";

#[derive(Debug)]
pub(super) struct Archive {
    blocks: Vec<u8>,
    created_unix: u64,
}

impl Archive {
    pub(super) fn new(created_unix: u64) -> Self {
        Self {
            blocks: Vec::new(),
            created_unix,
        }
    }

    /// Adds a file. A name of more than [`NAME_MAX`] bytes loses its beginning.
    pub(super) fn add(&mut self, name: &str, text: &str) {
        let text = without_secrets(text);
        let name = &name.as_bytes()[name.len().saturating_sub(NAME_MAX)..];
        let mut header = [0; BLOCK];
        let mut put = |at: usize, bytes: &[u8]| header[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, name);
        // Mode, user, group, size and time in octal, spaces in place of the checksum, and the type of a regular file.
        let fields = format!(
            "0000600\x000000000\x000000000\0{:011o}\0{:011o}\0        0",
            text.len(),
            self.created_unix
        );
        put(100, fields.as_bytes());
        put(257, b"ustar\x0000");
        put(345, FOLDER.as_bytes());
        let checksum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{checksum:06o}\0").as_bytes());
        self.blocks.extend(header);
        self.blocks.extend(text.as_bytes());
        self.blocks.resize(self.blocks.len().next_multiple_of(BLOCK), 0);
    }

    pub(super) fn write(self, file: impl Write) -> io::Result<()> {
        let mut encoder = GzEncoder::new(file, Compression::default());
        encoder.write_all(&self.blocks)?;
        encoder.write_all(&[0; 2 * BLOCK])?;
        encoder.finish().map(drop)
    }
}

/// No process prints these. This guards against a mistake in one of them.
fn without_secrets(text: &str) -> String {
    let is_in_token = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let without_tokens = [TOKEN_PREFIX, JWT_PREFIX]
        .into_iter()
        .fold(text.to_owned(), |text, prefix| {
            remove(&text, prefix, |rest| rest.find(|c| !is_in_token(c)))
        });
    remove(&without_tokens, "-----BEGIN ", |rest| rest.find("-----END "))
}

/// Removes each part that begins with `start`. `length` finds its end; without one, it reaches to the end of the text.
fn remove(mut text: &str, start: &str, length: impl Fn(&str) -> Option<usize>) -> String {
    let mut kept = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once(start) {
        kept.extend([before, REMOVED]);
        text = &rest[length(rest).unwrap_or(rest.len())..];
    }
    kept + text
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::Command;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn tar_reads_the_files_and_they_have_no_secrets() {
        let log = "token=tmb1.AbC-_9 ok\n\"eyJhbGc.eyJzdWI.c2ln\"\n-----BEGIN PRIVATE KEY-----\nMIGH\n-----END PRIVATE KEY-----\n";
        let full = "x".repeat(BLOCK);
        let mut archive = Archive::new(1_700_000_000);
        for (name, text) in [("pod/agent/log.txt", log), ("empty", ""), ("full", &full)] {
            archive.add(name, text);
        }
        let folder = tempfile::tempdir().unwrap();
        let compressed = folder.path().join("report.tar.gz");
        archive.write(File::create(&compressed).unwrap()).unwrap();

        // `tar -z` would need the program gzip.
        let mut content = GzDecoder::new(File::open(compressed).unwrap());
        let mut plain = File::create(folder.path().join("report.tar")).unwrap();
        std::io::copy(&mut content, &mut plain).unwrap();

        let tar = Command::new("tar")
            .args(["-xf", "report.tar"])
            .current_dir(&folder)
            .output()
            .unwrap();
        assert!(tar.status.success() && tar.stderr.is_empty(), "{tar:?}");
        let read = |name: &str| std::fs::read_to_string(folder.path().join(FOLDER).join(name)).unwrap();
        assert_eq!(
            read("pod/agent/log.txt"),
            "token=[removed] ok\n\"[removed]\"\n[removed]-----END PRIVATE KEY-----\n"
        );
        assert_eq!((read("empty"), read("full")), (String::new(), full));
    }
}
