//! Interface to the host's randomness.

use std::fmt::Debug;

use rand::rngs::StdRng;

/// Creates random number generators. Each component creates its own at its start.
///
/// Secret keys and tokens come from the crypto provider instead.
pub trait Entropy: Send + Sync + Debug {
    /// A new generator, independent of all earlier ones.
    fn rng(&self) -> StdRng;
}

/// Seeds from the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostEntropy;

#[expect(
    clippy::disallowed_methods,
    reason = "the only place that reads the system's entropy"
)]
impl Entropy for HostEntropy {
    fn rng(&self) -> StdRng {
        rand::make_rng()
    }
}
