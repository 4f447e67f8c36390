//! Repeatable randomness for tests.

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::Entropy;

/// Generators from one seed. The n-th generator of a seed is always the same.
#[derive(Debug)]
pub struct SeededEntropy {
    root: Mutex<StdRng>,
}

impl SeededEntropy {
    /// Generators from `seed`.
    pub fn new(seed: u64) -> SeededEntropy {
        SeededEntropy {
            root: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }
}

impl Entropy for SeededEntropy {
    fn rng(&self) -> StdRng {
        StdRng::from_rng(&mut *self.root.lock())
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    fn draws(seed: u64) -> [u64; 3] {
        let entropy = SeededEntropy::new(seed);
        std::array::from_fn(|_| entropy.rng().random())
    }

    #[test]
    fn a_seed_determines_its_generators() {
        assert_eq!(draws(7), draws(7));
        assert_ne!(draws(7), draws(8));
        let [first, second, third] = draws(7);
        assert!(first != second && second != third && first != third);
    }
}
