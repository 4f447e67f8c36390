//! `tombolo ca`: the root certificate of the clusterset and its rotation in stages.

mod chain;
mod sources;

use anyhow::{Context, Result, bail};
use serde::Serialize;
use tombolo_trust::Subject;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_wire::v1;
use tombolo_wire::v1::rotate_root_request::Step;

pub(crate) use self::chain::Chain;
use crate::args::{Ca, GlobalOptions};
use crate::operator::external::{external_trust, reply};
use crate::operator::known_brokers::address_of;
use crate::operator::{BrokerConnector, status_error};
use crate::output::{Tone, eprint_line, paint, print};

/// State of the rotation. JSON kind `ca`.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Rotation {
    /// `steady`, `staged` or `switched`.
    stage: String,
    trust_revision: u64,
    /// The value of `join.root` for new members.
    root: String,
    /// Members that have not finished this stage, with the reason.
    lagging: Vec<String>,
    /// What the next `ca rotate` does.
    next: &'static str,
    /// The chains from the user's CA.
    chains: Vec<Chain>,
    /// During a rotation: the other operators. Each must renew its folder.
    operators: Vec<String>,
    /// During a rotation: the trusted domains. Each needs the new root.
    domains: Vec<String>,
}

impl From<v1::RotateRootReply> for Rotation {
    fn from(reply: v1::RotateRootReply) -> Self {
        let next = next(&reply.stage).map_or("unknown to this version", |(_, description)| description);
        Self {
            stage: reply.stage,
            trust_revision: reply.trust_revision,
            root: reply.root,
            lagging: reply.lagging,
            next,
            chains: Vec::new(),
            operators: Vec::new(),
            domains: Vec::new(),
        }
    }
}

pub(crate) async fn run(target: &GlobalOptions, command: Ca) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    let is_step = matches!(command, Ca::Rotate { .. });
    let mut rotation = match command {
        Ca::Request => return chain::request(&connector, target.output).await,
        Ca::Install(args) => return chain::install(&connector, target.output, &args).await,
        Ca::Uninstall => return chain::uninstall(&connector, target.output).await,
        Ca::Bundle { own_roots } => return chain::bundle(&connector, target.output, own_roots).await,
        Ca::Status => {
            let status = rotate(&connector, Step::Status, false).await?;
            // The operator must receive the new root too. Otherwise the next step would lock out this
            // identity.
            if status.stage != "steady" {
                connector.renew().await?;
            }
            status
        }
        Ca::Rotate { force } => {
            let status = rotate(&connector, Step::Status, false).await?;
            let Some((step, _)) = next(&status.stage) else {
                bail!(
                    "the rotation is at stage '{}', which this version does not support; use a newer version of tombolo",
                    status.stage
                );
            };
            if step != Step::Stage && !force {
                fail_if_brokers_lag(&connector, status.trust_revision).await?;
            }
            // The drop invalidates certificates under the old root, so renew the operator's certificate
            // first.
            if step == Step::Drop {
                connector.renew().await?;
            }
            let rotation = rotate(&connector, step, force).await?;
            connector.renew().await?;
            rotation
        }
    };

    let external = external_trust(&connector).await?;
    rotation.chains = Chain::all(&external.roots)?;
    if rotation.stage != "steady" {
        rotation.operators = other_operators(&connector).await?;
        rotation.domains = external
            .domains
            .into_iter()
            .map(|trusted| trusted.domain)
            .collect();
    }

    print(target.output, "ca", &rotation, text)?;
    if is_step {
        eprint_line(
            "take a new back-up now: members may not return to brokers that are restored from an older one",
        );
    }
    Ok(())
}

/// The names of the other operators that have access.
async fn other_operators(connector: &BrokerConnector) -> Result<Vec<String>> {
    let own = IdentityDir::new(&connector.identity).load()?;
    let is_own = |name: &str| matches!(own.id().subject(), Subject::Operator(own) if own.to_string() == name);

    let mut client = connector.connect().await?;
    let operators = reply(client.list_operators(v1::ListOperatorsRequest {}).await)?.operators;
    let others = operators
        .into_iter()
        .filter(|one| !one.revoked && !is_own(&one.name));
    Ok(others.map(|one| one.name).collect())
}

/// Fails if a broker has not applied the last step. The next step would lock that broker out: it would trust
/// only the old root, or use a certificate of a removed one.
async fn fail_if_brokers_lag(connector: &BrokerConnector, trust_revision: u64) -> Result<()> {
    let status = group_status(connector).await?;
    let leader = status.brokers.iter().find(|broker| broker.leader);
    let Some(leader) = leader else {
        bail!("the brokers have no leader at the moment; try again");
    };
    // Only the leader knows the progress of the other brokers.
    let mut at_leader = connector.for_broker(address_of(leader).context("the leader has no address")?);
    if !leader.dns_name.is_empty() {
        // Only the members may be able to resolve the name.
        at_leader.brokers.push(leader.api_address.parse()?);
    }
    let status = group_status(&at_leader).await?;
    match lagging_brokers(&status.brokers, trust_revision).as_slice() {
        [] => Ok(()),
        lagging => bail!(
            "these brokers have not applied the last step, and the next one would lock them out: {}. Start them, remove them with `tombolo broker remove`, or pass --force",
            lagging.join(", ")
        ),
    }
}

async fn group_status(connector: &BrokerConnector) -> Result<v1::GroupStatusReply> {
    let mut client = connector.connect().await?;
    let reply = client.group_status(v1::GroupStatusRequest {}).await;
    Ok(reply.map_err(|status| status_error(&status))?.into_inner())
}

fn lagging_brokers(brokers: &[v1::BrokerStatus], trust_revision: u64) -> Vec<String> {
    let lags = |broker: &&v1::BrokerStatus| !broker.leader && broker.matched_log_index < trust_revision;
    let name = |broker: &v1::BrokerStatus| format!("{} at {}", broker.id, broker.api_address);
    brokers.iter().filter(lags).map(name).collect()
}

async fn rotate(connector: &BrokerConnector, step: Step, force: bool) -> Result<Rotation> {
    let mut client = connector.connect().await?;
    let request = v1::RotateRootRequest {
        step: step.into(),
        force,
    };
    let reply = client
        .rotate_root(request)
        .await
        .map_err(|status| status_error(&status))?;
    Ok(reply.into_inner().into())
}

/// The step after `stage`, and a description of it.
fn next(stage: &str) -> Option<(Step, &'static str)> {
    match stage {
        "steady" => Some((Step::Stage, "adds a new root; all members then trust both roots")),
        "staged" => Some((
            Step::Switch,
            "signs new certificates with the new root; members renew theirs",
        )),
        "switched" => Some((
            Step::Drop,
            "removes the old root; certificates signed by it are rejected",
        )),
        _ => None,
    }
}

fn text(rotation: &Rotation) -> String {
    let Rotation {
        stage,
        trust_revision,
        root,
        lagging,
        next,
        chains,
        operators,
        domains,
    } = rotation;
    let meaning = match stage.as_str() {
        "steady" => "one root is trusted",
        "staged" => "two roots are trusted, the old one signs",
        "switched" => "two roots are trusted, the new one signs",
        _ => "unknown to this version",
    };
    let mut lines = vec![format!(
        "{}: {meaning} (trust revision {trust_revision})",
        paint(Tone::Bold, stage)
    )];
    if !root.is_empty() {
        lines.push(format!("root: {root}"));
    }
    lines.extend(chains.iter().map(Chain::text));
    if !lagging.is_empty() {
        lines.push("waiting for:".to_owned());
        lines.extend(
            lagging
                .iter()
                .map(|member| format!("  {}", paint(Tone::Warn, member))),
        );
    } else if stage != "steady" {
        lines.push("all members have finished this stage".to_owned());
    }
    if !operators.is_empty() {
        let names = operators.join(", ");
        lines.push(format!("before the next step, these operators must run `tombolo status`, or they lose their access: {names}"));
    }
    if !domains.is_empty() && stage == "staged" {
        let names = domains.join(", ");
        lines.push(format!("before the next step, these trust domains need the output of `tombolo ca bundle --own-roots`, or their calls fail: {names}"));
    }
    lines.push(format!("next: `tombolo ca rotate` {next}"));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotation(stage: &str, lagging: &[&str]) -> Rotation {
        let lagging = lagging.iter().map(ToString::to_string).collect();
        v1::RotateRootReply {
            stage: stage.into(),
            trust_revision: 7,
            root: String::new(),
            lagging,
        }
        .into()
    }

    #[test]
    fn brokers_that_missed_a_step_are_listed() {
        let broker = |id, leader, matched_log_index| v1::BrokerStatus {
            id,
            api_address: format!("10.0.0.{id}:7400"),
            leader,
            matched_log_index,
            ..v1::BrokerStatus::default()
        };
        let group_status = [broker(1, true, 0), broker(2, false, 50), broker(3, false, 41)];
        assert_eq!(lagging_brokers(&group_status, 42), ["3 at 10.0.0.3:7400"]);
        assert!(lagging_brokers(&group_status, 41).is_empty());
    }

    #[test]
    fn text_has_the_stage_and_the_next_step() {
        assert_eq!(
            text(&rotation("steady", &[])),
            "steady: one root is trusted (trust revision 7)\n\
             next: `tombolo ca rotate` adds a new root; all members then trust both roots"
        );
        assert_eq!(
            text(&rotation(
                "switched",
                &["west has an intermediate of the old root"]
            )),
            "switched: two roots are trusted, the new one signs (trust revision 7)\n\
             waiting for:\n  west has an intermediate of the old root\n\
             next: `tombolo ca rotate` removes the old root; certificates signed by it are rejected"
        );
        assert!(text(&rotation("staged", &[])).contains("all members have finished this stage"));
    }

    #[test]
    fn text_names_those_whom_the_next_step_could_cut_off() {
        let text = text(&Rotation {
            operators: vec!["kim".to_owned()],
            domains: vec!["partner.example".to_owned()],
            ..rotation("staged", &[])
        });
        assert!(
            text.contains("lose their access: kim\n") && text.contains("calls fail: partner.example\n"),
            "{text}"
        );
    }
}
