//! Counts the bytes on the link, with nftables.

use anyhow::{Context, Result};
use serde_json::Value;

use super::{CALLER, PORT, SERVER};
use crate::command;

/// The bytes of all IP packets that the link has delivered, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WireBytes {
    /// Those of clients that call the server directly.
    pub plain: u64,
    /// All others.
    pub tombolo: u64,
}

/// Packets count when they leave the relay. There they have their real size, and lost ones are gone.
pub(super) fn start_counters() -> Result<()> {
    let clusters = format!("{{ {}, {} }}", CALLER.subnet(), SERVER.subnet());
    let server = SERVER.address(1);
    let rules = format!(
        r#"counter plain {{}}
    counter tombolo {{}}

    chain delivered {{
        type filter hook forward priority 1;
        iifname != "relay0" accept
        ip daddr {server} th dport {PORT} counter name plain accept
        ip saddr {server} th sport {PORT} counter name plain accept
        ip saddr {clusters} ip daddr {clusters} counter name tombolo
    }}"#
    );

    command::set_table(None, "wire", &rules)
}

impl WireBytes {
    /// The bytes since the last call.
    pub fn take() -> Result<Self> {
        let output = command::run("nft", &["--json", "reset", "counters", "table", "ip", "wire"])?;
        let output: Value = serde_json::from_str(&output)?;

        let bytes = |name: &str| {
            let mut objects = output["nftables"].as_array().into_iter().flatten();
            objects
                .find(|object| object["counter"]["name"] == name)
                .and_then(|object| object["counter"]["bytes"].as_u64())
                .with_context(|| format!("nftables has no counter `{name}`"))
        };

        Ok(Self {
            plain: bytes("plain")?,
            tombolo: bytes("tombolo")?,
        })
    }
}
