//! The two transports and their common stream types.

pub(crate) mod carrier;
pub(crate) mod cut;
pub(crate) mod gathered;
pub(crate) mod h2;
pub(crate) mod halves;
pub(crate) mod hold;
pub(crate) mod paced;
pub(crate) mod pings;
pub(crate) mod quic;
pub(crate) mod read_ahead;
pub(crate) mod tcp_options;
