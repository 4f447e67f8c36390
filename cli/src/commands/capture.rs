//! `tombolo capture`: redirects the connections of a pod to its sidecar.

use anyhow::{Context, Result};
use tombolo_capture::{Exclusions, load};
use tombolo_clusterset::mesh::{INBOUND_PORT, OUTBOUND_PORT};

use crate::args::Capture;
use crate::output::{print_line, warn};

pub(crate) fn run(args: Capture) -> Result<()> {
    let exclusions = Exclusions {
        outbound_ports: args.exclude_outbound_ports,
        outbound_ranges: args.exclude_outbound_ranges,
        inbound_ports: args.exclude_inbound_ports,
    };
    let loaded = load(&exclusions).context("cannot redirect the connections of this pod")?;
    if let Some(reason) = loaded.without_socket_lookup {
        warn(&format!(
            "the kernel cannot tell open ports from closed ones ({reason}; it needs Linux 5.10 and the module \
             nft_socket). Connections to closed ports are accepted, and then reset"
        ));
    }
    if let Some(reason) = loaded.without_address_swap {
        warn(&format!(
            "the kernel cannot swap addresses ({reason}; it needs the modules nft_nat and nft_ct). The application sees \
             its pod's address instead of the caller's, so it must not trust that address"
        ));
    }
    print_line(&format!(
        "outgoing TCP connections go to port {OUTBOUND_PORT}, incoming ones to port {INBOUND_PORT}"
    ))
}
