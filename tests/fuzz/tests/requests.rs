//! Changes the seeds of `http_requests` at random. libFuzzer searches longer, but not in every change of the code.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tombolo_fuzz::{corpus, targets::http_requests::TARGET};

const ROUNDS: u32 = 50_000;

/// Texts that change how a request is read.
const PIECES: [&str; 16] = [
    "\r\n",
    "\n",
    "\r",
    " ",
    "\t",
    ",",
    ":",
    "0\r\n\r\n",
    "chunked",
    "Transfer-Encoding: chunked\r\n",
    "Content-Length: 3\r\n",
    "Content-Length: 0\r\n",
    "GET /hidden HTTP/1.1\r\nHost: a\r\n\r\n",
    "Connection: close\r\n",
    "HTTP/1.0",
    "\0",
];

#[test]
fn a_backend_reads_what_the_client_has_sent() {
    let seeds = corpus::inputs(&TARGET).expect("the corpus is readable");
    let mut rng = StdRng::seed_from_u64(1);
    let mut accepted = 0;
    for round in 0..ROUNDS {
        let (name, seed) = seeds.choose(&mut rng).expect("there are seeds");
        let mut input = seed.clone();
        for _ in 0..rng.random_range(1..5) {
            let at = rng.random_range(0..=input.len());
            let end = (at + rng.random_range(0..12)).min(input.len());
            let piece = PIECES.choose(&mut rng).expect("there are pieces").as_bytes();
            match rng.random_range(0..3) {
                0 => drop(input.splice(at..at, piece.iter().copied())),
                1 => drop(input.splice(at..end, piece.iter().copied())),
                _ => drop(input.drain(at..end)),
            }
        }
        input.truncate(TARGET.input_max);
        accepted += u32::from(tombolo_proxy::codec::forwarded(&input).is_some());
        let ran = std::panic::catch_unwind(|| (TARGET.run)(&input));
        assert!(
            ran.is_ok(),
            "{name}, round {round}: {:?}",
            String::from_utf8_lossy(&input)
        );
    }
    assert!(
        accepted > ROUNDS / 10,
        "{accepted} of {ROUNDS} requests were compared"
    );
}
