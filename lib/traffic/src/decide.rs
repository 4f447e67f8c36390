//! Decides about one request.

use std::sync::Arc;

use rand::RngExt;

use crate::model::{Action, Backend, BackendKind, DirectResponse, Redirect, Rule};
use crate::path::normalized;
use crate::request::Request;
use crate::routes::RouteTable;

/// Whether a backend can take requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// At least one endpoint is ready and reachable.
    Ready,
    /// The service exists, but no endpoint can take a request now.
    Down,
    /// The service, port or subset does not exist.
    Missing,
}

/// The decision about a request.
#[derive(Debug, Clone)]
pub struct Decision<'r> {
    /// The rule that matched. None if no route concerns the port, or none matches.
    pub rule: Option<&'r Arc<Rule>>,
    /// What happens to the request.
    pub verdict: Verdict<'r>,
}

/// What happens to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict<'r> {
    /// No route concerns the port. The request goes to the service that was called.
    Passed,
    /// The request goes to this backend.
    Forward(&'r Backend),
    /// The client is sent to another address.
    Redirect(&'r Redirect),
    /// The sidecar answers.
    Respond(&'r DirectResponse),
    /// Routes concern the port, but none matches. The answer is 404.
    NoMatch,
    /// The rule has no backend, or the drawn one does not exist. The answer is 500.
    NoBackend,
}

/// Decides about `request`. `availability` tells which backends can take it.
pub fn decide<'r>(
    routes: &'r RouteTable,
    request: &impl Request,
    availability: impl Fn(&Backend) -> Availability,
    rng: &mut impl rand::Rng,
) -> Decision<'r> {
    if !routes.is_routed {
        return Decision {
            rule: None,
            verdict: Verdict::Passed,
        };
    }
    let path = normalized(request.path());
    let matching = routes
        .entries
        .iter()
        .find(|entry| entry.when.holds(request, &path));
    let Some(rule) = matching.map(|entry| &entry.rule) else {
        return Decision {
            rule: None,
            verdict: Verdict::NoMatch,
        };
    };
    let verdict = match &rule.action {
        Action::Redirect(redirect) => Verdict::Redirect(redirect),
        Action::Respond(response) => Verdict::Respond(response),
        Action::Forward(backends) => match drawn(backends, availability, rng) {
            Some(backend) => Verdict::Forward(backend),
            None => Verdict::NoBackend,
        },
    };
    Decision {
        rule: Some(rule),
        verdict,
    }
}

/// The share of the requests that each backend gets, from 0 to 1. A backend that is down gives its share to the others. The share of a
/// backend that does not exist is lost: those requests fail, so that a mistake is seen.
#[must_use]
pub fn shares(backends: &[Backend], availability: impl Fn(&Backend) -> Availability) -> Vec<f64> {
    let states: Vec<Availability> = backends
        .iter()
        .map(|backend| state(backend, &availability))
        .collect();
    let total = |counts: &dyn Fn(Availability) -> bool| -> f64 {
        let counted = backends.iter().zip(&states).filter(|(_, state)| counts(**state));
        counted.map(|(backend, _)| f64::from(backend.weight)).sum()
    };
    let all = total(&|_| true);
    if all == 0.0 {
        return vec![0.0; backends.len()];
    }
    let missing = total(&|state| state == Availability::Missing);
    let ready = total(&|state| state == Availability::Ready);
    // Without a ready backend, the requests fail wherever they go.
    let growth = if ready == 0.0 {
        1.0
    } else {
        (all - missing) / ready
    };
    let share = |(backend, state): (&Backend, &Availability)| {
        let own = f64::from(backend.weight) / all;
        match state {
            Availability::Ready => own * growth,
            Availability::Down if ready > 0.0 => 0.0,
            Availability::Down | Availability::Missing => own,
        }
    };
    backends.iter().zip(&states).map(share).collect()
}

pub fn drawn<'r>(
    backends: &'r [Backend],
    availability: impl Fn(&Backend) -> Availability,
    rng: &mut impl rand::Rng,
) -> Option<&'r Backend> {
    if let [only] = backends {
        return (only.weight > 0 && state(only, &availability) != Availability::Missing).then_some(only);
    }
    let shares = shares(backends, &availability);
    let mut point = rng.random::<f64>() * shares.iter().sum::<f64>();
    let last = shares.iter().rposition(|share| *share > 0.0)?;
    let at = shares.iter().position(|share| {
        point -= share;
        point < 0.0
    });
    let backend = backends.get(at.unwrap_or(last))?;
    (state(backend, &availability) != Availability::Missing).then_some(backend)
}

fn state(backend: &Backend, availability: impl Fn(&Backend) -> Availability) -> Availability {
    match backend.kind {
        BackendKind::Service | BackendKind::Import => availability(backend),
        BackendKind::Unknown => Availability::Missing,
    }
}
