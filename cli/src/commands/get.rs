//! `tombolo get`: lists clusters, exports, imports, endpoints and links.
//!
//! The format of `-o json` is `{"version":1,"kind":…,"source":{…},"items":[…]}`. The item types document
//! their fields.

pub(crate) mod access;
mod clusters;
pub(crate) mod costs;
pub(crate) mod egress;
mod endpoints;
mod exports;
pub(crate) mod gateways;
mod imports;
mod links;
pub(crate) mod network_policy;
pub(crate) mod settings;

use anyhow::{Result, bail};
use serde::Serialize;
use tombolo_clusterset::model::conditions::INVALID_ANNOTATION;
use tombolo_clusterset::model::endpoint::IpFamily;
use tombolo_clusterset::model::export::ServicePort;
use tombolo_wire::v1;

use crate::args::{GlobalOptions, ResourceKind, Viewpoint};
use crate::operator::local::ObservedCluster;
use crate::operator::view::{Source, View};
use crate::output::{Tone, eprint_line, paint, print};

pub(crate) use clusters::{ClusterItem, Clusters, lease_cell};
pub(crate) use endpoints::Endpoints;
pub(crate) use exports::Exports;
pub(crate) use imports::{Imports, is_partly_usable};
pub(crate) use links::{LinkItem, Links, state_cell};

/// The items and the source of the view.
#[derive(Debug, Serialize)]
struct Listing<'a, T> {
    source: &'a Source,
    items: &'a [T],
}

pub(crate) async fn run(target: &GlobalOptions, what: ResourceKind, viewpoint: Viewpoint) -> Result<()> {
    let view = View::gather_in(target, &viewpoint.clusters).await?;
    let cluster = viewpoint.cluster;
    let clusters: Vec<&ObservedCluster> = match &cluster {
        Some(cluster) => vec![view.of_cluster(cluster)?],
        None => view.observed.iter().collect(),
    };
    if clusters.is_empty() {
        const ADVICE: &str = "no cluster runs on this machine; name a Kubernetes cluster with --context";
        match what {
            ResourceKind::Imports | ResourceKind::Links => match view.unreachable.first() {
                Some((_, reason)) => bail!("{reason}"),
                None => bail!("only a cluster knows its imports and links, and {ADVICE}"),
            },
            ResourceKind::Endpoints => eprint_line(&format!("the verdicts are missing, because {ADVICE}")),
            ResourceKind::Clusters | ResourceKind::Exports => {}
        }
    }
    let source = &view.source;
    let format = target.output;
    match what {
        ResourceKind::Clusters => {
            let clusters = match &cluster {
                Some(_) => Clusters::of(clusters),
                None => Clusters::of_view(&view),
            };
            print(
                format,
                "clusters",
                &Listing {
                    source,
                    items: &clusters.items,
                },
                |_| clusters.table(),
            )
        }
        ResourceKind::Exports => {
            let mut exports = Exports::of_view(&view);
            exports.items.retain(|item| {
                cluster
                    .as_ref()
                    .is_none_or(|cluster| item.cluster == cluster.as_str())
            });
            print(
                format,
                "exports",
                &Listing {
                    source,
                    items: &exports.items,
                },
                |_| exports.table(),
            )
        }
        ResourceKind::Imports => {
            let imports = Imports::of(clusters);
            print(
                format,
                "imports",
                &Listing {
                    source,
                    items: &imports.items,
                },
                |_| imports.table(),
            )
        }
        ResourceKind::Endpoints => {
            let endpoints = Endpoints::of(&view.records, &clusters);
            print(
                format,
                "endpoints",
                &Listing {
                    source,
                    items: &endpoints.items,
                },
                |_| endpoints.table(),
            )
        }
        ResourceKind::Links => {
            let links = Links::of(clusters);
            print(
                format,
                "links",
                &Listing {
                    source,
                    items: &links.items,
                },
                |_| links.table(),
            )
        }
    }
}

/// A condition of an export or import, as defined by `multicluster.x-k8s.io/v1beta1`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ConditionItem {
    #[serde(rename = "type")]
    pub(crate) condition_type: String,
    /// `True`, `False` or `Unknown`.
    pub(crate) status: String,
    pub(crate) reason: String,
    pub(crate) message: String,
}

impl From<&v1::Condition> for ConditionItem {
    fn from(condition: &v1::Condition) -> Self {
        Self {
            condition_type: condition.r#type.clone(),
            status: condition.status.clone(),
            reason: condition.reason.clone(),
            message: condition.message.clone(),
        }
    }
}

impl From<&tombolo_clusterset::model::conditions::Condition> for ConditionItem {
    fn from(condition: &tombolo_clusterset::model::conditions::Condition) -> Self {
        Self {
            condition_type: condition.condition_type.as_str().to_owned(),
            status: condition.status.as_str().to_owned(),
            reason: condition.reason.clone(),
            message: condition.message.clone(),
        }
    }
}

/// The status of condition `name`, green if it equals `wanted`.
fn condition_cell(conditions: &[ConditionItem], name: &str, wanted: &str) -> String {
    let Some(condition) = conditions
        .iter()
        .find(|condition| condition.condition_type == name)
    else {
        return "-".to_owned();
    };
    if condition.status == wanted {
        return paint(Tone::Good, &condition.status);
    }
    let tone = if condition.status == "Unknown" {
        Tone::Warn
    } else {
        Tone::Bad
    };
    paint(tone, &format!("{} {}", condition.status, condition.reason))
}

/// One line for each condition without the desired status, or about an invalid annotation.
fn messages<'a>(about: &'a str, conditions: &'a [ConditionItem]) -> impl Iterator<Item = String> + 'a {
    let wrong = |condition: &&ConditionItem| {
        let wanted = if condition.condition_type == "Conflict" {
            "False"
        } else {
            "True"
        };
        condition.status != wanted || condition.reason == INVALID_ANNOTATION
    };
    let line = move |condition: &ConditionItem| {
        format!(
            "{about}: {} {}: {}",
            condition.condition_type, condition.status, condition.message
        )
    };
    conditions.iter().filter(wrong).map(line)
}

/// Appends notes to a table.
fn with_notes(table: String, notes: Vec<String>) -> String {
    if notes.is_empty() {
        table
    } else {
        format!("{table}\n\n{}", notes.join("\n"))
    }
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct PortItem {
    /// Empty for the unnamed port.
    pub(crate) name: String,
    /// `TCP`, `UDP` or `SCTP`.
    pub(crate) protocol: &'static str,
    pub(crate) port: u16,
}

impl PortItem {
    fn all(ports: &[ServicePort]) -> Vec<Self> {
        let item = |port: &ServicePort| Self {
            name: port.name.clone(),
            protocol: port.protocol.as_str(),
            port: port.port,
        };
        ports.iter().map(item).collect()
    }

    fn cell(ports: &[Self]) -> String {
        let texts: Vec<String> = ports
            .iter()
            .map(|port| format!("{}/{}", port.port, port.protocol))
            .collect();
        text_or_dash(&texts.join(","))
    }
}

fn families(families: &[IpFamily]) -> Vec<&'static str> {
    families.iter().map(|family| family.as_str()).collect()
}

pub(crate) fn text_or_dash(text: &str) -> String {
    if text.is_empty() {
        "-".to_owned()
    } else {
        text.to_owned()
    }
}

#[cfg(test)]
pub(crate) mod fixtures;
