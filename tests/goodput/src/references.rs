//! Runs a scenario beside its references: all calls stay at home, follow the best fixed split, or meet a stated cap.

use std::num::NonZero;
use std::ops::Range;

use crate::calls::{self, Call};
use crate::scenario::{Failure, Family, HOME, Scenario, Servers};
use crate::score::Score;
use crate::simulation::{Placement, simulate};

/// No split needs to be better, in percent.
const GOOD_ENOUGH: f64 = 99.9;

/// The search moves these shares of the calls between two clusters.
const MOVES: [f64; 5] = [0.25, 0.125, 0.0625, 0.03125, 0.015_625];

/// The results of one scenario.
#[derive(Debug, Clone)]
pub struct Row {
    pub scenario: Scenario,
    pub product: Score,
    pub at_home: Score,
    /// The product as the manual advises it: with a cap in each cluster, if the load does not fit.
    pub advised: Score,
    /// The goodput of the best fixed split, in percent.
    pub best_split: f64,
}

/// The rows of both families for each seed, computed on all processors.
pub fn of_seeds(seeds: Range<u64>) -> Vec<Row> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let of_seed = |seed| [Family::Basic, Family::Features].map(|family| Row::of(Scenario::of(family, seed)));
    let of_thread = |first| {
        seeds
            .clone()
            .skip(first)
            .step_by(threads)
            .flat_map(of_seed)
            .collect::<Vec<_>>()
    };

    std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads)
            .map(|first| scope.spawn(move || of_thread(first)))
            .collect();
        running
            .into_iter()
            .flat_map(|thread| thread.join().expect("no simulation panics"))
            .collect()
    })
}

impl Row {
    pub fn of(scenario: Scenario) -> Self {
        let calls = calls::draw(&scenario);
        let score = |placement| Score::of(&scenario, &simulate(&scenario, &calls, placement));
        let product = score(Placement::Product);
        let at_home = score(Placement::Fixed(&[1.0]));
        let advised = if scenario.load_fits() {
            product
        } else {
            score(Placement::Capped)
        };

        let best_split = match scenario.failure {
            Failure::None | Failure::Drain(_) => at_home.goodput,
            _ => best_split(&scenario, &calls, at_home.goodput),
        };
        Self {
            scenario,
            product,
            at_home,
            advised,
            best_split,
        }
    }

    /// The points by which the product is below the best split.
    pub fn gap(&self) -> f64 {
        self.best_split - self.product.goodput
    }

    /// The points by which the advised product is below staying at home.
    pub fn harm(&self) -> f64 {
        (self.at_home.goodput - self.advised.goodput).max(0.0)
    }
}

/// Tries a coarse grid of splits, and then ever smaller moves between two clusters.
fn best_split(scenario: &Scenario, calls: &[Call], at_home: f64) -> f64 {
    let clusters = scenario.pods.len();
    let mut search = Search {
        scenario,
        calls,
        shares: [1.0, 0.0, 0.0],
        goodput: at_home,
        tried: vec![[1.0, 0.0, 0.0]],
    };

    let grid = [
        [0.0, 1.0, 0.0],
        [0.5, 0.5, 0.0],
        [0.0, 0.0, 1.0],
        [0.5, 0.0, 0.5],
        [0.0, 0.5, 0.5],
    ];
    for shares in grid
        .into_iter()
        .filter(|shares| clusters == 3 || shares[2] == 0.0)
    {
        search.consider(shares);
    }

    // Without limits, goodput is linear in the shares. So one cluster alone is best.
    if scenario.servers != Servers::Unlimited {
        let pairs = (0..clusters).flat_map(|from| (0..clusters).map(move |to| (from, to)));
        for share in MOVES {
            for (from, to) in pairs.clone().filter(|(from, to)| from != to) {
                let mut shares = search.shares;
                shares[from] -= share;
                shares[to] += share;
                search.consider(shares);
            }
        }
    }
    search.goodput
}

struct Search<'s> {
    scenario: &'s Scenario,
    calls: &'s [Call],
    /// The best split so far, and its goodput.
    shares: [f64; 3],
    goodput: f64,
    tried: Vec<[f64; 3]>,
}

impl Search<'_> {
    fn consider(&mut self, mut shares: [f64; 3]) {
        // A split may not overfill the queue of a standby. It would save home by using a small standby as a bin.
        if self.scenario.servers != Servers::Shedding {
            for standby in 1..self.scenario.pods.len() {
                let excess = (shares[standby] - self.scenario.room(standby)).max(0.0);
                shares[standby] -= excess;
                shares[HOME] += excess;
            }
        }
        if self.goodput >= GOOD_ENOUGH
            || shares.iter().any(|share| *share < 0.0)
            || self.tried.contains(&shares)
        {
            return;
        }

        self.tried.push(shares);
        let goodput = Score::of(
            self.scenario,
            &simulate(self.scenario, self.calls, Placement::Fixed(&shares)),
        )
        .goodput;
        if goodput > self.goodput {
            (self.shares, self.goodput) = (shares, goodput);
        }
    }
}
