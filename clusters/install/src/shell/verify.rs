//! Runs the servers and clients of `tombolo verify`, and removes them.

mod clients;
mod servers;

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Api, ListParams};

use super::cluster::Cluster;
use super::error::Error;
use super::ownership::{cluster_toml, read};
use super::pods::unique_suffix;
use super::progress::Progress;
use super::{apply, list};
use crate::objects::NAME;
use crate::verify::trials::Row;
use crate::verify::{Member, objects};

/// The servers end within a second, and the namespace controller needs some more.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);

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
    /// The temporary namespace, in all clusters.
    namespace: String,
}

impl Verification {
    /// Reads the installations in `system_namespace`. Nothing is created yet.
    ///
    /// # Errors
    /// If a cluster has none, or two have the same id.
    pub async fn new(clusters: Vec<Cluster>, system_namespace: &str) -> Result<Self, Error> {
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

        Ok(Self {
            sites,
            system_namespace: system_namespace.to_owned(),
            namespace: format!("tombolo-verify-{}", unique_suffix()),
        })
    }

    /// Starts the servers, and tries all checks from each cluster to each other one.
    ///
    /// # Errors
    /// If the servers do not start. A failed check is no error.
    pub async fn run(&self, progress: &mut dyn Progress) -> Result<Vec<Row>, Error> {
        progress.waiting(&format!(
            "for the servers in the temporary namespace {}",
            self.namespace
        ));
        try_join_all(self.sites.iter().map(|site| servers::start(self, site))).await?;

        progress.waiting("for the imports, and the calls between the clusters");
        let pairs = self
            .sites
            .iter()
            .flat_map(|from| self.others(from).map(move |to| (from, to)));
        let calls = try_join_all(pairs.map(|(from, to)| clients::call(self, from, to))).await?;

        progress.waiting("for a failover in each cluster");
        let failovers = try_join_all(self.sites.iter().map(|site| clients::fail_over(self, site))).await?;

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

    /// Deletes the temporary namespace in every cluster.
    ///
    /// # Errors
    /// The first cluster in which that fails. The others are still tried.
    pub async fn remove(&self, progress: &mut dyn Progress) -> Result<(), Error> {
        progress.waiting(&format!("for the deletion of the namespace {}", self.namespace));
        let deletions = self.sites.iter().map(|site| async move {
            let namespace = objects::namespace(&self.namespace, &site.member);
            let deleted = apply::delete(&site.cluster, &namespace, DELETE_TIMEOUT).await;
            deleted.map(drop).map_err(|error| Error::Stuck {
                what: format!("the deletion of {namespace} in {}", site.cluster.context()),
                why: error.to_string(),
            })
        });

        join_all(deletions).await.into_iter().collect()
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
    id.and_then(|id| Member::new(number, id, deployment))
        .ok_or_else(absent)
}
