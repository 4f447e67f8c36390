//! The publish stream of an agent: any sequence of valid and invalid requests.
//!
//! - A proposal is for the agent's own cluster and the epoch of the stream. It is decoded from the log to the same value.
//! - The reason of a rejection has a limited length. A rejection does not affect later requests.
//! - A full state ends with the keys that were named and not withdrawn, including those of rejected exports.
//! - Skipping unchanged exports in the log gives the same exports as writing all of them.

use std::collections::BTreeSet;

use arbitrary::{Arbitrary, Unstructured};
use prost::Message;
use tombolo_broker::command::{Batch, Command, Reply};
use tombolo_broker::publishing::{Proposal, ProtocolError, PublishStream, RequestEffect};
use tombolo_broker::state::{State, Verdict, apply};
use tombolo_broker::stored::{decode_batch, encode_batch};
use tombolo_clusterset::{ClusterId, Export, ServiceKey};
use tombolo_wire::v1;
use tombolo_wire::v1::publish_request::Request;

use super::{REASON_MAX, steps};
use crate::{Target, world};

/// An export with its endpoints as a message, a value and a command.
pub const TARGET: Target = Target {
    name: "publish_stream",
    run,
    input_max: 16 * 1024,
    memory_max: 8 << 20,
};

#[derive(Debug, Arbitrary)]
enum Step {
    Init,
    Upsert {
        of: u8,
        which: u8,
        variant: u8,
    },
    Delete {
        which: u8,
    },
    Done,
    /// Writes all requests since the last write.
    Alive,
    /// Any bytes that can be decoded as a request.
    Raw(Vec<u8>),
}

fn run(input: &[u8]) {
    let here = world::cluster(0);
    let mut agent = Agent::open(&here);
    let mut named: Option<BTreeSet<ServiceKey>> = None;
    for step in steps::<Step>(&mut Unstructured::new(input)) {
        let Some(message) = request(step) else { continue };
        let request = message.request.clone();
        let effect = match agent.take(message) {
            Ok(effect) => effect,
            Err(error) => {
                check_length(&error.to_string());
                if error == ProtocolError::NotBegun {
                    assert_eq!(named, None, "the full state has not begun");
                }
                continue;
            }
        };
        update_named(&mut named, request);
        match &effect {
            RequestEffect::Proposal(Proposal { command, .. })
            | RequestEffect::Unchanged(Proposal { command, .. }) => {
                check_proposal(command, &here, agent.epoch, &mut named);
                let batch = Batch {
                    unix_ms: 1,
                    commands: vec![(**command).clone()],
                };
                assert_eq!(decode_batch(encode_batch(&batch)).as_ref(), Ok(&batch));
            }
            RequestEffect::Rejected { reason, .. } => check_length(reason),
            RequestEffect::LeaseRenewal | RequestEffect::NoReply => {}
        }
        let ends_write = effect == RequestEffect::LeaseRenewal;
        agent.effects.push(effect);
        if ends_write {
            agent.write();
        }
    }
    agent.write();
}

/// The stream of one agent, and the expected state.
struct Agent {
    here: ClusterId,
    epoch: u64,
    stream: PublishStream,
    /// Requests since the last write.
    effects: Vec<RequestEffect>,
    state: State,
    /// The state if unchanged exports are written too.
    unfiltered: State,
}

impl Agent {
    fn open(here: &ClusterId) -> Self {
        let mut state = world::clusterset_of(0);
        let mut unfiltered = state.clone();
        let description = world::description(world::START);
        let opening = PublishStream::open(&state, here.clone(), 0, description.clone());
        let [Ok(Reply::Granted { epoch })] = decide(&mut state, vec![opening])[..] else {
            panic!("the stream opens");
        };
        let opening = Command::OpenPublish {
            cluster: here.clone(),
            held: 0,
            description,
        };
        assert_eq!(
            decide(&mut unfiltered, vec![opening]),
            [Ok(Reply::Granted { epoch })]
        );
        Self {
            here: here.clone(),
            epoch,
            stream: PublishStream::new(here.clone(), epoch, state.applied),
            effects: Vec::new(),
            state,
            unfiltered,
        }
    }

    fn take(&mut self, message: v1::PublishRequest) -> Result<RequestEffect, ProtocolError> {
        let state = &self.state;
        let here = &self.here;
        self.stream
            .handle(message, |key| state.export(key, here).cloned())
    }

    fn write(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in &effects {
            if let RequestEffect::Proposal(Proposal { command, .. })
            | RequestEffect::Unchanged(Proposal { command, .. }) = effect
            {
                decide(&mut self.unfiltered, vec![(**command).clone()]);
            }
        }
        let commands = self.stream.next_write(&mut effects);
        decide(&mut self.state, commands);
        assert_eq!(exports(&self.state), exports(&self.unfiltered));
    }
}

fn decide(state: &mut State, commands: Vec<Command>) -> Vec<Verdict> {
    let batch = Batch {
        unix_ms: world::START,
        commands,
    };
    apply(state, state.applied + 1, batch).verdicts
}

fn exports(state: &State) -> Vec<&Export> {
    state.all_exports().map(|stored| &stored.export).collect()
}

fn check_length(reason: &str) {
    assert!(
        reason.len() <= REASON_MAX,
        "the reason has {} bytes",
        reason.len()
    );
}

/// Computes the keys of the full state in the simplest way.
fn update_named(named: &mut Option<BTreeSet<ServiceKey>>, request: Option<Request>) {
    let key = |key: Option<v1::ServiceKey>| key.and_then(|key| ServiceKey::try_from(&key).ok());
    match request {
        Some(Request::Init(_)) => *named = Some(BTreeSet::new()),
        Some(Request::Upsert(upsert)) => {
            if let (Some(named), Some(key)) = (named, upsert.export.and_then(|export| key(export.key))) {
                named.insert(key);
            }
        }
        Some(Request::Delete(delete)) => {
            if let (Some(named), Some(key)) = (named, key(delete.key)) {
                named.remove(&key);
            }
        }
        _ => {}
    }
}

fn check_proposal(
    command: &Command,
    here: &ClusterId,
    granted: u64,
    named: &mut Option<BTreeSet<ServiceKey>>,
) {
    match command {
        Command::Upsert { epoch, export } => assert_eq!((*epoch, &export.cluster), (granted, here)),
        Command::Retain { cluster, epoch, keys } => {
            assert_eq!((*epoch, cluster), (granted, here));
            assert_eq!(named.take().as_ref(), Some(keys), "the keys of the full state");
        }
        Command::Delete { cluster, epoch, .. }
        | Command::TrustAck { cluster, epoch, .. }
        | Command::OpenPublish {
            cluster, held: epoch, ..
        } => assert_eq!((*epoch, cluster), (granted, here)),
        other => panic!("unexpected command {other:?}"),
    }
}

fn request(step: Step) -> Option<v1::PublishRequest> {
    let of = |request| {
        Some(v1::PublishRequest {
            request: Some(request),
        })
    };
    match step {
        Step::Init => of(Request::Init(v1::PublishInit {})),
        Step::Upsert {
            of: cluster,
            which,
            variant,
        } => of(Request::Upsert(v1::PublishUpsert {
            sequence: variant.into(),
            export: Some(world::export(cluster, which, variant)),
        })),
        Step::Delete { which } => of(Request::Delete(v1::PublishDelete {
            sequence: which.into(),
            key: Some((&world::service(which)).into()),
        })),
        Step::Done => of(Request::InitDone(v1::PublishInitDone { sequence: 1 })),
        Step::Alive => of(Request::RenewLease(v1::PublishRenewLease {
            unix_ms: 1,
            problems: Vec::new(),
            follows_drains: true,
            follows_priorities: true,
            reports_copies: true,
        })),
        Step::Raw(bytes) => v1::PublishRequest::decode(bytes.as_slice()).ok(),
    }
}
