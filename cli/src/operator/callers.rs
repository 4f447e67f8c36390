//! Fetches the reports of the agents about their callers. It asks all brokers, because each has only the reports of its own agents.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use tokio::time::timeout;
use tombolo_clusterset::operations::caller_reports::CallerReport;
use tombolo_clusterset::operations::drain::Drain;
use tombolo_clusterset::{ClusterId, DrillId};
use tombolo_wire::v1;

use super::{BrokerConnector, status_error};

/// The agents of a broker that needs longer count as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The answers of all brokers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Callers {
    /// The newest report of each agent.
    pub(crate) reports: Vec<AgentReport>,
    /// The last drain of each cluster, if it was rolled back.
    pub(crate) rolled_back: Vec<Drain>,
    /// Why no broker has answered.
    pub(crate) failure: Option<String>,
}

/// The sum of the callers of one agent.
#[derive(Debug, Clone)]
pub(crate) struct AgentReport {
    pub(crate) cluster: ClusterId,
    pub(crate) age: Duration,
    pub(crate) callers: CallerReport,
    /// The drained clusters that it covers, each with whether its connections are being closed.
    pub(crate) drained: BTreeMap<ClusterId, bool>,
    pub(crate) is_drill_complete: bool,
    pub(crate) has_kube_proxy: bool,
}

impl Callers {
    /// Asks all brokers of `connector`. The reports have the calls of `drill`.
    pub(crate) async fn ask(connector: &BrokerConnector, drill: Option<DrillId>) -> Self {
        Self::ask_within(connector, drill, ANSWER_TIMEOUT).await
    }

    /// The same with another time `limit` for each broker.
    pub(crate) async fn ask_within(
        connector: &BrokerConnector,
        drill: Option<DrillId>,
        limit: Duration,
    ) -> Self {
        let asked = connector.brokers.iter().map(|broker| async {
            let answer = timeout(limit, ask_one(connector.for_broker(broker.clone()), drill)).await;
            answer.unwrap_or_else(|_| Err(anyhow!("the brokers do not answer")))
        });

        Self::merge(join_all(asked).await)
    }

    /// An agent that has changed its broker is known to both.
    fn merge(answers: Vec<Result<Self>>) -> Self {
        let mut all = Self::default();
        let has_answer = answers.iter().any(Result::is_ok);

        for answer in answers {
            match answer {
                Ok(one) => {
                    all.reports.extend(one.reports);
                    all.rolled_back.extend(one.rolled_back);
                }
                Err(error) if !has_answer => all.failure = Some(format!("{error:#}")),
                Err(_) => {}
            }
        }

        all.reports
            .sort_by_key(|one| (one.cluster.clone(), one.callers.sender, one.age));
        all.reports
            .dedup_by_key(|one| (one.cluster.clone(), one.callers.sender));
        all.rolled_back.sort_by_key(|drain| drain.id);
        all.rolled_back.dedup_by_key(|drain| drain.id);
        all
    }
}

async fn ask_one(connector: BrokerConnector, drill: Option<DrillId>) -> Result<Callers> {
    let request = v1::CallersRequest {
        drill: drill.map_or(0, |id| id.0),
    };
    let reply = connector.connect().await?.callers(request).await;
    let reply = reply.map_err(|status| status_error(&status))?.into_inner();

    Ok(Callers {
        reports: reply.reports.iter().map(agent_report).collect::<Result<_>>()?,
        rolled_back: reply
            .rolled_back
            .iter()
            .map(Drain::try_from)
            .collect::<Result<_, _>>()?,
        failure: None,
    })
}

fn agent_report(member: &v1::MemberCallers) -> Result<AgentReport> {
    let report = member
        .report
        .as_ref()
        .context("a broker has sent an empty report")?;
    let drained = |one: &v1::ClusterNumber| Ok((ClusterId::parse(&one.cluster)?, one.number != 0));

    Ok(AgentReport {
        cluster: ClusterId::parse(&member.cluster)?,
        age: Duration::from_millis(member.age_ms),
        callers: report.try_into()?,
        drained: report.drained.iter().map(drained).collect::<Result<_>>()?,
        is_drill_complete: report.is_drill_complete,
        has_kube_proxy: report.has_kube_proxy,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A current report of `cluster` without calls.
    pub(crate) fn report(cluster: &str) -> AgentReport {
        AgentReport {
            cluster: ClusterId::parse(cluster).expect("valid"),
            age: Duration::ZERO,
            callers: CallerReport::default(),
            drained: BTreeMap::new(),
            is_drill_complete: false,
            has_kube_proxy: false,
        }
    }

    #[test]
    fn only_the_newest_report_of_an_agent_counts() {
        let broker = |seconds| {
            let age = Duration::from_secs(seconds);
            Ok(Callers {
                reports: vec![AgentReport {
                    age,
                    ..report("west")
                }],
                ..Callers::default()
            })
        };

        let merged = Callers::merge(vec![broker(9), Err(anyhow!("away")), broker(1)]);
        let ages: Vec<u64> = merged.reports.iter().map(|one| one.age.as_secs()).collect();
        assert_eq!((ages, merged.failure), (vec![1], None));

        assert_eq!(
            Callers::merge(vec![Err(anyhow!("away"))]).failure.as_deref(),
            Some("away")
        );
    }
}
