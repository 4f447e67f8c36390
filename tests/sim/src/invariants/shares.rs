//! Shares and weights never take an endpoint away from a service. They only change which one is tried first.

use super::{Invariant, View};
use crate::environment::Fact;

/// Compares the plan of each flow with the one without shares and weights.
#[derive(Debug)]
pub struct Shares;

impl Invariant for Shares {
    fn name(&self) -> &'static str {
        "shares leave all endpoints"
    }

    fn check_fact(&mut self, fact: &Fact, _: View<'_>) -> Result<(), String> {
        match fact {
            Fact::Routed {
                from,
                key,
                endpoints: (planned, all),
                ..
            } if planned != all => Err(format!(
                "gateway {from} can use only {planned} of the {all} endpoints of {key}"
            )),
            _ => Ok(()),
        }
    }
}
