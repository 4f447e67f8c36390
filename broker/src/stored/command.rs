//! Encoding and decoding of commands.

use bytes::Bytes;
use prost::Message as _;
use tombolo_clusterset::{ClusterId, Drill, DrillId, Export, Label, Namespace, ServiceKey};
use tombolo_trust::TokenId;
use tombolo_wire::{convert, v1};

use super::messages::{self as stored, command::Body};
use super::records::{
    load_address, load_broker, load_creator, load_dns_name, load_grant, load_operator, load_reservation,
    load_trust_domain, store_broker, store_creator, store_grant, store_reservation,
};
use super::steering::{store_cluster_change, store_confinement};
use super::{Corrupt, FORMAT, array, format_of_commands, required};
use crate::command::{Batch, Command, Join, RotationStep, StreamPosition};

/// Encodes a log entry.
#[must_use]
pub fn encode_batch(batch: &Batch) -> Bytes {
    let commands = batch.commands.iter().map(store).collect();
    stored::Batch {
        format: format_of_commands(&batch.commands),
        unix_ms: batch.unix_ms,
        commands,
    }
    .encode_to_vec()
    .into()
}

/// Decodes a log entry.
///
/// # Errors
/// [`Corrupt`] if it is damaged or newer than this build.
pub fn decode_batch(bytes: Bytes) -> Result<Batch, Corrupt> {
    let batch = stored::Batch::decode(bytes)?;
    if batch.format > FORMAT {
        return Err(Corrupt::Format {
            what: "a log entry",
            found: batch.format,
        });
    }
    let commands = batch.commands.into_iter().map(load).collect::<Result<_, _>>()?;
    Ok(Batch {
        unix_ms: batch.unix_ms,
        commands,
    })
}

/// Encodes commands that are forwarded to the leader. The leader sets the time.
#[must_use]
pub fn encode_commands(commands: &[Command]) -> Bytes {
    stored::Batch {
        format: format_of_commands(commands),
        unix_ms: 0,
        commands: commands.iter().map(store).collect(),
    }
    .encode_to_vec()
    .into()
}

/// The encoded length of a command.
#[must_use]
pub fn encoded_len(command: &Command) -> usize {
    store(command).encoded_len()
}

fn store(command: &Command) -> stored::Command {
    let body = match command {
        Command::CreateClusterset {
            clusterset,
            trust_domain,
            root,
            broker,
            addresses,
        } => Body::CreateClusterset(stored::CreateClusterset {
            clusterset: clusterset.to_string(),
            trust_domain: trust_domain.to_string(),
            root: Some(root.into()),
            broker: Some(store_broker(*broker, addresses)),
        }),
        Command::CreateToken {
            id,
            hash,
            cluster,
            ttl_ms,
            creator,
        } => Body::CreateToken(stored::CreateToken {
            id: Bytes::copy_from_slice(id.as_bytes()),
            hash: Bytes::copy_from_slice(hash),
            cluster: cluster.to_string(),
            ttl_ms: *ttl_ms,
            creator: store_creator(creator.as_ref()),
        }),
        Command::RevokeToken { id } => Body::RevokeToken(Bytes::copy_from_slice(id.as_bytes())),
        Command::Join(join) => Body::Join(stored::Join {
            token: Bytes::copy_from_slice(join.token.as_bytes()),
            hash: Bytes::copy_from_slice(&join.hash),
            cluster: join.cluster.to_string(),
            description: Some((&join.description).into()),
            platform: convert::platform_value(join.platform),
            replace: join.replace,
            issued: Some((&join.issued).into()),
        }),
        Command::Renew {
            cluster,
            joined,
            issued,
        } => Body::Renew(stored::Renew {
            cluster: cluster.to_string(),
            joined: *joined,
            issued: Some(issued.into()),
        }),
        Command::SetPlatform {
            cluster,
            joined,
            platform,
        } => Body::SetPlatform(stored::SetPlatform {
            cluster: cluster.to_string(),
            joined: *joined,
            platform: convert::platform_value(Some(*platform)),
        }),
        Command::Leave { cluster } => Body::Leave(cluster.to_string()),
        Command::Evict { cluster } => Body::Evict(cluster.to_string()),
        Command::InStream {
            cluster,
            position,
            command,
        } => Body::InStream(Box::new(stored::InStream {
            cluster: cluster.to_string(),
            stream: position.stream,
            write: position.write,
            command: Some(Box::new(store(command))),
        })),
        Command::OpenStream {
            cluster,
            held,
            known,
            description,
        } => Body::OpenStream(stored::OpenStream {
            cluster: cluster.to_string(),
            held: *held,
            known: *known,
            description: Some(description.into()),
        }),
        Command::OpenPublish {
            cluster,
            held,
            description,
        } => Body::OpenPublish(stored::OpenPublish {
            cluster: cluster.to_string(),
            held: *held,
            description: Some(description.into()),
        }),
        Command::Upsert { epoch, export } => Body::Upsert(stored::Upsert {
            epoch: *epoch,
            export: Some(export.as_ref().into()),
        }),
        Command::Delete { cluster, epoch, key } => Body::Delete(stored::Delete {
            cluster: cluster.to_string(),
            epoch: *epoch,
            key: Some(key.into()),
        }),
        Command::Retain { cluster, epoch, keys } => Body::Retain(stored::Retain {
            cluster: cluster.to_string(),
            epoch: *epoch,
            keys: keys.iter().map(Into::into).collect(),
        }),
        Command::TrustAck {
            cluster,
            epoch,
            revision,
            lagging,
        } => Body::TrustAck(stored::TrustAck {
            cluster: cluster.to_string(),
            epoch: *epoch,
            revision: *revision,
            lagging: lagging.clone(),
        }),
        Command::LoseLease { cluster } => Body::LoseLease(cluster.to_string()),
        Command::RegainLease { cluster } => Body::RegainLease(cluster.to_string()),
        Command::SetGrant {
            key,
            exporter,
            importers,
        } => Body::SetGrant(store_grant(key, exporter, importers.as_ref())),
        Command::Reserve { namespace, clusters } => {
            Body::Reserve(store_reservation(namespace, clusters.as_ref()))
        }
        Command::SetBrokerAddress { id, api, name } => {
            Body::SetBrokerAddress(tombolo_wire::v1::SetBrokerAddressRequest {
                id: *id,
                api_address: api.to_string(),
                dns_name: name.as_ref().map(ToString::to_string).unwrap_or_default(),
            })
        }
        Command::AddBroker { id, addresses } => Body::AddBroker(store_broker(*id, addresses)),
        Command::RemoveBroker { id } => Body::RemoveBroker(*id),
        Command::AddOperator { name } => Body::AddOperator(name.to_string()),
        Command::RevokeOperator { name, by } => Body::RevokeOperator(stored::RevokeOperator {
            name: name.to_string(),
            by: by.to_string(),
        }),
        Command::External(change) => Body::External(change.into()),
        Command::Rotate { step, force } => {
            let (step, root) = match step {
                RotationStep::Stage(root) => (1, Some(root.into())),
                RotationStep::Switch => (2, None),
                RotationStep::Drop => (3, None),
            };
            Body::Rotate(stored::Rotate {
                step,
                root,
                force: *force,
            })
        }
        Command::StartDrill {
            drill,
            force,
            starter,
        } => Body::StartDrill(stored::StartDrill {
            drill: Some(drill.as_ref().into()),
            force: *force,
            starter: starter.as_ref().map(Into::into),
        }),
        Command::JudgeDrill { id, result } => Body::JudgeDrill(stored::JudgeDrill {
            drill: id.0,
            result: Some(result.into()),
        }),
        Command::SkipDrill(record) => Body::SkipDrill(record.as_ref().into()),
        Command::StopDrill { id } => Body::StopDrill(id.0),
        Command::ReportDrill {
            cluster,
            drill,
            report,
        } => Body::ReportDrill(stored::ReportDrill {
            cluster: cluster.to_string(),
            drill: drill.0,
            report: report.clone(),
        }),
        Command::StartDrain {
            cluster,
            schedule,
            force,
        } => Body::StartDrain(v1::StartDrainRequest {
            cluster: cluster.to_string(),
            schedule: Some(schedule.into()),
            force: *force,
        }),
        Command::CancelDrain { cluster } => Body::CancelDrain(cluster.to_string()),
        Command::CloseConnections { cluster, after } => Body::CloseConnections(v1::CloseConnectionsRequest {
            cluster: cluster.to_string(),
            after_ms: crate::state::millis(*after),
        }),
        Command::ReportDrain { cluster, report } => Body::ReportDrain(stored::ReportDrain {
            cluster: cluster.to_string(),
            report: Some(report.as_ref().into()),
        }),
        Command::SetCluster { cluster, change } => Body::SetCluster(store_cluster_change(cluster, change)),
        Command::Confine { namespace, label } => Body::Confine(store_confinement(namespace, label.as_ref())),
        Command::Apply(settings) => Body::Apply(stored::Apply {
            settings: convert::setting_messages(settings),
        }),
        Command::Settle(restrictions) => Body::Settle(stored::Settle {
            restrictions: restrictions.iter().map(Into::into).collect(),
        }),
        Command::Tick => Body::Tick(stored::Tick {}),
        Command::CorrectClock { to_ms } => Body::CorrectClock(*to_ms),
    };
    stored::Command { body: Some(body) }
}

fn load(command: stored::Command) -> Result<Command, Corrupt> {
    let cluster_id = |text: &str| ClusterId::parse(text);
    Ok(
        match required("command, or it is of a newer build", command.body)? {
            Body::CreateClusterset(create) => {
                let (broker, addresses) = load_broker(required("broker", create.broker)?)?;
                Command::CreateClusterset {
                    clusterset: Label::parse(&create.clusterset)?,
                    trust_domain: load_trust_domain(&create.trust_domain)?,
                    root: required("root", create.root)?.try_into()?,
                    broker,
                    addresses,
                }
            }
            Body::CreateToken(create) => Command::CreateToken {
                id: TokenId::from_bytes(array("id", &create.id)?),
                hash: array("hash", &create.hash)?,
                cluster: cluster_id(&create.cluster)?,
                ttl_ms: create.ttl_ms,
                creator: load_creator(&create.creator)?,
            },
            Body::RevokeToken(id) => Command::RevokeToken {
                id: TokenId::from_bytes(array("id", &id)?),
            },
            Body::Join(join) => Command::Join(Box::new(Join {
                token: TokenId::from_bytes(array("token", &join.token)?),
                hash: array("hash", &join.hash)?,
                cluster: cluster_id(&join.cluster)?,
                description: required("description", join.description)?.try_into()?,
                platform: convert::platform(join.platform),
                replace: join.replace,
                issued: required("issued", join.issued)?.try_into()?,
            })),
            Body::Renew(renew) => Command::Renew {
                cluster: cluster_id(&renew.cluster)?,
                joined: renew.joined,
                issued: required("issued", renew.issued)?.try_into()?,
            },
            Body::SetPlatform(set) => Command::SetPlatform {
                cluster: cluster_id(&set.cluster)?,
                joined: set.joined,
                platform: required("platform", convert::platform(set.platform))?,
            },
            Body::Leave(cluster) => Command::Leave {
                cluster: cluster_id(&cluster)?,
            },
            Body::Evict(cluster) => Command::Evict {
                cluster: cluster_id(&cluster)?,
            },
            Body::InStream(write) => Command::InStream {
                cluster: cluster_id(&write.cluster)?,
                position: StreamPosition {
                    stream: write.stream,
                    write: write.write,
                },
                command: Box::new(load(*required("command", write.command)?)?),
            },
            Body::OpenStream(open) => Command::OpenStream {
                cluster: cluster_id(&open.cluster)?,
                held: open.held,
                known: open.known,
                description: required("description", open.description)?.try_into()?,
            },
            Body::OpenPublish(open) => Command::OpenPublish {
                cluster: cluster_id(&open.cluster)?,
                held: open.held,
                description: required("description", open.description)?.try_into()?,
            },
            Body::Upsert(upsert) => {
                let export = Export::try_from(&required("export", upsert.export)?)?;
                Command::Upsert {
                    epoch: upsert.epoch,
                    export: Box::new(export),
                }
            }
            Body::Delete(delete) => Command::Delete {
                cluster: cluster_id(&delete.cluster)?,
                epoch: delete.epoch,
                key: ServiceKey::try_from(&required("key", delete.key)?)?,
            },
            Body::Retain(retain) => Command::Retain {
                cluster: cluster_id(&retain.cluster)?,
                epoch: retain.epoch,
                keys: retain
                    .keys
                    .iter()
                    .map(ServiceKey::try_from)
                    .collect::<Result<_, _>>()?,
            },
            Body::TrustAck(ack) => Command::TrustAck {
                cluster: cluster_id(&ack.cluster)?,
                epoch: ack.epoch,
                revision: ack.revision,
                lagging: ack.lagging,
            },
            Body::LoseLease(cluster) => Command::LoseLease {
                cluster: cluster_id(&cluster)?,
            },
            Body::RegainLease(cluster) => Command::RegainLease {
                cluster: cluster_id(&cluster)?,
            },
            Body::SetGrant(grant) => {
                let (key, exporter, importers) = load_grant(grant)?;
                Command::SetGrant {
                    key,
                    exporter,
                    importers,
                }
            }
            Body::Reserve(reserve) => {
                let (namespace, clusters) = load_reservation(reserve)?;
                Command::Reserve { namespace, clusters }
            }
            Body::SetBrokerAddress(change) => Command::SetBrokerAddress {
                id: change.id,
                api: load_address(&change.api_address)?,
                name: load_dns_name(&change.dns_name)?,
            },
            Body::AddBroker(broker) => {
                let (id, addresses) = load_broker(broker)?;
                Command::AddBroker { id, addresses }
            }
            Body::RemoveBroker(id) => Command::RemoveBroker { id },
            Body::AddOperator(name) => Command::AddOperator {
                name: load_operator(&name)?,
            },
            Body::RevokeOperator(revoke) => Command::RevokeOperator {
                name: load_operator(&revoke.name)?,
                by: load_operator(&revoke.by)?,
            },
            Body::External(change) => Command::External(change.try_into()?),
            Body::Rotate(rotate) => {
                let step = match rotate.step {
                    1 => RotationStep::Stage(required("root", rotate.root)?.try_into()?),
                    2 => RotationStep::Switch,
                    3 => RotationStep::Drop,
                    other => {
                        return Err(Corrupt::new(
                            "a command",
                            format!("rotation step {other} is unknown"),
                        ));
                    }
                };
                Command::Rotate {
                    step,
                    force: rotate.force,
                }
            }
            Body::StartDrill(start) => {
                let drill = Drill::try_from(&required("drill", start.drill)?)?;
                Command::StartDrill {
                    drill: Box::new(drill),
                    force: start.force,
                    starter: start.starter.as_ref().map(Into::into),
                }
            }
            Body::JudgeDrill(judge) => Command::JudgeDrill {
                id: DrillId(judge.drill),
                result: required("result", judge.result.as_ref())?.try_into()?,
            },
            Body::SkipDrill(record) => Command::SkipDrill(Box::new((&record).try_into()?)),
            Body::StopDrill(id) => Command::StopDrill { id: DrillId(id) },
            Body::ReportDrill(report) => Command::ReportDrill {
                cluster: cluster_id(&report.cluster)?,
                drill: DrillId(report.drill),
                report: report.report,
            },
            Body::StartDrain(start) => Command::StartDrain {
                cluster: cluster_id(&start.cluster)?,
                schedule: required("schedule", start.schedule.as_ref())?.try_into()?,
                force: start.force,
            },
            Body::CancelDrain(cluster) => Command::CancelDrain {
                cluster: cluster_id(&cluster)?,
            },
            Body::CloseConnections(request) => Command::CloseConnections {
                cluster: cluster_id(&request.cluster)?,
                after: convert::close_after(request.after_ms)?,
            },
            Body::ReportDrain(report) => Command::ReportDrain {
                cluster: cluster_id(&report.cluster)?,
                report: Box::new(required("report", report.report.as_ref())?.try_into()?),
            },
            Body::SetCluster(request) => Command::SetCluster {
                cluster: cluster_id(&request.cluster)?,
                change: (&request).try_into()?,
            },
            Body::Confine(confinement) => Command::Confine {
                namespace: Namespace::parse(&confinement.namespace)?,
                label: Some(confinement.label).filter(|label| !label.is_empty()),
            },
            Body::Apply(apply) => Command::Apply(convert::settings(&apply.settings)?),
            Body::Settle(settle) => {
                let restrictions = settle.restrictions.iter().map(TryInto::try_into);
                Command::Settle(restrictions.collect::<Result<_, _>>()?)
            }
            Body::Tick(stored::Tick {}) => Command::Tick,
            Body::CorrectClock(to_ms) => Command::CorrectClock { to_ms },
        },
    )
}
