//! The first bytes of a connection from a balancer to the edge.
//!
//! - The result does not depend on the pieces in which the bytes arrive.
//! - A header means the same whatever follows it, and the edge never waits for more than the longest one.

use tombolo_proxy::edge::proxy_header::{Beginning, HEADER_MAX, parse};

use crate::Target;

/// One connection.
pub const TARGET: Target = Target {
    name: "proxy_header",
    run,
    input_max: 2 * HEADER_MAX,
    memory_max: 1 << 20,
};

fn run(input: &[u8]) {
    let whole = parse(input);
    let mut beginnings = (0..=input.len()).map(|end| (end, parse(&input[..end])));
    match beginnings.find(|(_, found)| *found != Beginning::Incomplete) {
        None => assert!(input.len() < HEADER_MAX),
        Some((end, first)) => {
            assert!(end <= HEADER_MAX);
            assert_eq!(first, whole);
            if let Beginning::Header { length, .. } = whole {
                assert_eq!(length, end);
            }
        }
    }
}
