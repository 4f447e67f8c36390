//! Which format version a batch or a state needs, and how commands are reduced for older brokers.
//!
//! | format | adds |
//! |---|---|
//! | 1 | first format |
//! | 2 | gateways within a network: `Description`, `ClusterView` |
//! | 3 | positions in publish streams: `OpenStream`, `InStream`, `Member::said` |
//! | 4 | drills of kind `http-fault` |
//! | 5 | operators: `AddOperator`, `RevokeOperator`, `State::operators` |
//! | 6 | drains, settings and labels of clusters, confinements |
//! | 7 | trust beyond the clusterset: `External`, `Trust::external` |
//! | 8 | corrections of the replicated clock: `CorrectClock`. Drains that judge all answers, `CloseConnections`, drills of kind `service-down`. `SetBrokerAddress`, `Brokers::names` |
//! | 9 | drains that judge the moved calls of each caller, and their latency |
//! | 10 | `Export::capacity`, `Description::ingresses`, and drains that wait for pods |
//! | 11 | drains that wait for public calls; `Capacity::deployer` |
//! | 12 | drains that roll back when public calls reach no cluster; `Export::priority`; `Apply`, with declared clusters, join hashes and grants for all exporters; records of drills |
//!
//! A writer uses the lowest version that can hold the data, so that older brokers can read as much as possible. They
//! reject the rest. The leader never writes a format that a broker of its group cannot read.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tombolo_clusterset::model::capacity::Capacity;
use tombolo_clusterset::operations::drain::{Rules, compat};
use tombolo_clusterset::{Drill, DrillKind, Export, Priority};

use super::CommandResult;
use crate::command::Command;
use crate::state::{ExternalRefusal, Member, Refusal, State};

/// The format that every release reads.
pub const FIRST: u32 = 1;

/// Adds gateways within a network.
const NETWORK_GATEWAYS: u32 = 2;

/// Adds positions in publish streams.
const STREAMS: u32 = 3;

/// Adds drills that inject faults into HTTP requests.
const HTTP_FAULTS: u32 = 4;

/// Adds operators that were created or revoked.
const OPERATORS: u32 = 5;

/// Adds drains, the settings and labels of clusters, and confinements.
const STEERING: u32 = 6;

/// Adds trust beyond the clusterset.
const EXTERNAL_TRUST: u32 = 7;

/// Adds corrections of the replicated clock.
pub const CLOCK_CORRECTIONS: u32 = 8;

/// Adds drains that judge all answers, requests to close connections, and drills of one service.
const VERDICTS: u32 = 8;

/// Adds new addresses and DNS names of brokers.
const BROKER_NAMES: u32 = 8;

/// Adds drains that judge the moved calls.
const MOVED_CALLS: u32 = 9;

/// Adds the ingress gateways of members, and the capacity of exports. Only a state with a capacity lets drains wait for pods.
const CAPACITY: u32 = 10;

/// Adds drains that wait for public calls.
const PUBLIC_CALLS: u32 = 11;

/// Adds the tool that also manages the replicas of an export.
const DEPLOYERS: u32 = 11;

/// Adds drains that roll back when public calls reach no cluster.
const LOST_PUBLIC_CALLS: u32 = 12;

/// Adds the priority of exports.
const PRIORITIES: u32 = 12;

/// Adds settings from a file.
const SETTINGS: u32 = 12;

/// Adds the records of drills.
const DRILL_RECORDS: u32 = 12;

/// The newest format that this build reads and writes.
pub const FORMAT: u32 = LOST_PUBLIC_CALLS;

/// The newest format that each broker reads, as last reported.
#[derive(Debug, Default)]
pub struct ReadableFormats(BTreeMap<u64, u32>);

impl ReadableFormats {
    /// Records that broker `id` reads formats up to `format`. 0 means that the broker is too old to report it.
    pub fn note(&mut self, id: u64, format: u32) {
        self.0.insert(id, format.max(FIRST));
    }

    /// The newest format that all of `brokers` read. For a broker that has not reported yet, `written` is used, the
    /// format of the group's current state. Assuming the oldest format would drop the stream positions, which protect
    /// against late writes, whenever a broker is down.
    #[must_use]
    pub fn common(&self, brokers: impl Iterator<Item = u64>, written: impl Fn() -> u32) -> u32 {
        let reads = |id| self.0.get(&id).copied().unwrap_or_else(&written);
        brokers.map(reads).min().unwrap_or(FORMAT).min(FORMAT)
    }
}

/// The format needed for `commands`.
pub(super) fn of_commands(commands: &[Command]) -> u32 {
    commands.iter().map(of_command).max().unwrap_or(FIRST)
}

fn of_command(command: &Command) -> u32 {
    match command {
        Command::InStream { command, .. } => of_command(command).max(STREAMS),
        Command::OpenStream { description, .. } | Command::OpenPublish { description, .. }
            if !description.ingresses.is_empty() =>
        {
            CAPACITY
        }
        Command::OpenStream { .. } => STREAMS,
        Command::Upsert { export, .. } => of_export(export),
        Command::OpenPublish { description, .. } => of_gateways(&description.network_gateways),
        Command::Join(join) => of_gateways(&join.description.network_gateways),
        command if records_drill(command) => DRILL_RECORDS,
        Command::StartDrill { drill, .. } => of_drill(drill),
        Command::AddOperator { .. } | Command::RevokeOperator { .. } => OPERATORS,
        Command::StartDrain { schedule, .. } => of_rules(schedule.rules),
        Command::CloseConnections { .. } => VERDICTS,
        Command::CancelDrain { .. }
        | Command::ReportDrain { .. }
        | Command::SetCluster { .. }
        | Command::Confine { .. } => STEERING,
        Command::Apply(_) => SETTINGS,
        Command::External(_) => EXTERNAL_TRUST,
        Command::CorrectClock { .. } => CLOCK_CORRECTIONS,
        Command::SetBrokerAddress { .. } => BROKER_NAMES,
        _ => FIRST,
    }
}

fn records_drill(command: &Command) -> bool {
    matches!(
        command,
        Command::StartDrill { starter: Some(_), .. } | Command::JudgeDrill { .. } | Command::SkipDrill(_)
    )
}

fn of_rules(rules: Rules) -> u32 {
    match rules {
        Rules::Failures => STEERING,
        Rules::AllAnswers => VERDICTS,
        Rules::MovedCalls => MOVED_CALLS,
        Rules::PublicCalls => PUBLIC_CALLS,
        Rules::LostPublicCalls => LOST_PUBLIC_CALLS,
    }
}

fn of_export(export: &Export) -> u32 {
    match export.priority {
        Priority::FIRST => export.capacity.map_or(FIRST, of_capacity),
        _ => PRIORITIES,
    }
}

fn of_capacity(capacity: Capacity) -> u32 {
    match capacity.deployer {
        Some(_) => DEPLOYERS,
        None => CAPACITY,
    }
}

fn of_drill(drill: &Drill) -> u32 {
    match drill.kind {
        DrillKind::HttpFault(_) => HTTP_FAULTS,
        DrillKind::ServiceDown => VERDICTS,
        DrillKind::ClusterDown
        | DrillKind::GatewayKill
        | DrillKind::LinkCut
        | DrillKind::BrokerLeaderKill
        | DrillKind::DnsKill => FIRST,
    }
}

fn of_gateways(within_network: &[SocketAddr]) -> u32 {
    match within_network {
        [] => FIRST,
        _ => NETWORK_GATEWAYS,
    }
}

/// The format needed for `state`.
#[must_use]
pub fn format_of_state(state: &State) -> u32 {
    let of_member = |member: &Member| match member.last_write.stream {
        _ if !member.view.ingresses.is_empty() => CAPACITY,
        0 => of_gateways(&member.view.network_gateways),
        _ => STREAMS,
    };
    let running = state.drills.running.iter().map(|running| &running.drill);
    let finished = state.drills.finished.iter().map(|finished| &finished.drill);
    let drills = running.chain(finished).map(of_drill);
    let members = state.members.values().map(of_member);
    let operators = (!state.operators.is_empty()).then_some(OPERATORS);
    let has_settings = state.members.values().any(Member::has_settings);
    let steering =
        (has_settings || !state.drains.is_empty() || !state.confined.is_empty()).then_some(STEERING);
    let external = state
        .trust
        .iter()
        .filter(|trust| !trust.external.is_empty())
        .map(|_| EXTERNAL_TRUST);
    let drains = state.drains.values().map(|drain| of_rules(drain.schedule.rules));
    let closes = state
        .members
        .values()
        .any(|member| member.view.steering.closing.is_some());
    let exports = state.all_exports().map(|stored| of_export(&stored.export));
    let awaits_pods = state.drains.values().any(|drain| drain.preparation.is_some());
    let has_no_file =
        state.declared.is_empty() && state.service_grants.is_empty() && state.join_hashes.is_empty();
    members
        .chain((!has_no_file).then_some(SETTINGS))
        .chain(exports)
        .chain(awaits_pods.then_some(CAPACITY))
        .chain(closes.then_some(VERDICTS))
        .chain(drains)
        .chain((!state.brokers.names.is_empty()).then_some(BROKER_NAMES))
        .chain(drills)
        .chain((!state.drills.history.is_empty()).then_some(DRILL_RECORDS))
        .chain(operators)
        .chain(steering)
        .chain(external)
        .max()
        .unwrap_or(FIRST)
}

/// Removes from `command` what readers of `format` do not know. The sender publishes it again after the upgrade.
pub fn limit(command: &mut Command, format: u32) {
    if format < PRIORITIES {
        remove_priority(command);
    }
    // A schedule relies on its records, so its drill is refused instead.
    if format < DRILL_RECORDS
        && let Command::StartDrill { starter, .. } = command
    {
        starter.take_if(|starter| !starter.is_scheduled);
    }
    if format < LOST_PUBLIC_CALLS
        && let Command::StartDrain { schedule, .. } = command
    {
        schedule.rules = schedule.rules.min(Rules::PublicCalls);
    }
    if format < DEPLOYERS {
        remove_deployer(command);
    }
    if format < PUBLIC_CALLS
        && let Command::StartDrain { schedule, .. } = command
    {
        schedule.rules = schedule.rules.min(Rules::MovedCalls);
    }
    if format < CAPACITY {
        remove_capacity(command);
    }
    if format < MOVED_CALLS {
        match command {
            Command::StartDrain { schedule, .. } => {
                schedule.rules = schedule.rules.min(Rules::AllAnswers);
                schedule.latency_budget = None;
            }
            Command::ReportDrain { report, .. } => compat::remove_callers_and_latency(&mut report.tally),
            _ => {}
        }
    }
    if format < VERDICTS {
        match command {
            Command::StartDrain { schedule, .. } => schedule.rules = Rules::Failures,
            Command::ReportDrain { report, .. } => compat::reduce(&mut report.tally),
            _ => {}
        }
    }
    if format < STREAMS {
        *command = without_stream(std::mem::replace(command, Command::Tick));
    }
    if format < NETWORK_GATEWAYS {
        match command {
            Command::OpenPublish { description, .. } => description.network_gateways.clear(),
            Command::Join(join) => join.description.network_gateways.clear(),
            _ => {}
        }
    }
}

/// The outcomes of `commands` if readers of `format` cannot read them, not even after [`limit`]. None if they can.
#[must_use]
pub fn refuse(commands: &[Command], format: u32) -> Option<Vec<CommandResult>> {
    let refused = |command: &Command| {
        CommandResult::from(Err(match of_command(command) {
            EXTERNAL_TRUST => ExternalRefusal::NeedsUpgrade.into(),
            OPERATORS => Refusal::OperatorsNeedUpgrade,
            _ if matches!(command, Command::Apply(_)) => Refusal::SettingsNeedUpgrade,
            _ if records_drill(command) => Refusal::DrillRecordsNeedUpgrade,
            _ if matches!(command, Command::StartDrill { .. }) => Refusal::DrillNeedsUpgrade,
            _ if matches!(command, Command::SetBrokerAddress { .. }) => Refusal::BrokerAddressNeedsUpgrade,
            _ => Refusal::SteeringNeedsUpgrade,
        }))
    };
    (of_commands(commands) > format).then(|| commands.iter().map(refused).collect())
}

fn remove_priority(command: &mut Command) {
    match command {
        Command::InStream { command, .. } => remove_priority(command),
        Command::Upsert { export, .. } => export.priority = Priority::FIRST,
        _ => {}
    }
}

fn remove_deployer(command: &mut Command) {
    match command {
        Command::InStream { command, .. } => remove_deployer(command),
        Command::Upsert { export, .. } => {
            if let Some(capacity) = &mut export.capacity {
                capacity.deployer = None;
            }
        }
        _ => {}
    }
}

fn remove_capacity(command: &mut Command) {
    match command {
        Command::InStream { command, .. } => remove_capacity(command),
        Command::Upsert { export, .. } => export.capacity = None,
        Command::OpenStream { description, .. } | Command::OpenPublish { description, .. } => {
            description.ingresses.clear()
        }
        _ => {}
    }
}

fn without_stream(command: Command) -> Command {
    match command {
        Command::InStream { command, .. } => *command,
        Command::OpenStream {
            cluster,
            held,
            description,
            ..
        } => Command::OpenPublish {
            cluster,
            held,
            description,
        },
        other => other,
    }
}
