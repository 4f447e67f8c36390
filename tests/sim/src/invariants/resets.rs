//! Silence closes a tunnel only when that gains something: after seconds if its cluster answers in another tunnel, and
//! otherwise after minutes.

use std::time::Duration;

use super::{Invariant, View};
use crate::environment::Fact;

/// The promised times, less the ping interval in which silence is measured.
const WITH_ANOTHER_TUNNEL: Duration = Duration::from_millis(4_900);
const WITHOUT: Duration = Duration::from_millis(119_900);

/// A cluster answers if it was heard so recently.
const RECENTLY: Duration = Duration::from_secs(1);

/// The invariant.
#[derive(Debug)]
pub struct Resets;

impl Invariant for Resets {
    fn name(&self) -> &'static str {
        "resets"
    }

    fn check_fact(&mut self, fact: &Fact, _view: View<'_>) -> Result<(), String> {
        let Fact::TunnelGivenUp {
            at,
            silence,
            cluster_silence,
        } = fact
        else {
            return Ok(());
        };

        let allowed_after = if *cluster_silence <= RECENTLY {
            WITH_ANOTHER_TUNNEL
        } else {
            WITHOUT
        };
        match *silence >= allowed_after {
            true => Ok(()),
            false => Err(format!(
                "gateway {at} closed a tunnel after {silence:?} of silence; its cluster was silent for {cluster_silence:?}"
            )),
        }
    }
}
