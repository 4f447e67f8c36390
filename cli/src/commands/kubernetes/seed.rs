//! Prepares the empty disk of a broker. Both commands run in the init container of its pod.

use std::io::{BufRead, Read};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tombolo_broker::Config;
use tombolo_daemon::Seams;
use tombolo_install::brokers::{AWAITS_SEED_FILE, Seed};

use super::credential::{checked_file_name, create_file};
use crate::output::print_line;

/// The file in a broker's data directory that ends the wait, and how often it is looked for.
const SEEDED_FILE: &str = "seeded";
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The longest line with the files of a seed, bytes. They have 8 KiB.
const HEAD_MAX_BYTES: u64 = 1024 * 1024;

/// `tombolo broker seed`: waits for [`receive`], if the installer has announced that in the folder `from`.
pub(crate) async fn wait(from: &Path, to: &Path) -> Result<()> {
    while from.join(AWAITS_SEED_FILE).exists() && !to.join(SEEDED_FILE).exists() {
        tokio::time::sleep(CHECK_EVERY).await;
    }
    Ok(())
}

/// `tombolo broker receive`: reads a [`Seed`] as one line of JSON from the standard input, and then a back-up of `bytes`.
pub(crate) async fn receive(config: &Path, bytes: u64) -> Result<()> {
    let config = crate::roles::broker_config(config)?;
    let marker = config.data_dir.join(SEEDED_FILE);

    let mut head = String::new();
    std::io::stdin()
        .lock()
        .take(HEAD_MAX_BYTES)
        .read_line(&mut head)?;
    let seed: Seed =
        serde_json::from_str(&head).context("the files of the broker have not arrived completely")?;

    // The broker may be starting from an earlier seed.
    if marker.exists() {
        return print_line("received before");
    }
    write_files(&seed, &config)?;
    if bytes > 0 {
        restore(&config, bytes).await?;
    }

    // The container ends when it sees the marker, and this process with it.
    print_line("received")?;
    create_file(&marker, b"")
}

/// Replaces the identity of an interrupted attempt, whose key may not fit the new certificate.
fn write_files(seed: &Seed, config: &Config) -> Result<()> {
    create_file(&config.kek_path(), seed.kek.as_bytes())?;
    if seed.identity.is_empty() {
        return Ok(());
    }

    let folder = config.identity_path();
    let cannot_write = || format!("cannot write {}", folder.display());
    if folder.exists() {
        std::fs::remove_dir_all(&folder).with_context(cannot_write)?;
    }
    std::fs::create_dir_all(&folder).with_context(cannot_write)?;

    for (name, content) in &seed.identity {
        create_file(&folder.join(checked_file_name(name)?), content.as_bytes())?;
    }
    Ok(())
}

async fn restore(config: &Config, bytes: u64) -> Result<()> {
    let path = config.data_dir.join("received.backup");
    let cannot_write = || format!("cannot write {}", path.display());

    let mut file = std::fs::File::create(&path).with_context(cannot_write)?;
    let received = std::io::copy(&mut std::io::stdin().take(bytes), &mut file).with_context(cannot_write)?;
    ensure!(received == bytes, "only {received} of {bytes} bytes have arrived");

    tombolo_broker::restore(&path, config, &Seams::host()).await?;
    std::fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))
}
