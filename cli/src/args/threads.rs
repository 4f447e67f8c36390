//! The number of workers of each command.

use clap::Args;
use tombolo_clusterset::mesh::WORKERS;
use tombolo_daemon::seam::threads::{Duty, WORKERS_MAX};

use super::Command;

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Threads {
    /// Worker threads. Default: 1 for sidecar and gateway; one for each core up to 8 for edge and DNS server, and up to 4 for
    /// the other roles
    #[arg(long, env = WORKERS.variable, value_name = "COUNT", value_parser = parse_workers)]
    workers: Option<Workers>,
}

/// None is the default. A pod without the annotation has an empty variable, and one that requests no CPU has 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Workers(Option<u16>);

fn parse_workers(text: &str) -> Result<Workers, String> {
    match text.trim().parse() {
        _ if text.is_empty() => Ok(Workers(None)),
        Ok(0) => Ok(Workers(None)),
        Ok(count @ 1..=WORKERS_MAX) => Ok(Workers(Some(count))),
        _ => Err(format!("use a number from 1 to {WORKERS_MAX}")),
    }
}

impl Threads {
    fn workers(self) -> Option<u16> {
        self.workers?.0
    }
}

impl Command {
    /// What the process does, and the number of workers that the user has set.
    pub(crate) fn threads(&self) -> (Duty, Option<u16>) {
        match self {
            Self::Sidecar { threads, .. } => (Duty::OnePod, threads.workers()),
            Self::NodeProxy { .. } => (Duty::OnePod, Some(1)),
            Self::Gateway(role) => (Duty::Link, role.threads.workers()),
            Self::Dns(role) => (Duty::Cluster, role.threads.workers()),
            Self::Edge { threads, .. } => (Duty::Cluster, threads.workers()),
            Self::Agent(role) | Self::Mesh(role) | Self::SampleBackends(role) => {
                (Duty::Control, role.threads.workers())
            }
            Self::Broker(broker) => (Duty::Control, broker.threads.workers()),
            Self::EdgeController(threads) | Self::NodeAgent { threads, .. } => {
                (Duty::Control, threads.workers())
            }
            Self::KeepRunning { .. } => (Duty::Control, Some(1)),
            _ => (Duty::Control, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_a_small_number_or_empty() {
        assert_eq!(parse_workers(""), Ok(Workers(None)));
        assert_eq!(parse_workers("0"), Ok(Workers(None)));
        assert_eq!(parse_workers("2"), Ok(Workers(Some(2))));

        for text in ["1000", "two", "-1"] {
            assert!(parse_workers(text).is_err(), "{text}");
        }
    }
}
