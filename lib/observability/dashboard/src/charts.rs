//! Rate, errors and latency of all calls in the last minutes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::state::{EdgeTraffic, State};

/// The time that the charts show.
const SPAN: Duration = Duration::from_secs(300);

/// Shortest time between two points. A chart is too narrow for more.
const STEP: Duration = Duration::from_millis(1_500);

/// The points of the charts, the oldest first. Each is an average over the window.
#[derive(Debug, Default)]
pub(crate) struct Charts(VecDeque<(Instant, EdgeTraffic)>);

impl Charts {
    /// Adds a point, unless the last one is recent or nothing is known.
    pub(crate) fn update(&mut self, state: &State, now: Instant) {
        self.0.retain(|(at, _)| now.duration_since(*at) <= SPAN);
        let mut sum = EdgeTraffic::default();
        state.edges.values().for_each(|seen| sum.add(seen));
        let has_answers = state.clusters.values().any(|answers| *answers);
        let is_known = has_answers && (sum.rate > 0.0 || !state.is_measuring);
        if is_known
            && self
                .0
                .back()
                .is_none_or(|(at, _)| now.duration_since(*at) >= STEP)
        {
            self.0.push_back((now, sum));
        }
    }

    /// Points have an age instead of a time, because the browser may have another clock.
    pub(crate) fn json(&self, now: Instant) -> Value {
        let points = self.0.iter().map(|(at, sum)| {
            json!({
                "age_seconds": now.duration_since(*at).as_secs_f64(),
                "rate": sum.rate,
                "error_share": sum.error_share(),
                "p50_ms": sum.recent.durations.quantile_ms(0.5),
                "p99_ms": sum.recent.durations.quantile_ms(0.99),
            })
        });
        json!({ "span_seconds": SPAN.as_secs(), "points": points.collect::<Vec<_>>() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::{edge, seen};

    fn state(requests: u64, is_measuring: bool) -> State {
        State {
            clusters: [("east".parse().unwrap(), true)].into(),
            edges: [
                (edge("shop/cart", "west"), seen(requests * 3, 0)),
                (edge("shop/cart", "north"), seen(requests, requests)),
            ]
            .into(),
            is_measuring,
            ..State::default()
        }
    }

    #[test]
    fn points_add_all_calls_and_end_after_five_minutes() {
        let start = Instant::now();
        let mut charts = Charts::default();
        for second in 0..=1_000 {
            charts.update(&state(10, false), start + Duration::from_secs(second));
        }
        let points = charts.json(start + Duration::from_secs(1_000))["points"].take();
        assert_eq!(points.as_array().unwrap().len(), 151);
        let oldest = ["age_seconds", "rate", "error_share"].map(|field| &points[0][field]);
        assert_eq!(json!(oldest), json!([300.0, 40.0, 0.25]));
    }

    #[test]
    fn an_unknown_rate_is_not_drawn_as_zero() {
        for (state, points) in [
            (state(0, true), 0),
            (State::default(), 0),
            (state(1, true), 1),
            (state(0, false), 1),
        ] {
            let mut charts = Charts::default();
            charts.update(&state, Instant::now());
            assert_eq!(charts.0.len(), points, "{state:?}");
        }
    }
}
