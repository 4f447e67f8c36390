//! The definition of a story.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use anyhow::Result;
use tombolo_lab::Profile;
use tombolo_lab::wide_area::Node;

use crate::budget::Budget;
use crate::harness::Harness;
use crate::load::Load;
use crate::propagation::ExportRate;

/// The future of a story's steps.
pub type Running<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// What the failure of a story affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Affected {
    /// Nothing: clients must not notice the failure.
    Nothing,
    /// This cluster: clients fail over to another one.
    Cluster(&'static str),
    /// A path: clients reach the same cluster over another one.
    Path,
}

/// When a story runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Share {
    /// Every night.
    Nightly,
    /// On its own, because it takes long.
    Soak,
}

/// A failure that an operator may see, with its expected effects.
#[derive(Debug, Clone, Copy)]
pub struct Story {
    /// Name on the command line.
    pub name: &'static str,
    /// Description of the failure.
    pub title: &'static str,
    /// When the story runs.
    pub share: Share,
    /// The traffic.
    pub load: Load,
    /// Requirements for the lab.
    pub needs: Needs,
    /// What the failure affects.
    pub affected: Affected,
    /// The error budget.
    pub budget: Budget,
    /// The steps. They begin after [`BASELINE`].
    pub run: for<'a> fn(&'a mut Harness) -> Running<'a>,
}

impl Story {
    /// What most stories have in common: they run every night, under steady traffic that must not notice them.
    pub(crate) const USUAL: Self = Self {
        name: "",
        title: "",
        share: Share::Nightly,
        load: Load::STEADY,
        needs: Needs::USUAL,
        affected: Affected::Nothing,
        budget: Budget::NOTHING,
        run: |_| Box::pin(async { Ok(()) }),
    };
}

/// The requirements of a story.
#[derive(Debug, Clone, Copy)]
pub struct Needs {
    /// Timing of brokers and gateways.
    pub profile: Profile,
    /// Whether the story changes clocks.
    pub clocks: bool,
    /// A broker with a small data disk, and its size in MiB.
    pub small_disk: Option<(Node, u32)>,
    /// Rate of temporary exports.
    pub export_rate: ExportRate,
}

impl Needs {
    /// The requirements of most stories.
    pub const USUAL: Self = Self {
        profile: Profile::Lan,
        clocks: false,
        small_disk: None,
        export_rate: ExportRate::STEADY,
    };
}

/// Duration of the traffic before the first failure: a few hundred requests for comparison.
pub const BASELINE: Duration = Duration::from_secs(4);

/// Duration of the traffic after the last event, to detect late effects.
pub const COOLDOWN: Duration = Duration::from_secs(4);
