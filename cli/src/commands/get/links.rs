//! `get links`.

use serde::Serialize;

use super::text_or_dash;
use crate::operator::local::ObservedCluster;
use crate::output::{Tone, paint, table};

/// The path from one cluster to another, as reported by the gateway of the first.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct LinkItem {
    pub(crate) from: String,
    pub(crate) to: String,
    /// `up`, `suspect`, `down` or `unknown`.
    pub(crate) state: &'static str,
    /// Smoothed round trip time, milliseconds; null until measured.
    pub(crate) rtt_ms: Option<f64>,
    /// `quic` or `h2`; empty if there is no tunnel.
    pub(crate) transport: String,
    /// `dialled` if `from` opened the tunnel, `accepted` if `to` did; empty if there is no tunnel.
    pub(crate) direction: &'static str,
    /// Peer address of the tunnel; empty if there is none.
    pub(crate) peer: String,
    /// Why the link is not up; empty if it is up.
    pub(crate) reason: String,
    /// The open tunnels of both directions. This and the next three are null if the gateway does not report them.
    pub(crate) tunnels: Option<u64>,
    pub(crate) flows: Option<u64>,
    /// Payload from `from` to `to`, averaged over ten seconds.
    pub(crate) sent_bytes_per_second: Option<u64>,
    pub(crate) received_bytes_per_second: Option<u64>,
    /// The lost part of the QUIC packets that `from` has sent in that time; null without such packets.
    pub(crate) loss_percent: Option<f64>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Links {
    pub(crate) items: Vec<LinkItem>,
}

impl Links {
    /// One item for each pair of clusters. The state is `unknown` if the gateway does not report the link.
    pub(crate) fn of<'a>(observed: impl IntoIterator<Item = &'a ObservedCluster>) -> Self {
        let mut items = Vec::new();
        for one in observed {
            for other in one
                .snapshot
                .clusters
                .keys()
                .filter(|other| **other != one.cluster)
            {
                let report = one.links.get(other);
                let direction = match report {
                    Some(report) if report.transport.is_empty() => "",
                    Some(report) if report.reversed => "accepted",
                    Some(_) => "dialled",
                    None => "",
                };
                let load = report.map(|report| report.load).filter(|load| load.tunnels > 0);
                items.push(LinkItem {
                    tunnels: load.map(|load| load.tunnels),
                    flows: load.map(|load| load.flows),
                    sent_bytes_per_second: load.map(|load| load.sent_bytes_per_second),
                    received_bytes_per_second: load.map(|load| load.received_bytes_per_second),
                    loss_percent: load
                        .and_then(|load| load.loss_per_million)
                        .map(|loss| loss as f64 / 10_000.0),
                    from: one.cluster.to_string(),
                    to: other.to_string(),
                    state: report.map_or("unknown", |report| report.state.as_str()),
                    rtt_ms: report
                        .and_then(|report| report.rtt)
                        .map(|rtt| rtt.as_secs_f64() * 1000.0),
                    transport: report.map(|report| report.transport.clone()).unwrap_or_default(),
                    direction,
                    peer: report.map(|report| report.peer.clone()).unwrap_or_default(),
                    reason: match report {
                        Some(report) => report.reason.clone(),
                        None if one.links.is_empty() => {
                            format!("the gateway of {} does not answer", one.cluster)
                        }
                        None => "not tried yet".to_owned(),
                    },
                });
            }
        }
        Self { items }
    }

    pub(crate) fn table(&self) -> String {
        let rows = self.items.iter().map(|item| {
            [
                item.from.clone(),
                item.to.clone(),
                state_cell(item.state),
                item.rtt_ms
                    .map_or_else(|| "-".to_owned(), |rtt| format!("{rtt:.1}ms")),
                text_or_dash(&item.transport),
                text_or_dash(item.direction),
                or_dash(item.tunnels, |tunnels| tunnels.to_string()),
                or_dash(item.flows, |flows| flows.to_string()),
                or_dash(item.sent_bytes_per_second, megabits),
                or_dash(item.received_bytes_per_second, megabits),
                or_dash(item.loss_percent, |loss| format!("{loss:.2}%")),
                text_or_dash(&item.reason),
            ]
        });
        table(
            [
                "FROM",
                "TO",
                "STATE",
                "RTT",
                "TRANSPORT",
                "DIRECTION",
                "TUNNELS",
                "FLOWS",
                "SENT",
                "RECEIVED",
                "LOSS",
                "REASON",
            ],
            rows,
        )
    }
}

fn or_dash<T>(value: Option<T>, text: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), text)
}

fn megabits(bytes_per_second: u64) -> String {
    format!("{:.1}Mbit/s", bytes_per_second as f64 * 8.0 / 1e6)
}

pub(crate) fn state_cell(state: &str) -> String {
    let tone = match state {
        "up" => Tone::Good,
        "down" => Tone::Bad,
        _ => Tone::Warn,
    };
    paint(tone, state)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures;
    use super::*;

    #[test]
    fn table_has_one_row_per_pair_of_clusters() {
        let table = Links::of([&fixtures::west(), &fixtures::east_without_gateway()]).table();
        assert_eq!(
            table,
            "FROM  TO    STATE    RTT    TRANSPORT  DIRECTION  TUNNELS  FLOWS  SENT  RECEIVED  LOSS  REASON\n\
             west  east  up       1.5ms  quic       dialled    -        -      -     -         -     -\n\
             east  west  unknown  -      -          -          -        -      -     -         -     the gateway of east does not answer"
        );
    }
}
