//! Calls and downloads between two clusters on an imperfect link, beside a pair of HAProxy with mTLS on the same link.

mod haproxy;
mod speed;

use std::time::Duration;

use anyhow::Result;
use tombolo_lab::Lab;
use tombolo_lab::pair::{self, Gateways, Way};
use tombolo_lab::wide_area::Link;

use self::speed::Load;
use crate::bed::{Bed, Effort};
use crate::gateway::HAPROXY;
use crate::lab;
use crate::row::{Goal, Peer, Row};
use crate::tools::Tool;

/// Programs besides Tombolo.
pub(crate) const TOOLS: &[Tool] = &[HAPROXY];

/// A measurement takes so many turns of other benchmarks, because windows need seconds to settle.
const TURNS: u32 = 6;

/// One row.
struct Case {
    figure: &'static str,
    unit: &'static str,
    load: Load,
    link: Link,
    gateways: Gateways,
    way: Way,
    /// Whether the nodes have loaded `tcp_bbr`. HAProxy keeps CUBIC.
    has_bbr: bool,
}

const REPLICAS: Gateways = Gateways {
    has_replicas: true,
    ..Gateways::DEFAULT
};

const LOSSY: Case = Case {
    figure: "calls a second, 64 clients, 80 ms, 1 % loss",
    unit: "",
    load: Load::Calls,
    link: Link::clean(80).with_loss(0.01),
    gateways: Gateways::DEFAULT,
    way: Way::Gateways,
    has_bbr: false,
};

const DOWNLOAD: Case = Case {
    figure: "one download, 150 ms, two replicas",
    unit: "Mbit/s",
    load: Load::Download,
    link: Link::clean(150),
    gateways: REPLICAS,
    ..LOSSY
};

const CASES: [Case; 7] = [
    Case {
        figure: "calls a second, 64 clients, 30 ms, 0.1 % loss",
        link: Link::clean(30).with_loss(0.001),
        ..LOSSY
    },
    LOSSY,
    Case {
        figure: "the same on nodes with BBR",
        has_bbr: true,
        ..LOSSY
    },
    Case {
        figure: "the same on nodes with BBR, with two sidecars",
        way: Way::Sidecars,
        has_bbr: true,
        ..LOSSY
    },
    DOWNLOAD,
    Case {
        figure: "QUIC: one download, 150 ms, two replicas",
        gateways: Gateways {
            transport: "quic",
            ..REPLICAS
        },
        ..DOWNLOAD
    },
    Case {
        figure: "small calls beside 16 downloads, 80 ms, 100 Mbit/s: 1 / their time",
        unit: "1/s",
        load: Load::CallsBesideDownloads,
        link: Link::clean(80).with_rate(100, 50),
        ..LOSSY
    },
];

/// For each case, the figures of Tombolo and HAProxy in each round.
type Figures = Vec<Vec<[f64; 2]>>;

pub(crate) fn run(bed: &Bed, effort: &Effort) -> Result<Vec<Row>> {
    let figures: Figures = lab::run_child("network-lab", bed, effort, TURNS * effort.turn)?;

    let rows = CASES.iter().zip(figures).map(|(case, rounds)| {
        let samples = |at: usize| rounds.iter().map(|round| round[at]).collect();
        Row {
            peers: vec![Peer {
                name: "HAProxy",
                samples: samples(1),
            }],
            goal: Goal::at_least(1.0, "HAProxy"),
            ..Row::new(case.figure, case.unit, samples(0))
        }
    });
    Ok(rows.collect())
}

/// The work of the child process.
pub(crate) async fn measure(mut lab: Lab, rounds: usize, time: Duration) -> Result<Figures> {
    let _haproxy = haproxy::start(&lab.layout.root)?;
    let mut figures = Figures::new();

    for case in &CASES {
        let mut taken = Vec::new();
        // Each round has new gateways, which have not dialled further tunnels yet.
        for _ in 0..rounds {
            let mut clusterset = case.gateways.clusterset();
            clusterset.kernel.has_bbr = case.has_bbr;
            pair::start(&mut lab, clusterset, Link::clean(case.link.rtt_ms)).await?;
            pair::until_served(haproxy::ADDRESS).await?;

            let address = case.way.address(&lab).await?;
            let ours = speed::measure(&lab, address, case.link, case.load, time).await?;
            lab.stop().await?;

            taken.push([
                ours,
                speed::measure(&lab, haproxy::ADDRESS, case.link, case.load, time).await?,
            ]);
        }
        figures.push(taken);
    }
    Ok(figures)
}
