//! Single rules. The goodput test of `tombolo-chaos` has queues and many callers.

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::Ending::{Answer, Error, Loss};
use super::*;

/// One client that calls three clusters, one call after the other.
struct Caller {
    overflow: Overflow<usize>,
    now: Instant,
    rng: StdRng,
}

impl Caller {
    fn new() -> Self {
        Self {
            overflow: Overflow::default(),
            now: Instant::now(),
            rng: StdRng::seed_from_u64(1),
        }
    }

    /// How many of 200 calls each cluster gets while its calls end so. Every tenth request is slow everywhere.
    fn call(&mut self, endings: [Ending; 3]) -> [usize; 3] {
        let places = [0, 1, 2].map(|cluster| Place {
            cluster,
            ready: 4,
            is_preferred: cluster == 0,
            is_on_trial: false,
        });
        let mut calls = [0; 3];

        for number in 0..200 {
            let cluster = self.overflow.place(&places, 0, self.now, &mut self.rng);
            let ending = endings[cluster];
            let waited = Duration::from_millis(match ending {
                Loss => 3_000,
                _ if number % 10 == 9 => 2_500,
                _ => 200,
            });

            self.now += waited;
            self.overflow.on_sample(
                &cluster,
                Sample {
                    ending,
                    waited,
                    was_placed: true,
                },
                self.now,
            );
            calls[cluster] += 1;
        }
        calls
    }
}

#[test]
fn calls_go_to_the_nearest_cluster_that_serves_them_and_return() {
    let table = [
        ([Loss, Answer, Answer], 1),
        ([Loss, Loss, Answer], 2),
        ([Loss, Error, Answer], 2),
        ([Loss, Loss, Loss], 0),
        ([Error, Answer, Answer], 0),
    ];

    for (endings, expected) in table {
        let mut caller = Caller::new();
        let calls = caller.call(endings);
        assert!(calls[expected] >= 175, "{endings:?}: {calls:?}");

        caller.call([Answer; 3]);
        assert_eq!(caller.call([Answer; 3]), [200, 0, 0], "{endings:?}");
        assert!(caller.overflow.windows.is_empty());
    }
}

#[test]
fn a_client_that_exits_moves_no_call() {
    let mut caller = Caller::new();
    let sample = Sample {
        ending: Loss,
        waited: Duration::from_secs(1),
        was_placed: true,
    };

    for _ in 0..100 {
        caller.overflow.on_sample(&0, sample, caller.now);
    }
    assert_eq!(caller.call([Answer; 3]), [200, 0, 0]);
}
