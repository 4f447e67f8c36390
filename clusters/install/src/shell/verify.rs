//! Runs the servers and clients of `tombolo verify`, and removes them.

mod clients;
mod namespace;
mod servers;

use futures_util::future::{join_all, try_join_all};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Api, ListParams};

use super::cluster::Cluster;
use super::error::Error;
use super::ownership::{cluster_toml, read};
use super::pods::unique_suffix;
use super::progress::Progress;
use super::{dns, list};
use crate::objects::{DNS_SERVICE, NAME, NODE_AGENT, Object, node_agent_namespace};
use crate::verify::trials::Row;
use crate::verify::{Member, objects};

/// A cluster that takes part, and the connection to it.
#[derive(Debug)]
pub struct Site {
    /// The connection.
    pub cluster: Cluster,
    /// What is installed there.
    pub member: Member,
}

/// One run of the checks. Call [`run`](Self::run), and then [`remove`](Self::remove), also after an error or an interruption.
#[derive(Debug)]
pub struct Verification {
    /// The clusters, in the order of their numbers.
    pub sites: Vec<Site>,
    /// The namespace of Tombolo.
    system_namespace: String,
    /// The namespace of servers and clients, in all clusters.
    namespace: String,
    /// Whether the run creates and deletes it.
    is_temporary: bool,
}

impl Verification {
    /// Reads the installations in `system_namespace`. Nothing is created yet. `existing` replaces the temporary namespace.
    ///
    /// # Errors
    /// If a cluster has none, if two have the same id, or if `existing` is in use.
    pub async fn new(
        clusters: Vec<Cluster>,
        system_namespace: &str,
        existing: Option<&str>,
    ) -> Result<Self, Error> {
        let mut sites: Vec<Site> = Vec::new();
        for (number, cluster) in clusters.into_iter().enumerate() {
            let member = member(&cluster, system_namespace, number).await?;
            if let Some(same) = sites.iter().find(|site| site.member.id == member.id) {
                let contexts = format!("{} and {}", same.cluster.context(), cluster.context());
                return Err(Error::Refused {
                    reason: format!(
                        "the contexts {contexts} are both the cluster {}; name different members",
                        member.id
                    ),
                });
            }
            sites.push(Site { cluster, member });
        }

        let verification = Self {
            sites,
            system_namespace: system_namespace.to_owned(),
            namespace: existing.map_or_else(|| format!("tombolo-verify-{}", unique_suffix()), str::to_owned),
            is_temporary: existing.is_none(),
        };
        for site in verification.sites.iter().filter(|_| existing.is_some()) {
            namespace::check_unused(&verification, site).await?;
        }
        Ok(verification)
    }

    /// Starts the servers, and tries all checks from each cluster to each other one.
    ///
    /// # Errors
    /// If the servers do not start. A failed check is no error.
    pub async fn run(&self, progress: &mut dyn Progress) -> Result<Vec<Row>, Error> {
        progress.waiting(&format!("for the servers in the namespace {}", self.namespace));
        try_join_all(self.sites.iter().map(|site| servers::start(self, site))).await?;

        progress.waiting("for the imports, and the calls between the clusters");
        let pairs = self
            .sites
            .iter()
            .flat_map(|from| self.others(from).map(move |to| (from, to)));
        let calls = try_join_all(pairs.map(|(from, to)| clients::call(self, from, to))).await?;

        progress.waiting("for a failover in each cluster");
        let undrained = self.sites.iter().filter(|site| !site.member.is_drained);
        let failovers = try_join_all(undrained.map(|site| clients::fail_over(self, site))).await?;

        Ok(calls.into_iter().flatten().chain(failovers).collect())
    }

    /// The NetworkPolicies that a policy engine has put into the temporary namespace of `site`.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub async fn network_policies(&self, site: &Site) -> Result<Vec<String>, Error> {
        let api = Api::<NetworkPolicy>::namespaced(site.cluster.client(), &self.namespace);
        let describe =
            |policy: NetworkPolicy| Some(format!("{} in {}", policy.metadata.name?, site.member.id));

        let found = list::all(&api, ListParams::default(), describe).await;
        found.map_err(|error| Error::api(format!("list the NetworkPolicies of {}", self.namespace), &error))
    }

    /// Deletes what the run has created in every cluster. A deletion that is only slow is no error.
    ///
    /// # Errors
    /// The first cluster in which that fails. The others are still tried.
    pub async fn remove(&self, progress: &mut dyn Progress) -> Result<(), Error> {
        progress.waiting(&format!("for the clean-up of the namespace {}", self.namespace));
        let results = join_all(self.sites.iter().map(|site| namespace::clean(self, site))).await;

        for (site, result) in self.sites.iter().zip(results) {
            let what = format!(
                "the clean-up of the namespace {} in {}",
                self.namespace,
                site.cluster.context()
            );
            match result {
                Ok(()) => {}
                Err(Error::Late { .. }) => {
                    progress.done(&format!("{what} is slow, and continues in the cluster"))
                }
                Err(error) => {
                    return Err(Error::Stuck {
                        what,
                        why: error.to_string(),
                    });
                }
            }
        }
        Ok(())
    }

    /// The Services of `site` and their exports.
    fn services(&self, site: &Site) -> Vec<Object> {
        let members = self.sites.iter().map(|site| &site.member);
        objects::services(&self.namespace, &site.member, members)
    }

    fn others(&self, own: &Site) -> impl Iterator<Item = &Site> + use<'_> {
        let number = own.member.number;
        self.sites.iter().filter(move |site| site.member.number != number)
    }
}

async fn member(cluster: &Cluster, namespace: &str, number: usize) -> Result<Member, Error> {
    let absent = || Error::Refused {
        reason: format!(
            "Tombolo is not installed in namespace {namespace} of {}; run `tombolo join`, or pass --tombolo-namespace",
            cluster.context()
        ),
    };

    let deployment = read::<Deployment>(cluster, namespace, NAME)
        .await?
        .ok_or_else(absent)?;
    let config = cluster_toml(cluster, namespace).await?;
    let id = config.get("cluster").and_then(toml::Value::as_str);
    let mut member = id
        .and_then(|id| Member::new(number, id, deployment))
        .ok_or_else(absent)?;

    let node_mode = || {
        config
            .get("agent")?
            .get("kubernetes")?
            .get("node_mode")?
            .as_bool()
    };
    member.has_node_mode = node_mode() == Some(true);
    member.has_node_agent =
        match read::<DaemonSet>(cluster, &node_agent_namespace(namespace), NODE_AGENT).await {
            // A privileged namespace suits both kinds of sidecars.
            Err(Error::Forbidden { .. }) => false,
            found => found?.is_some(),
        };
    if config
        .get("dns")
        .is_some_and(|dns| dns.get("upstreams").is_some())
    {
        member.nameserver = dns::cluster_ip(cluster, namespace, DNS_SERVICE).await?;
    }
    Ok(member)
}
