use super::*;
use proptest::prelude::*;

const RTT: Duration = Duration::from_millis(100);

/// A simulated path with the LAN profile. Its peer answers after [`RTT`] while the path works.
struct Path {
    tracker: LinkTracker,
    start: Instant,
    /// Simulated time, milliseconds since the start.
    now: u64,
    /// Arrival times of answers that are on their way.
    answers: Vec<u64>,
    /// All changes as (milliseconds, state).
    changes: Vec<(u64, LinkState)>,
}

impl Path {
    fn new() -> Self {
        let tracker = LinkTracker::new(LinkProfile::LAN);
        Self {
            tracker,
            start: Instant::now(),
            now: 0,
            answers: Vec::new(),
            changes: Vec::new(),
        }
    }

    fn at(&self) -> Instant {
        self.start + Duration::from_millis(self.now)
    }

    /// Runs for `ms` in steps of 10 ms and sends the pings that are due. The peer answers pings that are sent while `works` is
    /// true.
    fn run(&mut self, ms: u64, works: bool) -> &mut Self {
        let end = self.now + ms;
        while self.now < end {
            self.step(10, works);
        }
        self
    }

    fn step(&mut self, ms: u64, works: bool) {
        let now = self.at();
        if self.now.is_multiple_of(100) {
            self.tracker.on_ping_sent(now);
            if works {
                self.answers.push(self.now + 100);
            }
        }
        let (due, later) = std::mem::take(&mut self.answers)
            .into_iter()
            .partition(|at| *at <= self.now);
        self.answers = later;
        let due: Vec<u64> = due;
        for _ in due {
            self.tracker.on_pong(RTT, now);
        }
        self.poll();
        self.now += ms;
    }

    fn close(&mut self) -> &mut Self {
        self.answers.clear();
        self.tracker.on_closed();
        self.poll();
        self
    }

    fn poll(&mut self) {
        if let Some(state) = self.tracker.poll(self.at()) {
            self.changes.push((self.now, state));
        }
    }

    fn states(&self) -> Vec<LinkState> {
        self.changes.iter().map(|(_, state)| *state).collect()
    }

    fn check(&self, expected: &[LinkState]) {
        assert_eq!(self.states(), expected, "{:?}", self.changes);
    }
}

use LinkState::{Down, Suspect, Up};

#[test]
fn path_with_100_ms_rtt_comes_up_and_stays_up() {
    let mut path = Path::new();
    path.run(60_000, true).check(&[Up]);
    assert_eq!(path.changes, [(100, Up)], "at the first answer");
    assert_eq!(
        path.tracker.link(),
        Link {
            state: Up,
            rtt: Some(RTT),
            both_lost_for: None,
            reset_after: None,
        }
    );
}

#[test]
fn silent_path_becomes_suspect_then_down_in_time() {
    let mut path = Path::new();
    path.run(1_000, true)
        .run(2_000, false)
        .check(&[Up, Suspect, Down]);
    let [_, (suspect, _), (down, _)] = path.changes[..] else {
        panic!("three changes")
    };
    assert!((1_300..=1_400).contains(&suspect), "suspect at {suspect} ms");
    assert!((2_000..=2_100).contains(&down), "down at {down} ms");
}

#[test]
fn rtt_is_the_minimum_of_the_last_windows() {
    let mut tracker = LinkTracker::new(LinkProfile::LAN);
    let began = Instant::now();
    let mut rtt_after = |seconds: u64, rtt: u64| {
        tracker.on_pong(Duration::from_millis(rtt), began + Duration::from_secs(seconds));
        tracker.link().rtt.map(|rtt| rtt.as_millis())
    };
    assert_eq!(rtt_after(0, 20), Some(20));
    assert_eq!(rtt_after(1, 80), Some(20), "delays do not raise the minimum");
    assert_eq!(rtt_after(11, 50), Some(20), "the previous window still counts");
    assert_eq!(
        rtt_after(22, 60),
        Some(50),
        "a longer path is detected after two windows"
    );
}

#[test]
fn single_lost_answer_is_tolerated() {
    let mut path = Path::new();
    path.run(1_000, true)
        .run(100, false)
        .run(5_000, true)
        .check(&[Up]);
}

#[test]
fn refused_connection_or_close_means_down_immediately() {
    let mut path = Path::new();
    path.close().check(&[Down]);
    let mut path = Path::new();
    path.run(1_000, true).close().check(&[Up, Down]);
}

#[test]
fn path_recovers_after_consecutive_answers() {
    let mut path = Path::new();
    path.run(1_000, true)
        .run(600, false)
        .run(1_000, true)
        .check(&[Up, Suspect, Up]);
    let back = path.changes[2].0;
    assert!(
        (1_900..=2_000).contains(&back),
        "three answers after 1,600 + RTT: {back} ms"
    );

    let mut path = Path::new();
    path.run(1_000, true)
        .close()
        .run(2_000, true)
        .check(&[Up, Down, Up]);
    assert_eq!(path.tracker.link().rtt, Some(RTT), "measured again");
}

#[test]
fn flapping_path_is_suppressed_until_it_is_stable() {
    let mut path = Path::new();
    for _ in 0..5 {
        path.run(500, true).close();
    }
    // After three flaps in quick succession, an answering path is Suspect.
    path.run(2_000, true);
    path.check(&[
        Up, Down, Up, Down, Up, Down, Suspect, Down, Suspect, Down, Suspect,
    ]);
    assert!(path.tracker.is_damped());
    let quiet = path.now;
    path.run(30_000, true);
    assert_eq!(path.tracker.state(), Up);
    let released = path.changes.last().expect("changes").0;
    assert!(
        (quiet..quiet + 15_000).contains(&released),
        "released at {released} ms, quiet since {quiet} ms"
    );
}

#[test]
fn damping_ends_within_its_limit_after_any_number_of_flaps() {
    let mut damping = Damping::default();
    let start = Instant::now();
    for n in 0..1_000 {
        damping.flap(start + Duration::from_millis(n));
    }
    let last = start + Duration::from_millis(999);
    let released = damping.released_at().expect("suppressed");
    assert!(
        released <= last + SUPPRESSED_MAX + Duration::from_millis(2),
        "{:?}",
        released - last
    );
    assert!(damping.suppresses(released - Duration::from_millis(5)));
    assert!(!damping.suppresses(released));
}

#[test]
fn next_change_happens_at_the_deadline() {
    let mut path = Path::new();
    assert_eq!(path.tracker.deadline(), None);
    path.run(1_000, true).run(110, false);
    let suspect = path.tracker.deadline().expect("a ping is unanswered");
    assert_eq!(path.tracker.poll(suspect - Duration::from_millis(1)), None);
    assert_eq!(path.tracker.poll(suspect), Some(Suspect));
    let down = path.tracker.deadline().expect("still unanswered");
    assert_eq!(down, suspect + Duration::from_millis(700));
    assert_eq!(path.tracker.poll(down - Duration::from_millis(1)), None);
    assert_eq!(path.tracker.poll(down), Some(Down));
    assert_eq!(path.tracker.deadline(), None);
}

#[test]
fn number_of_stored_pings_is_limited() {
    let mut path = Path::new();
    path.run(100_000, false);
    assert_eq!(path.tracker.outstanding.len(), OUTSTANDING_MAX);
    path.run(1_000, true);
    assert_eq!(path.tracker.state(), Up, "an answer confirms all earlier pings");
}

#[derive(Debug, Clone)]
enum Event {
    Run(u64, bool),
    Close,
}

fn any_events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => (50..3_000u64, any::<bool>()).prop_map(|(ms, works)| Event::Run(ms, works)),
        1 => Just(Event::Close),
    ];
    prop::collection::vec(event, 1..80)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each loss of Up adds 1,000 to a penalty that is below 2,500 whenever the path is Up and decays by at most 3,500 × ln 2 / 8
    /// s. This limits the number of losses in any period.
    #[test]
    fn damping_limits_the_number_of_state_changes(events in any_events()) {
        let mut path = Path::new();
        for event in events {
            match event {
                Event::Run(ms, works) => drop(path.run(ms, works).states()),
                Event::Close => drop(path.close().states()),
            }
        }
        let losses: Vec<u64> =
            path.changes.windows(2).filter(|pair| pair[0].1 == Up).map(|pair| pair[1].0).collect();
        for (from, begin) in losses.iter().enumerate() {
            for (to, end) in losses.iter().enumerate().skip(from) {
                let flaps = (to - from) as f64;
                let seconds = (end - begin) as f64 / 1000.0;
                prop_assert!(flaps * 1000.0 <= 3_500.0 + 304.0 * seconds, "{} flaps in {} s: {:?}", flaps, seconds, losses);
            }
        }
        path.run(SUPPRESSED_MAX.as_millis() as u64 + 1_000, true);
        prop_assert_eq!(path.tracker.state(), Up, "a stable path is up again within the limit");
    }

    #[test]
    fn changes_are_returned_once_and_by_the_deadline(events in any_events()) {
        let mut path = Path::new();
        for event in events {
            match event {
                Event::Run(ms, works) => {
                    path.run(ms, works);
                }
                Event::Close => {
                    path.close();
                }
            }
            let mut idle = path.tracker.clone();
            let now = path.at();
            idle.poll(now);
            prop_assert!(idle.deadline().is_none_or(|deadline| deadline > now), "the caller would loop without waiting");
            // Without events the state does not change before the deadline, which is one millisecond late for the end of a
            // suppression.
            let quiet = idle.deadline().unwrap_or(now + Duration::from_secs(100)) - Duration::from_millis(2);
            prop_assert_eq!(idle.poll(quiet.max(now)), None);
        }
        prop_assert!(path.changes.windows(2).all(|pair| pair[0].1 != pair[1].1), "{:?}", path.changes);
    }
}

#[test]
fn a_slow_path_is_suspect_but_not_down() {
    let mut path = Path::new();
    path.run(1_000, true);
    for _ in 0..100 {
        path.tracker.on_heard(path.at());
        path.run(100, false);
    }
    path.check(&[Up, Suspect]);
}

#[test]
fn the_times_follow_a_long_round_trip() {
    let mut tracker = LinkTracker::new(LinkProfile::LAN);
    tracker.on_pong(Duration::from_millis(1_200), Instant::now());

    assert_eq!(tracker.suspect_after(), Duration::from_millis(2_500));
    assert_eq!(tracker.down_after(), Duration::from_millis(3_200));
}
