//! Test support: a running clusterset with real processes on loopback addresses, Go programs, waiting for conditions, and
//! network requests.

mod addresses;
mod clusterset;
mod dns;
pub mod fixtures;
pub mod go;
mod net;
pub mod openssl;
mod programs;
mod share;
mod wait;

pub use clusterset::{Clusterset, Finished};
pub use dns::{Answer, dig, lookup};
pub use net::{http_get, http_get_within, tcp_bytes, udp_exchange};
pub use programs::{Running, binary, commit, faketime, isolated, repository};
pub use share::MeasuredShare;
pub use wait::{HANG_LIMIT, eventually, throughout, time_limit, try_within, within};
