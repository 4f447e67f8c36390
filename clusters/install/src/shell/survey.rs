//! Collects all data for the checks of a cluster. A failed request is recorded with its reason and does not
//! stop the others.

use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime};

use futures_util::{StreamExt, stream};
use http::header::DATE;
use ipnet::IpNet;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::{Node, Secret, Service};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams, PostParams};
use kube::client::Body;
use tombolo_kubernetes::api::{ClusterProperty, about};

use super::cluster::Cluster;
use super::error::{Error, is_absent, reason};
use super::list;
use super::ownership::foreign_installation;
use super::platform::identify;
use super::upgrade::stored_options;
use crate::capture_probe::Nodes;
use crate::definitions::{NewerDefinition, foreign_owner, newer};
use crate::istio::{self, Presence};
use crate::objects::{IDENTITY_SECRET, Object, is_our_crd};
use crate::options::{Families, InstallOptions};
use crate::ownership::ForeignInstallation;
use crate::permissions::{
    AccessReview, Scope, WRITE_EXPORTS, required_for_mesh, required_for_node_agent, required_to_install,
};
use crate::platform::Platform;
use crate::preflight::{
    self, Finding, ForeignProperty, MCS_IMPLEMENTATIONS, Marker, McsImplementation, MemberRanges, Ranges,
};

/// Number of parallel requests. API servers limit the requests of a single client.
const PARALLEL_REQUESTS: usize = 8;

/// The data, or the reason why it is missing.
type Answer<T> = Result<T, String>;

/// The collected data.
#[derive(Debug, Clone)]
pub struct Survey {
    /// Major version, minor version and full release name.
    pub version: (String, String, String),
    /// The API server's clock and the local clock in Unix seconds, and the duration of the request.
    pub clock: Option<(i64, i64, Duration)>,
    /// The platform.
    pub platform: Platform,
    /// The nodes for the capture probe.
    pub nodes: Answer<Nodes>,
    /// The IP families.
    pub families: Option<Families>,
    /// The address ranges.
    pub ranges: Answer<Ranges>,
    /// The ClusterIPs in use.
    pub cluster_ips: Answer<Vec<IpAddr>>,
    /// Other implementations of the MCS API.
    pub other_mcs: Answer<Vec<&'static McsImplementation>>,
    /// Another field manager of the MCS CRDs.
    pub foreign_owner: Option<String>,
    /// MCS CRDs that are newer than those of this build.
    pub newer_definitions: Vec<NewerDefinition>,
    /// The definitions of Istio's kinds, and what the cluster has of each.
    pub istio_definitions: Answer<Vec<(Object, Presence)>>,
    /// ClusterProperties that Tombolo did not create.
    pub foreign_properties: Answer<Vec<ForeignProperty>>,
    /// Missing permissions of the current user.
    pub missing: Vec<AccessReview>,
    /// Missing permissions that only an installation with the service mesh needs.
    pub missing_for_mesh: Vec<AccessReview>,
    /// Missing permissions that only an installation with the node agent needs.
    pub missing_for_node_agent: Vec<AccessReview>,
    /// The installation, if Helm or git has made it.
    pub foreign: Option<ForeignInstallation>,
    /// Whether the cluster has an identity, because it has joined before.
    pub has_identity: bool,
    /// The stored options of the installation, as YAML.
    pub stored_options: Option<String>,
}

impl Survey {
    /// Queries the cluster.
    ///
    /// # Errors
    /// If the API server does not answer, or rejects the user.
    pub async fn collect(cluster: &Cluster, namespace: &str) -> Result<Self, Error> {
        let version =
            cluster.client().apiserver_version().await.map_err(|error| {
                Error::api(format!("reach the API server of {}", cluster.context()), &error)
            })?;
        let missing_for_mesh = missing(cluster, namespace, required_for_mesh()).await?;
        let missing_for_node_agent = missing(cluster, namespace, required_for_node_agent()).await?;
        let required = required_to_install()
            .into_iter()
            .chain(WRITE_EXPORTS.access_reviews());
        let missing = missing(cluster, namespace, required.collect()).await?;
        let stored_options = match stored_options(cluster, namespace).await {
            Ok(stored_options) => stored_options,
            // Missing permissions are reported by the checks. After any other error, the cluster could be
            // mistaken for a new one.
            Err(_) if !missing.is_empty() => None,
            Err(error) => return Err(error),
        };
        let foreign = match foreign_installation(cluster, namespace, stored_options.is_some()).await {
            Ok(foreign) => foreign,
            Err(Error::Forbidden { .. }) if !missing.is_empty() => None,
            Err(error) => return Err(error),
        };
        let nodes = list::<Node>(cluster).await;
        let services = list::<Service>(cluster).await;
        let definitions = list::<CustomResourceDefinition>(cluster).await;
        let known_definitions = definitions.as_deref().unwrap_or_default();
        let newer_definitions = newer(known_definitions.iter().map(|crd| &crd.metadata));
        let foreign_owner = known_definitions
            .iter()
            .filter(|crd| crd.metadata.name.as_deref().is_some_and(is_our_crd))
            .find_map(foreign_owner)
            // The definitions were installed together with the chart.
            .filter(|_| foreign.is_none());
        let names = known_definitions
            .iter()
            .filter_map(|crd| crd.metadata.name.as_deref());
        let known_nodes = nodes.as_deref().unwrap_or_default();
        let platform = identify(cluster, &version.git_version, known_nodes, names.collect()).await?;
        let identity = Api::<Secret>::namespaced(cluster.client(), namespace)
            .get_metadata_opt(IDENTITY_SECRET)
            .await;
        let ranges = ranges(cluster, &nodes).await;
        Ok(Self {
            version: (version.major, version.minor, version.git_version),
            clock: clock(cluster).await,
            platform,
            nodes: nodes.map(|nodes| Nodes::of(&nodes)),
            families: services.as_ref().ok().and_then(|services| {
                let ranges = ranges.as_ref().map_or(&[][..], |ranges| &ranges.services);
                families(services, ranges)
            }),
            ranges,
            cluster_ips: services.map(|services| services.iter().flat_map(cluster_ips).collect()),
            other_mcs: match &definitions {
                Ok(definitions) => other_mcs(cluster, definitions).await,
                Err(reason) => Err(reason.clone()),
            },
            foreign_owner,
            newer_definitions,
            istio_definitions: definitions.map(|found| istio::presence(&found)),
            foreign_properties: foreign_properties(cluster).await,
            missing,
            missing_for_mesh,
            missing_for_node_agent,
            foreign,
            has_identity: identity.ok().flatten().is_some(),
            stored_options,
        })
    }

    /// Runs all checks except those for the brokers and the capture.
    #[must_use]
    pub fn findings(&self, options: &InstallOptions, members: &[MemberRanges]) -> Vec<Finding> {
        let (major, minor, release) = &self.version;
        let unanswered = Finding::unanswered;
        let mut missing = self.missing.clone();
        missing.retain(|review| options.write_exports || review.why != WRITE_EXPORTS.why);
        missing.extend(self.missing_for_mesh.iter().filter(|_| options.mesh));
        missing.extend(
            self.missing_for_node_agent
                .iter()
                .filter(|_| options.node_agent.is_some()),
        );
        let runs = self.stored_options.is_some() || self.foreign.is_some();
        let mut findings = vec![
            preflight::platform(self.platform).tolerated_if(runs),
            preflight::version(major, minor, release),
            preflight::permissions(&missing, options.namespace.as_str()),
            preflight::gateway_service(self.platform, &options.gateway).tolerated_if(runs),
            match &self.other_mcs {
                Ok(other_mcs) => preflight::other_mcs(other_mcs, self.foreign_owner.as_deref()),
                Err(reason) => unanswered("other-mcs", reason),
            },
            match &self.foreign_properties {
                Ok(foreign) => preflight::properties(foreign, &options.cluster, self.has_identity),
                Err(reason) => unanswered("properties", reason),
            },
            match &self.ranges {
                Ok(ranges) => preflight::overlap(options, ranges, members),
                Err(reason) => unanswered("ranges", reason),
            },
            match (&self.ranges, &self.cluster_ips) {
                (Ok(ranges), Ok(used)) => preflight::free_service_ips(&ranges.services, used),
                (Err(reason), _) | (_, Err(reason)) => unanswered("service-range", reason),
            },
            match self.clock {
                Some((server_clock, own_clock, round_trip)) => {
                    preflight::clock(server_clock, own_clock, round_trip)
                }
                None => unanswered("clock", "the response of the API server has no Date header"),
            },
        ];
        findings.extend(
            options
                .mesh
                .then(|| preflight::mesh(minor, &options.image_pull_secrets)),
        );
        findings.extend(
            options
                .istio_kinds
                .then(|| preflight::istio_kinds(&self.istio_definitions)),
        );
        findings
    }
}

/// The address ranges of another cluster, for comparison.
///
/// # Errors
/// If the ranges cannot be read.
pub async fn ranges_of(cluster: &Cluster) -> Result<Ranges, Error> {
    let nodes = list::<Node>(cluster).await;
    ranges(cluster, &nodes).await.map_err(|reason| Error::Api {
        doing: format!("read the address ranges of {}", cluster.context()),
        reason,
    })
}

/// The permissions among `required` that the current user does not have.
pub(super) async fn missing(
    cluster: &Cluster,
    namespace: &str,
    required: Vec<AccessReview>,
) -> Result<Vec<AccessReview>, Error> {
    let api: Api<SelfSubjectAccessReview> = Api::all(cluster.client());
    let answers: Vec<Result<Option<AccessReview>, kube::Error>> = stream::iter(required)
        .map(|ask| {
            let api = api.clone();
            let review = review(&ask, namespace);
            async move {
                let answer = api.create(&PostParams::default(), &review).await?;
                let allowed = answer.status.is_some_and(|status| status.allowed);
                Ok((!allowed).then_some(ask))
            }
        })
        .buffered(PARALLEL_REQUESTS)
        .collect()
        .await;
    let answers: Result<Vec<Option<AccessReview>>, kube::Error> = answers.into_iter().collect();
    let answers = answers.map_err(|error| Error::api("check the permissions of this user", &error))?;
    Ok(answers.into_iter().flatten().collect())
}

fn review(ask: &AccessReview, own_namespace: &str) -> SelfSubjectAccessReview {
    let (resource, subresource) = match ask.resource.split_once('/') {
        Some((resource, subresource)) => (resource, Some(subresource.to_owned())),
        None => (ask.resource, None),
    };
    let namespace = match ask.scope {
        Scope::Cluster => None,
        Scope::Own => Some(own_namespace.to_owned()),
        Scope::KubeSystem => Some("kube-system".to_owned()),
    };
    SelfSubjectAccessReview {
        spec: SelfSubjectAccessReviewSpec {
            resource_attributes: Some(ResourceAttributes {
                group: Some(ask.group.to_owned()),
                resource: Some(resource.to_owned()),
                subresource,
                namespace,
                name: ask.name.map(str::to_owned),
                verb: Some(ask.verb.to_owned()),
                ..ResourceAttributes::default()
            }),
            ..SelfSubjectAccessReviewSpec::default()
        },
        ..SelfSubjectAccessReview::default()
    }
}

/// Lists all objects of a kind.
async fn list<K>(cluster: &Cluster) -> Answer<Vec<K>>
where
    K: kube::Resource<DynamicType = ()> + Clone + serde::de::DeserializeOwned + std::fmt::Debug,
{
    let api = Api::all(cluster.client());
    let listed = list::all(&api, ListParams::default(), Some).await;
    listed.map_err(|error| reason(&error))
}

/// The address of the Service `kubernetes` has the primary family. The other family comes from the Service
/// ranges.
fn families(services: &[Service], ranges: &[IpNet]) -> Option<Families> {
    let is_api_server = |service: &&Service| {
        service.metadata.namespace.as_deref() == Some("default")
            && service.metadata.name.as_deref() == Some("kubernetes")
    };
    let primary = *cluster_ips(services.iter().find(is_api_server)?).first()?;
    let mut others = ranges.iter().map(IpNet::addr);
    let other = others.find(|range| range.is_ipv4() != primary.is_ipv4());
    let all: Vec<IpAddr> = [primary].into_iter().chain(other).collect();
    Families::of(&all)
}

fn cluster_ips(service: &Service) -> Vec<IpAddr> {
    let ips = service.spec.as_ref().and_then(|spec| spec.cluster_ips.as_ref());
    ips.into_iter()
        .flatten()
        .filter_map(|ip| ip.parse().ok())
        .collect()
}

async fn ranges(cluster: &Cluster, nodes: &Answer<Vec<Node>>) -> Answer<Ranges> {
    let nodes = nodes.as_ref().map_err(Clone::clone)?;
    let of_node = |node: &Node| {
        node.spec
            .as_ref()
            .and_then(|spec| spec.pod_cidrs.clone())
            .unwrap_or_default()
    };
    let services = list::<ServiceCIDR>(cluster).await?;
    let of_service = |cidr: &ServiceCIDR| {
        cidr.spec
            .as_ref()
            .and_then(|spec| spec.cidrs.clone())
            .unwrap_or_default()
    };
    let parse = |texts: Vec<String>| {
        texts
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect::<Vec<IpNet>>()
    };
    Ok(Ranges {
        pods: parse(nodes.iter().flat_map(of_node).collect()),
        services: parse(services.iter().flat_map(of_service).collect()),
    })
}

async fn other_mcs(
    cluster: &Cluster,
    definitions: &[CustomResourceDefinition],
) -> Answer<Vec<&'static McsImplementation>> {
    let mut found = Vec::new();
    for implementation in MCS_IMPLEMENTATIONS {
        for marker in implementation.markers {
            let seen = match *marker {
                Marker::Definition(name) => Ok(definitions
                    .iter()
                    .any(|crd| crd.metadata.name.as_deref() == Some(name))),
                Marker::Deployment(namespace, name) => exists::<Deployment>(cluster, namespace, name).await,
                Marker::DaemonSet(namespace, name) => exists::<DaemonSet>(cluster, namespace, name).await,
            };
            match seen {
                Ok(true) if !found.contains(&implementation) => found.push(implementation),
                Ok(_) => {}
                Err(reason) => return Err(reason),
            }
        }
    }
    Ok(found)
}

async fn foreign_properties(cluster: &Cluster) -> Answer<Vec<ForeignProperty>> {
    let all = match Api::<ClusterProperty>::all(cluster.client())
        .list(&ListParams::default().limit(list::PAGE))
        .await
    {
        Ok(list) => list.items,
        // The CRD is not installed yet.
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        Err(error) => return Err(reason(&error)),
    };
    let foreign = all
        .into_iter()
        .filter(|property| !about::is_ours(&property.metadata));
    Ok(foreign
        .map(|property| ForeignProperty {
            name: property.metadata.name.unwrap_or_default(),
            value: property.spec.unwrap_or_default().value,
        })
        .collect())
}

async fn exists<K>(cluster: &Cluster, namespace: &str, name: &str) -> Answer<bool>
where
    K: kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
        + Clone
        + serde::de::DeserializeOwned
        + std::fmt::Debug,
{
    let api: Api<K> = Api::namespaced(cluster.client(), namespace);
    let found = api.get_metadata_opt(name).await.map_err(|error| reason(&error))?;
    Ok(found.is_some())
}

/// Reads both clocks at almost the same time.
async fn clock(cluster: &Cluster) -> Option<(i64, i64, Duration)> {
    let started = Instant::now();
    let request = http::Request::get("/version").body(Body::empty()).ok()?;
    let answer = cluster.client().send(request).await.ok()?;
    let round_trip = started.elapsed();
    let date = answer.headers().get(DATE)?.to_str().ok()?;
    let server_clock = jiff::fmt::rfc2822::parse(date).ok()?.timestamp().as_second();
    let own_clock = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .ok()?
        .as_secs();
    Some((server_clock, i64::try_from(own_clock).ok()?, round_trip))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn families_come_from_the_ranges_and_the_api_server_has_the_primary_one() {
        let table: &[(&str, &[&str], Families)] = &[
            ("10.96.0.1", &["10.96.0.0/16"], Families::V4),
            ("10.96.0.1", &["10.96.0.0/16", "fd00::/112"], Families::V4V6),
            ("fd00::1", &["10.96.0.0/16", "fd00::/112"], Families::V6V4),
            ("fd00::1", &["fd00::/112", "fd01::/112"], Families::V6),
            // The API server does not support ServiceCIDRs.
            ("10.96.0.1", &[], Families::V4),
        ];
        for (address, ranges, expected) in table {
            let service = json!({ "metadata": { "namespace": "default", "name": "kubernetes" }, "spec": { "clusterIPs": [address] } });
            let service: Service = serde_json::from_value(service).unwrap();
            let ranges: Vec<IpNet> = ranges.iter().map(|range| range.parse().unwrap()).collect();
            assert_eq!(
                families(&[service], &ranges),
                Some(*expected),
                "{address} {ranges:?}"
            );
        }
    }
}
