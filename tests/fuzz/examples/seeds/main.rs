//! Writes the seeds of the corpus, and the fixtures of the target `certificates`.
//!
//! Each seed is one typical or unusual input, from which the fuzzer starts. Run this after a message or a target has
//! changed: `cargo run -p tombolo-fuzz --example seeds`.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

mod certificates;
mod edge;
mod messages;
mod objects;
mod packets;
mod requests;
mod runs;
mod texts;

/// A seed: target, name, bytes.
pub(crate) struct Seed(&'static str, &'static str, Vec<u8>);

impl Seed {
    /// An input whose first byte selects its kind.
    pub(crate) fn tagged(target: &'static str, name: &'static str, tag: u8, body: impl AsRef<[u8]>) -> Self {
        Self(target, name, [&[tag], body.as_ref()].concat())
    }
}

fn main() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let seeds = messages::seeds()
        .into_iter()
        .chain(edge::seeds())
        .chain(objects::seeds())
        .chain(packets::seeds())
        .chain(requests::seeds())
        .chain(texts::seeds())
        .chain(runs::seeds())
        .chain(certificates::seeds(&here.join("fixtures"), now));
    for Seed(target, name, bytes) in seeds {
        let folder = here.join("corpus").join(target);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(name), bytes).unwrap();
    }
}
