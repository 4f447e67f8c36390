//! The local route for [`STAND_IN_V6`], as messages of rtnetlink (`linux/rtnetlink.h`).
//!
//! All of 127.0.0.0/8 is local, but IPv6 has only `::1`. Istio gives the interface `lo` a further address. PostgreSQL's `samehost` would match
//! that one, so the pod gets only a route.

use nix::libc;
use tombolo_clusterset::mesh::STAND_IN_V6;

use crate::netlink::{Value, append_with_fields};

/// The index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;

/// `AF_INET6` in the width of its field.
const FAMILY: u8 = 10;

/// The message that adds the route.
pub(crate) fn addition() -> Vec<u8> {
    message(libc::RTM_NEWROUTE, libc::NLM_F_CREATE | libc::NLM_F_EXCL)
}

/// The message that removes it.
pub(crate) fn removal() -> Vec<u8> {
    message(libc::RTM_DELROUTE, 0)
}

fn message(kind: u16, flags: i32) -> Vec<u8> {
    // `struct rtmsg`: the lengths of destination and source and the type of service; then the kind of route; then its flags.
    let fields = [
        [FAMILY, 128, 0, 0],
        [
            libc::RT_TABLE_LOCAL,
            libc::RTPROT_STATIC,
            libc::RT_SCOPE_HOST,
            libc::RTN_LOCAL,
        ],
        [0; 4],
    ];
    let attributes = [
        (libc::RTA_DST, Value::Bytes(STAND_IN_V6.octets().into())),
        (libc::RTA_OIF, Value::Bytes(LOOPBACK.to_ne_bytes().into())),
    ];

    let mut out = Vec::new();
    append_with_fields(
        &mut out,
        kind.into(),
        flags,
        0,
        fields.as_flattened(),
        &attributes,
    );
    out
}
