//! What a client tries, and what it reports. Both travel as JSON: in its arguments, and in its termination message.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// One row of the report, for a pair of clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    /// The exports of one cluster become imports of the other.
    Export,
    /// The name of a service resolves to its clusterset IP.
    Name,
    /// The name of a single pod resolves, and leads to it.
    HeadlessName,
    /// A TCP connection.
    Tcp,
    /// A UDP datagram.
    Udp,
    /// A large transfer in both directions.
    Transfer,
    /// A TCP connection of a pod with a sidecar.
    Sidecar,
    /// Calls move to another cluster when the local server is not ready any more.
    Failover,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Export => "export",
            Self::Name => "name",
            Self::HeadlessName => "headless name",
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Transfer => "large transfer",
            Self::Sidecar => "sidecar",
            Self::Failover => "failover",
        })
    }
}

/// One task of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// What to try.
    pub check: Check,
    /// The name of the server. Only the checks of names use it, so that a broken DNS hides no other result.
    pub name: String,
    /// The clusterset IP of the server. None for a headless service.
    pub address: Option<IpAddr>,
    /// The cluster that must answer. For a failover, the one that must stop answering.
    pub cluster: String,
}

/// How a trial has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Symptom {
    /// The ServiceImport is missing.
    NoImport,
    /// The client did not run.
    NoClient,
    /// The name does not resolve.
    NoName,
    /// Packets get no answer.
    Silence,
    /// No connection is accepted.
    Refusal,
    /// A connection is accepted, and ends without an answer.
    Reset,
    /// The answer is not the expected one.
    WrongAnswer,
}

/// A failed trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Its kind.
    pub symptom: Symptom,
    /// What happened.
    pub message: String,
}

impl Failure {
    /// A failure with this message.
    pub fn new(symptom: Symptom, message: impl Into<String>) -> Self {
        Self {
            symptom,
            message: message.into(),
        }
    }
}

/// What a successful trial has measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// The shortest of several round trips.
    pub round_trip_us: Option<u64>,
    /// The payload in each direction.
    pub bytes_per_second: Option<u64>,
    /// From the end of the local server until only other clusters answer. This includes its readiness probe.
    pub failover_ms: Option<u64>,
    /// The calls that failed in that time.
    pub failed_calls: Option<u64>,
}

/// The result of a trial.
pub type TrialResult = Result<Figures, Failure>;

/// A check between two clusters, which are given by their numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The cluster of the client.
    pub from: usize,
    /// The cluster of the server. None for a failover, which any other cluster may take.
    pub to: Option<usize>,
    /// What was tried.
    pub check: Check,
    /// The result.
    pub outcome: TrialResult,
}
