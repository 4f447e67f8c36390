//! The clusterset as seen by a command: from a broker if one answers, otherwise from the agents on this
//! machine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::timeout;
use tombolo_clusterset::ClusterId;
use tombolo_daemon::address::HostPort;
use tombolo_daemon::seam::clock::unix_ms;
use tombolo_install::shell::cluster::require_context;
use tombolo_wire::v1;

use super::local::{ObservedCluster, query_all};
use super::pods::{query_contexts, query_each_context};
use super::{BrokerConnector, BrokerRecords, CALL_TIMEOUT, MemberRecord, status_error};
use crate::args::{Clusters, GlobalOptions};
use crate::layout::{ClusterAddresses, Layout};
use crate::output::{eprint_line, format_duration, warn};

/// Timeout for the first answer of a broker. A broker without a quorum blocks here, and the next one is
/// tried.
const FIRST_TIMEOUT: Duration = Duration::from_secs(3);

/// Kind of process that provided the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum From {
    Broker,
    Agent,
}

/// Where a view comes from. Included as `source` in every JSON document that is based on a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Source {
    pub(crate) from: From,
    /// Address of the broker, or id of the agent's cluster.
    pub(crate) by: String,
    /// Time since a quorum last confirmed the view; null if it never did.
    pub(crate) age_ms: Option<u64>,
    /// Whether a quorum confirms the view now.
    pub(crate) fresh: bool,
}

/// Why a view does not come from a broker.
#[derive(Debug, Clone)]
pub(crate) struct BrokerFailure {
    /// One line.
    pub(crate) reason: String,
    /// False if the command has no identity, or knows no broker.
    pub(crate) has_asked: bool,
}

/// The state of the clusterset and of the local processes.
#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(crate) source: Source,
    /// None if the view comes from a broker.
    pub(crate) broker_failure: Option<BrokerFailure>,
    pub(crate) records: BrokerRecords,
    /// The clusters of `--context`, or else those whose processes run on this machine. May be empty.
    pub(crate) observed: Vec<ObservedCluster>,
    /// Local clusters or contexts whose agent does not answer, with the reason.
    pub(crate) unreachable: Vec<(String, String)>,
    /// Addresses of the local clusters' processes, as recorded by `up`.
    pub(crate) addresses: BTreeMap<ClusterId, ClusterAddresses>,
}

impl View {
    /// Queries the brokers and the local agents. If no broker answers, prints a line with the reason and the
    /// age of the view to standard error.
    pub(crate) async fn gather(target: &GlobalOptions) -> Result<Self> {
        Self::gather_beside(target, query_local(target)).await
    }

    /// As [`gather`](Self::gather), but with the agents of the Kubernetes clusters that `clusters` names, if it names any.
    pub(crate) async fn gather_with(target: &GlobalOptions, clusters: &Clusters) -> Result<Self> {
        if !clusters.contexts.is_empty() {
            return Self::gather_beside(target, query_each_context(clusters)).await;
        }
        let mut view = Self::gather(target).await?;
        if view.source.from == From::Broker {
            // A cluster that was evicted or has left may still have a data directory here.
            let members = &view.records.members;
            view.unreachable
                .retain(|(name, _)| members.contains_key(name.as_str()));
        }
        Ok(view)
    }

    async fn gather_beside(
        target: &GlobalOptions,
        agents: impl Future<Output = (Vec<ObservedCluster>, Vec<(String, String)>)>,
    ) -> Result<Self> {
        let connector = BrokerConnector::from_target(target);
        let has_asked = connector.is_ok();
        let records = async { from_brokers(&connector?).await };
        let (records, (observed, unreachable)) = tokio::join!(records, agents);
        let addresses = addresses(target);
        let (source, broker_failure, records) = match records {
            Ok((broker, records)) => {
                let source = Source {
                    from: From::Broker,
                    by: broker.to_string(),
                    age_ms: if records.fresh {
                        Some(0)
                    } else {
                        age_ms(records.unix_ms)
                    },
                    fresh: records.fresh,
                };
                if !records.fresh {
                    eprint_line(&format!(
                        "the brokers have no quorum; showing the last state known to the broker at {broker}"
                    ));
                }
                (source, None, records)
            }
            Err(error) => {
                let Some((source, records)) = from_agents(&observed) else {
                    return Err(no_answer_error(error, &unreachable));
                };
                let reason = join_lines(&error);
                eprint_line(&stale_line(&reason, &source));
                (source, Some(BrokerFailure { reason, has_asked }), records)
            }
        };
        Ok(Self {
            source,
            broker_failure,
            records,
            observed,
            unreachable,
            addresses,
        })
    }

    /// Queries the agents of the Kubernetes clusters that `clusters` names, which needs no operator's identity. Without such a cluster,
    /// it is [`gather`](Self::gather).
    pub(crate) async fn gather_in(target: &GlobalOptions, clusters: &Clusters) -> Result<Self> {
        let Some(view) = Self::of_agents(query_contexts(clusters).await?) else {
            return Self::gather(target).await;
        };
        if !view.source.fresh {
            eprint_line(&stale_line(
                "the agents reach no broker with a quorum",
                &view.source,
            ));
        }
        Ok(view)
    }

    /// What these agents know. None if there are none.
    pub(crate) fn of_agents(observed: Vec<ObservedCluster>) -> Option<Self> {
        let (source, records) = from_agents(&observed)?;
        Some(Self {
            source,
            broker_failure: None,
            records,
            observed,
            unreachable: Vec::new(),
            addresses: BTreeMap::new(),
        })
    }

    /// The cluster of the first `--context`, which calls unless another one is named.
    pub(crate) fn first_context(&self, clusters: &Clusters) -> Option<ClusterId> {
        let first = self.observed.first().filter(|_| !clusters.contexts.is_empty());
        first.map(|first| first.cluster.clone())
    }

    /// Asks the gateways and sidecars on this machine for ports without a listener.
    pub(crate) async fn query_listeners(&mut self) {
        join_all(self.observed.iter_mut().map(ObservedCluster::query_listeners)).await;
    }

    /// The record of a cluster that the user has named.
    pub(crate) fn member(&self, cluster: &ClusterId) -> Result<&MemberRecord> {
        let member = self.records.members.get(cluster);
        member.with_context(|| format!("there is no cluster {cluster}; see `tombolo get clusters`"))
    }

    /// As [`gather_with`](Self::gather_with), for a command that moves calls. A misspelt context stops it. A cluster that does not
    /// answer gets a warning, because its failure may be the reason for the command.
    pub(crate) async fn gather_to_act(target: &GlobalOptions, clusters: &Clusters) -> Result<Self> {
        for context in &clusters.contexts {
            require_context(context, clusters.kubeconfig.as_deref())?;
        }

        let view = Self::gather_with(target, clusters).await?;
        for (context, reason) in view
            .unreachable
            .iter()
            .filter(|(name, _)| clusters.contexts.contains(name))
        {
            warn(&format!("the context {context} is left out: {reason}"));
        }
        Ok(view)
    }

    /// The view of a cluster's own processes.
    pub(crate) fn of_cluster(&self, cluster: &ClusterId) -> Result<&ObservedCluster> {
        if let Some(observed) = self.observed.iter().find(|one| &one.cluster == cluster) {
            return Ok(observed);
        }
        if let Some((_, reason)) = self.unreachable.iter().find(|(name, _)| name == cluster.as_str()) {
            bail!("{reason}");
        }
        if self.records.members.contains_key(cluster) {
            bail!(
                "{cluster} does not run on this machine; name its Kubernetes cluster with --context, or run this command beside its agent"
            );
        }
        let known: Vec<&str> = self.records.members.keys().map(ClusterId::as_str).collect();
        bail!(
            "{cluster} is not a member of the clusterset; members: {}",
            known.join(", ")
        )
    }
}

/// The records of the agent that has the newest ones.
fn from_agents(observed: &[ObservedCluster]) -> Option<(Source, BrokerRecords)> {
    let best = observed.iter().max_by_key(|one| freshness(one))?;
    let records = BrokerRecords::from_agent(&best.snapshot, &best.inspect.records);
    let source = Source {
        from: From::Agent,
        by: best.cluster.to_string(),
        age_ms: age_ms(records.unix_ms),
        fresh: records.fresh,
    };
    Some((source, records))
}

fn freshness(observed: &ObservedCluster) -> (u64, u64, u64) {
    let version = observed.snapshot.version;
    (
        version.incarnation,
        observed.snapshot.confirmed_unix_ms,
        version.revision,
    )
}

/// The line on standard error when the view comes from an agent. `reason` is why no broker answered.
fn stale_line(reason: &str, source: &Source) -> String {
    let Source { by, age_ms, .. } = source;
    match age_ms {
        Some(age) => format!(
            "{reason}; showing the state known to the agent of {by} {} ago",
            format_duration(*age)
        ),
        None => format!("{reason}; showing only what the agent of {by} knows about its own cluster"),
    }
}

/// Puts a multi-line error, with one line per broker, into one line.
fn join_lines(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    match text.split_once('\n') {
        Some((head, list)) => {
            let list: Vec<&str> = list.lines().map(str::trim).collect();
            format!("{head} {}", list.join(", "))
        }
        None => text,
    }
}

fn no_answer_error(error: anyhow::Error, unreachable: &[(String, String)]) -> anyhow::Error {
    match unreachable.first() {
        Some((_, reason)) => error.context(format!("neither a broker nor a local agent answers ({reason})")),
        None => error,
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_unix_ms() -> u64 {
    unix_ms(std::time::SystemTime::now())
}

fn age_ms(unix_ms: u64) -> Option<u64> {
    (unix_ms != 0).then(|| now_unix_ms().saturating_sub(unix_ms))
}

async fn query_local(target: &GlobalOptions) -> (Vec<ObservedCluster>, Vec<(String, String)>) {
    // An error means that there is no data directory here: the operator works remotely, and the brokers' view
    // is enough.
    query_all(target).await.unwrap_or_default()
}

fn addresses(target: &GlobalOptions) -> BTreeMap<ClusterId, ClusterAddresses> {
    let clusters = Layout::new(&target.data_dir).clusters().into_iter();
    clusters
        .filter_map(|(name, folder)| Some((ClusterId::parse(&name).ok()?, ClusterAddresses::load(&folder)?)))
        .collect()
}

/// The current members, according to the brokers.
pub(crate) async fn members(connector: &BrokerConnector) -> Result<BTreeSet<ClusterId>> {
    let (_, records) = from_brokers(connector).await?;
    Ok(records.members.into_keys().collect())
}

/// The linearizable view of the first broker that returns one. Otherwise the last state applied by any
/// broker.
pub(crate) async fn from_brokers(connector: &BrokerConnector) -> Result<(HostPort, BrokerRecords)> {
    let mut failures = Vec::new();
    for stale in [false, true] {
        for broker in &connector.brokers {
            match timeout(
                CALL_TIMEOUT,
                view_of(&connector.for_broker(broker.clone()), stale),
            )
            .await
            {
                Ok(Ok(records)) => return Ok((broker.clone(), records)),
                Ok(Err(error)) if !stale => failures.push(failure_line(broker, &error)),
                Err(_) if !stale => failures.push(format!("  {broker}: no answer")),
                Ok(Err(_)) | Err(_) => {}
            }
        }
    }
    Err(anyhow!("no broker answers:\n{}", failures.join("\n")))
}

/// One line for a broker that did not return a view.
fn failure_line(broker: &HostPort, error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    let reason = text.lines().last().unwrap_or_default().trim();
    // Connection errors already contain the broker's address.
    let named = format!("{broker}: ");
    format!("  {named}{}", reason.strip_prefix(&named).unwrap_or(reason))
}

async fn view_of(connector: &BrokerConnector, stale: bool) -> Result<BrokerRecords> {
    let first_answer = async {
        let mut client = connector.connect().await?;
        let stream = client.view(v1::ViewRequest { stale }).await;
        let mut stream = stream.map_err(|status| status_error(&status))?.into_inner();
        let first = stream.message().await.map_err(|status| status_error(&status))?;
        anyhow::Ok((stream, first))
    };
    let waited = || format!("no answer within {} s", FIRST_TIMEOUT.as_secs());
    let (mut stream, mut next) = timeout(FIRST_TIMEOUT, first_answer)
        .await
        .with_context(waited)??;
    let mut records = BrokerRecords::default();
    while let Some(event) = next {
        if records.apply_event(event) {
            records.fresh &= !stale;
            return Ok(records);
        }
        next = stream.message().await.map_err(|status| status_error(&status))?;
    }
    Err(anyhow!("the broker closed the view stream too early"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(age_ms: Option<u64>) -> Source {
        Source {
            from: From::Agent,
            by: "west".into(),
            age_ms,
            fresh: false,
        }
    }

    #[test]
    fn stale_line_has_the_reason_and_the_age() {
        let broker = &"127.10.0.1:7400".parse().expect("an address");
        let refused = anyhow!("no broker can be reached:\n  {broker}: certificate expired");
        let error = anyhow!(
            "no broker answers:\n{}\n  127.10.0.2:7400: no answer",
            failure_line(broker, &refused)
        );
        assert_eq!(
            stale_line(&join_lines(&error), &source(Some(12_345))),
            "no broker answers: 127.10.0.1:7400: certificate expired, 127.10.0.2:7400: no answer; \
             showing the state known to the agent of west 12s ago"
        );
        assert_eq!(
            stale_line(&join_lines(&anyhow!("--identity needs --broker")), &source(None)),
            "--identity needs --broker; showing only what the agent of west knows about its own cluster"
        );
    }

    #[test]
    fn source_has_a_stable_json_format() {
        let json = serde_json::to_string(&source(Some(7))).expect("json");
        assert_eq!(json, r#"{"from":"agent","by":"west","age_ms":7,"fresh":false}"#);
    }
}
