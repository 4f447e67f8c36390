//! Random numbers for each worker, so that requests on different threads share no lock.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, TryRng};
use tombolo_daemon::Seams;

/// The most workers of a process by default. Further ones share generators.
const GENERATORS: usize = 8;

/// The generators of one process. Each is larger than a cache line.
#[derive(Debug)]
pub(crate) struct Generators([Mutex<StdRng>; GENERATORS]);

impl Generators {
    pub(crate) fn new(seams: &Seams) -> Self {
        Self(std::array::from_fn(|_| Mutex::new(seams.entropy.rng())))
    }

    /// The generator of this thread. It is locked only while it draws a number.
    pub(crate) fn of_thread(&self) -> impl Rng + '_ {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static PLACE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % GENERATORS;
        }

        Generator(&self.0[PLACE.with(|place| *place)])
    }
}

struct Generator<'g>(&'g Mutex<StdRng>);

impl TryRng for Generator<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.0.lock().try_next_u32()
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        self.0.lock().try_next_u64()
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.lock().try_fill_bytes(bytes)
    }
}
