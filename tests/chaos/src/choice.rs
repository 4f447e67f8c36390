//! Random choices of the generated tests.

use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) fn one_of<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
