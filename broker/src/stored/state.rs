//! Encoding and decoding of the whole state, for snapshots and back-ups.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tombolo_clusterset::operations::drain::Drain;
use tombolo_clusterset::{ClusterId, ClusterView, Drill, ExportRecord, Label, Namespace};
use tombolo_trust::TokenId;

use super::format::format_of_state;
use super::messages as stored;
use super::records::{
    load_broker, load_creator, load_dns_name, load_fingerprint, load_grant, load_operator, load_reservation,
    load_trust_domain, store_broker, store_creator, store_grant, store_reservation,
};
use super::settings::{load_settings, store_settings};
use super::steering::store_confinement;
use super::{Corrupt, FORMAT, array, required};
use crate::command::StreamPosition;
use crate::state::{
    Brokers, DeniedKey, Drills, FinishedDrill, IssuedKey, LastRestore, Member, RunningDrill, Stage, Standing,
    State, TokenRecord, Trust,
};

/// Encodes a state.
#[must_use]
pub fn encode_state(state: &State) -> Vec<u8> {
    let State {
        incarnation,
        clusterset,
        clock_ms,
        applied,
        epoch_floor,
        members,
        exports: _,
        endpoints: _,
        bytes: _,
        tokens,
        grants,
        trust,
        drills,
        brokers,
        operators,
        confined,
        drains,
        service_grants,
        declared,
        join_hashes,
        last_restore,
    } = state;
    let finished = |drill: &FinishedDrill| stored::FinishedDrill {
        drill: Some((&drill.drill).into()),
        reported: drill.report.is_some(),
        report: drill.report.clone().unwrap_or_default(),
    };
    stored::State {
        format: format_of_state(state),
        incarnation: *incarnation,
        clusterset: clusterset.as_ref().map(ToString::to_string).unwrap_or_default(),
        clock_ms: *clock_ms,
        applied: *applied,
        epoch_floor: *epoch_floor,
        members: members.values().map(Into::into).collect(),
        exports: state
            .all_exports()
            .map(|record| (&record.record).into())
            .collect(),
        tokens: tokens.iter().map(|(id, token)| store_token(*id, token)).collect(),
        grants: grants
            .by_export
            .iter()
            .map(|((key, by), to)| store_grant(key, by, Some(to)))
            .collect(),
        reservations: grants
            .reserved
            .iter()
            .map(|(name, to)| store_reservation(name, Some(to)))
            .collect(),
        trust: trust.as_ref().map(Into::into),
        running: drills.running.as_ref().map(|running| stored::RunningDrill {
            drill: Some((&running.drill).into()),
            expires_ms: running.expires_ms,
        }),
        finished: drills.finished.iter().map(finished).collect(),
        drill_history: drills.history.iter().map(Into::into).collect(),
        brokers: brokers
            .active
            .iter()
            .map(|(id, addresses)| stored::Broker {
                dns_name: brokers.names.get(id).map(ToString::to_string).unwrap_or_default(),
                ..store_broker(*id, addresses)
            })
            .collect(),
        drains: drains.values().map(Into::into).collect(),
        confinements: confined
            .iter()
            .map(|(namespace, label)| store_confinement(namespace, Some(label)))
            .collect(),
        settings: store_settings(declared, service_grants),
        join_hashes: join_hashes
            .iter()
            .map(|id| Bytes::copy_from_slice(id.as_bytes()))
            .collect(),
        restored_from: last_restore.backup.map(Into::into),
        settled: last_restore.settled.iter().map(Into::into).collect(),
        retired: brokers.retired.iter().copied().collect(),
        operators: operators
            .iter()
            .map(|(name, standing)| stored::Operator {
                name: name.to_string(),
                revoked: *standing == Standing::Revoked,
            })
            .collect(),
    }
    .encode_to_vec()
}

/// Decodes a state.
///
/// # Errors
/// [`Corrupt`] if it is damaged or newer than this build.
pub fn decode_state(bytes: Bytes) -> Result<State, Corrupt> {
    let stored_state = stored::State::decode(bytes)?;
    if stored_state.format > FORMAT {
        return Err(Corrupt::Format {
            what: "a state",
            found: stored_state.format,
        });
    }
    let mut state = State {
        incarnation: stored_state.incarnation,
        clusterset: if stored_state.clusterset.is_empty() {
            None
        } else {
            Some(Label::parse(&stored_state.clusterset)?)
        },
        clock_ms: stored_state.clock_ms,
        applied: stored_state.applied,
        epoch_floor: stored_state.epoch_floor,
        trust: stored_state.trust.map(Trust::try_from).transpose()?,
        ..State::default()
    };
    for member in stored_state.members {
        let member = Member::try_from(member)?;
        state.members.insert(member.view.id.clone(), member);
    }
    for record in &stored_state.exports {
        let record = ExportRecord::try_from(record)?;
        let key = record.export.key.clone();
        let cluster = record.export.cluster.clone();
        state
            .exports
            .entry(key)
            .or_default()
            .insert(cluster, Arc::new(record.into()));
    }
    state.endpoints = state.count_endpoints();
    state.bytes = state.count_bytes();
    for token in stored_state.tokens {
        let (id, token) = load_token(&token)?;
        state.tokens.insert(id, token);
    }
    for grant in stored_state.grants {
        let (key, exporter, importers) = load_grant(grant)?;
        state
            .grants
            .by_export
            .insert((key, exporter), importers.unwrap_or_default());
    }
    for reservation in stored_state.reservations {
        let (namespace, clusters) = load_reservation(reservation)?;
        state
            .grants
            .reserved
            .insert(namespace, clusters.unwrap_or_default());
    }
    for operator in stored_state.operators {
        let standing = if operator.revoked {
            Standing::Revoked
        } else {
            Standing::Active
        };
        state.operators.insert(load_operator(&operator.name)?, standing);
    }
    for drain in &stored_state.drains {
        let drain = Drain::try_from(drain)?;
        state.drains.insert(drain.cluster.clone(), drain);
    }
    for confinement in stored_state.confinements {
        state
            .confined
            .insert(Namespace::parse(&confinement.namespace)?, confinement.label);
    }
    load_settings(&stored_state.settings, &mut state)?;
    for id in &stored_state.join_hashes {
        state
            .join_hashes
            .insert(TokenId::from_bytes(array("join_hashes", id)?));
    }
    let settled = stored_state.settled.iter().map(TryInto::try_into);
    state.last_restore = LastRestore {
        backup: stored_state.restored_from.map(Into::into),
        settled: settled.collect::<Result<_, _>>()?,
    };
    state.drills = load_drills(
        stored_state.running,
        stored_state.finished,
        &stored_state.drill_history,
    )?;
    state.brokers = Brokers {
        retired: stored_state.retired.into_iter().collect(),
        ..Brokers::default()
    };
    for broker in stored_state.brokers {
        let name = load_dns_name(&broker.dns_name)?;
        let (id, addresses) = load_broker(broker)?;

        state.brokers.active.insert(id, addresses);
        state.brokers.names.extend(name.map(|name| (id, name)));
    }
    Ok(state)
}

fn store_token(id: TokenId, token: &TokenRecord) -> stored::Token {
    stored::Token {
        id: Bytes::copy_from_slice(id.as_bytes()),
        hash: Bytes::copy_from_slice(&token.hash),
        cluster: token.cluster.to_string(),
        expires_ms: token.expires_ms,
        creator: store_creator(token.creator.as_ref()),
        used_by: token
            .used_by
            .map(|key| Bytes::copy_from_slice(key.as_bytes()))
            .unwrap_or_default(),
    }
}

fn load_token(token: &stored::Token) -> Result<(TokenId, TokenRecord), Corrupt> {
    let used_by = if token.used_by.is_empty() {
        None
    } else {
        Some(load_fingerprint("used_by", &token.used_by)?)
    };
    let record = TokenRecord {
        cluster: ClusterId::parse(&token.cluster)?,
        hash: array("hash", &token.hash)?,
        expires_ms: token.expires_ms,
        used_by,
        creator: load_creator(&token.creator)?,
    };
    Ok((TokenId::from_bytes(array("id", &token.id)?), record))
}

fn load_drills(
    running: Option<stored::RunningDrill>,
    finished: Vec<stored::FinishedDrill>,
    history: &[tombolo_wire::v1::DrillRecord],
) -> Result<Drills, Corrupt> {
    let drill = |drill: Option<tombolo_wire::v1::Drill>| -> Result<Drill, Corrupt> {
        Ok(Drill::try_from(&required("drill", drill)?)?)
    };
    let running = running.map(|running| {
        Ok::<_, Corrupt>(RunningDrill {
            drill: drill(running.drill)?,
            expires_ms: running.expires_ms,
        })
    });
    let finished = finished.into_iter().map(|finished| {
        Ok::<_, Corrupt>(FinishedDrill {
            drill: drill(finished.drill)?,
            report: finished.reported.then_some(finished.report),
        })
    });
    Ok(Drills {
        running: running.transpose()?,
        finished: finished.collect::<Result<_, _>>()?,
        history: history.iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
    })
}

impl From<&Member> for stored::Member {
    fn from(member: &Member) -> Self {
        let keys = member.keys.iter().map(|key| stored::Issued {
            certificate: Bytes::new(),
            key: Bytes::copy_from_slice(key.key.as_bytes()),
            root: Bytes::copy_from_slice(key.root.as_bytes()),
            not_after_ms: key.not_after_ms,
        });
        Self {
            view: Some((&member.view).into()),
            joined: member.joined,
            trust_acked: member.trust_acked,
            lagging: member.lagging.clone(),
            publish_epoch: member.publish_epoch,
            stream: member.last_write.stream,
            write: member.last_write.write,
            resync: member.resync,
            keys: keys.collect(),
            intermediate: member.intermediate.clone(),
        }
    }
}

impl TryFrom<stored::Member> for Member {
    type Error = Corrupt;
    fn try_from(member: stored::Member) -> Result<Self, Corrupt> {
        let keys = member.keys.iter().map(|key| {
            Ok::<_, Corrupt>(IssuedKey {
                key: load_fingerprint("key", &key.key)?,
                root: load_fingerprint("root", &key.root)?,
                not_after_ms: key.not_after_ms,
            })
        });
        Ok(Self {
            view: ClusterView::try_from(&required("view", member.view)?)?,
            joined: member.joined,
            trust_acked: member.trust_acked,
            lagging: member.lagging,
            publish_epoch: member.publish_epoch,
            last_write: StreamPosition {
                stream: member.stream,
                write: member.write,
            },
            resync: member.resync,
            keys: keys.collect::<Result<_, _>>()?,
            intermediate: member.intermediate,
        })
    }
}

impl From<&Trust> for stored::Trust {
    fn from(trust: &Trust) -> Self {
        let (stage, other) = match &trust.stage {
            Stage::Steady => (0, None),
            Stage::Staged(new) => (1, Some(new.into())),
            Stage::Switched(old) => (2, Some(old.into())),
        };
        let denied = trust.denied.iter().map(|denied| stored::Denied {
            key: Bytes::copy_from_slice(denied.key.as_bytes()),
            cluster: denied.cluster.to_string(),
            until_ms: denied.until_ms,
        });
        Self {
            trust_domain: trust.trust_domain.to_string(),
            signing: Some((&trust.signing).into()),
            stage,
            other,
            denied: denied.collect(),
            revoked_root: trust
                .revoked_root
                .map(|key| Bytes::copy_from_slice(key.as_bytes())),
            revision: trust.revision,
            stepped: trust.stepped,
            external: (!trust.external.is_empty()).then(|| (&trust.external).into()),
        }
    }
}

impl TryFrom<stored::Trust> for Trust {
    type Error = Corrupt;
    fn try_from(trust: stored::Trust) -> Result<Self, Corrupt> {
        let other = trust.other.map(TryInto::try_into).transpose()?;
        let denied = trust.denied.iter().map(|denied| {
            Ok::<_, Corrupt>(DeniedKey {
                key: load_fingerprint("key", &denied.key)?,
                cluster: ClusterId::parse(&denied.cluster)?,
                until_ms: denied.until_ms,
            })
        });
        Ok(Self {
            trust_domain: load_trust_domain(&trust.trust_domain)?,
            signing: required("signing", trust.signing)?.try_into()?,
            stage: match trust.stage {
                0 => Stage::Steady,
                1 => Stage::Staged(required("other", other)?),
                2 => Stage::Switched(required("other", other)?),
                unknown => {
                    return Err(Corrupt::new(
                        "a state",
                        format!("rotation stage {unknown} is unknown"),
                    ));
                }
            },
            denied: denied.collect::<Result<_, _>>()?,
            revoked_root: (trust.revoked_root)
                .map(|key| load_fingerprint("revoked_root", &key))
                .transpose()?,
            revision: trust.revision,
            stepped: trust.stepped,
            external: trust.external.unwrap_or_default().try_into()?,
        })
    }
}
