//! Builds container images without a container engine: for `make dist`, and for the test clusters.
//!
//! An image is an archive in the OCI layout. Its layers are not compressed; programs that push it to a registry do that.
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "tests fail by panicking"))]

mod archive;
mod oci;
mod product;

pub use archive::{beside, pack};
pub use oci::{Architecture, GLIBC_TUNABLES, Image, Layer, write};
pub use product::{program_layer, runtime_layer};
