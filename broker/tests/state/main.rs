//! Tests of the state machine: results, refusals, and replays.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod commands;
mod drains;
mod drill_history;
mod drills;
mod external;
mod group;
mod joining;
mod log;
mod platforms;
mod publishing;
mod replays;
mod residency;
mod restores;
mod settings;
mod streams;
mod tokens;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tombolo_broker::command::{
    Batch, BrokerAddresses, Command, Description, Issued, Join, Reply, RootRecord, RotationStep,
    StreamPosition,
};
use tombolo_broker::limits;
use tombolo_broker::publishing::{Proposal, PublishStream, RequestEffect};
use tombolo_broker::state::{Class, EntryKey, Refusal, RunningDrill, State, Verdict, apply};
use tombolo_broker::stored::{decode_batch, decode_state, encode_batch, encode_state};
use tombolo_broker::watch_events::missed_changes;
use tombolo_broker::watch_log::{CatchUp, WatchLog};
use tombolo_clusterset::model::endpoint::{IpFamily, Protocol};
use tombolo_clusterset::model::export::SessionAffinity;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::HttpFault;
use tombolo_clusterset::{
    ClusterId, Drill, DrillId, DrillKind, Endpoint, EndpointSlice, Export, Label, Lease, Locality,
    LossPolicy, Namespace, Readiness, ServiceKey, ServicePort, ServiceSpec, ServiceType, SlicePort,
};
use tombolo_trust::{CLOCK_SKEW_MAX, Fingerprint, SecretHash, TokenId, TrustDomain};
use tombolo_wire::v1::entry::Entry;

use crate::commands::*;
use crate::log::Log;
