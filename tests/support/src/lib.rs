//! Test support: a running clusterset with real processes on loopback addresses, Go programs, waiting for conditions, and
//! network requests.

mod clusterset;
pub mod fixtures;
pub mod go;
mod net;
pub mod openssl;
mod share;
mod wait;

pub use clusterset::{Clusterset, Finished, Running, binary, commit, faketime, repository};
pub use net::{Answer, dig, http_get, http_get_within, tcp_bytes, udp_exchange};
pub use share::MeasuredShare;
pub use wait::{eventually, throughout, try_within, within};
