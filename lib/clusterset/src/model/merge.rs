//! Merges the exports of a service from all clusters into one import, by the rules of KEP-1645.
//!
//! The merge depends only on the export records, and not on grants, leases or links, so that all clusters compute the same
//! result. The oldest export decides each property as a whole. Ports are combined into a union, by name first and then by
//! protocol and number. Every conflict is reported to all exporting clusters, in one message for each kind.

mod ports;
mod sentence;

use std::collections::BTreeMap;

use crate::model::endpoint::IpFamily;
use crate::model::export::{ExportRecord, ServicePort, ServiceSpec, SessionAffinity};
use crate::model::loss_policy::LossPolicy;
use crate::model::name::ClusterId;
use sentence::{Claim, disagreement};

/// Maximum length in bytes of the message for one conflict. The messages of all nine kinds together must fit into the 32,768
/// characters of a Kubernetes condition.
pub const MESSAGE_MAX: usize = 1024;

/// A property that exports of one service disagree on (`ServiceExport` Conflict reasons of `v1beta1`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Conflict {
    /// The ports differ.
    Port,
    /// Some exports are headless and others are not.
    Type,
    /// `sessionAffinity`.
    SessionAffinity,
    /// `sessionAffinityConfig`.
    SessionAffinityConfig,
    /// Exported labels.
    Labels,
    /// Exported annotations.
    Annotations,
    /// `internalTrafficPolicy`.
    InternalTrafficPolicy,
    /// `trafficDistribution`.
    TrafficDistribution,
    /// Address families.
    IpFamily,
}

impl Conflict {
    /// The reason in the `Conflict` condition (`mcs-api` `pkg/apis/v1beta1/serviceexport.go`).
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Port => "PortConflict",
            Self::Type => "TypeConflict",
            Self::SessionAffinity => "SessionAffinityConflict",
            Self::SessionAffinityConfig => "SessionAffinityConfigConflict",
            Self::Labels => "LabelsConflict",
            Self::Annotations => "AnnotationsConflict",
            Self::InternalTrafficPolicy => "InternalTrafficPolicyConflict",
            Self::TrafficDistribution => "TrafficDistributionConflict",
            Self::IpFamily => "IPFamilyConflict",
        }
    }
}

/// The result of a merge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergeResult {
    /// The properties of the winner, with the union of all ports.
    pub spec: ServiceSpec,
    /// The cluster whose export has precedence.
    pub winner: ClusterId,
    /// The loss policy of the winner.
    pub loss_policy: LossPolicy,
    /// The merged ports that each exporting cluster serves, as (merged port, name of the port in that cluster's own slices).
    pub serves: BTreeMap<ClusterId, Vec<(ServicePort, String)>>,
    /// The conflicts between the exports, at most one of each kind, with a message for the operator. All exporting clusters show
    /// them.
    pub conflicts: Vec<(Conflict, String)>,
}

/// Merges all `records` of one service, in any order. None if there are none.
#[must_use]
pub fn merge(records: &[&ExportRecord]) -> Option<MergeResult> {
    let records = by_precedence(records);
    let winner = records.first()?;
    let union = ports::union(&records);
    let mut conflicts = Vec::new();
    conflicts.extend(union.conflict.map(|message| (Conflict::Port, message)));
    conflicts.extend(property_conflicts(&records));

    let own = &winner.export.spec;
    let spec = ServiceSpec {
        ports: union.ports,
        ip_families: without_duplicates(&own.ip_families),
        ..own.clone()
    };
    Some(MergeResult {
        serves: records
            .iter()
            .map(|record| {
                (
                    record.export.cluster.clone(),
                    ports::served_by(&spec.ports, record),
                )
            })
            .collect(),
        spec,
        winner: winner.export.cluster.clone(),
        loss_policy: winner.export.loss_policy,
        conflicts,
    })
}

/// Sorts `records` by precedence and keeps the first one of each cluster.
#[must_use]
pub fn by_precedence<'a>(records: &[&'a ExportRecord]) -> Vec<&'a ExportRecord> {
    let mut sorted = records.to_vec();
    sorted.sort_by_key(|record| record.precedence());
    let mut seen = std::collections::BTreeSet::new();
    sorted.retain(|record| seen.insert(&record.export.cluster));
    sorted
}

/// Conflicts in all properties except the ports. `records` must be sorted by precedence.
fn property_conflicts(records: &[&ExportRecord]) -> Vec<(Conflict, String)> {
    type Show = fn(&ServiceSpec) -> String;
    let fields: [(Conflict, &str, Show); 7] = [
        (Conflict::Type, "type", |spec| {
            spec.service_type.as_str().to_owned()
        }),
        (Conflict::SessionAffinity, "sessionAffinity", |spec| {
            affinity_text(spec.session_affinity).to_owned()
        }),
        (
            Conflict::SessionAffinityConfig,
            "sessionAffinityConfig.clientIP.timeoutSeconds",
            |spec| {
                spec.session_affinity_timeout_seconds
                    .map_or_else(|| "unset".to_owned(), |seconds| seconds.to_string())
            },
        ),
        (Conflict::Labels, "exportedLabels", |spec| map_text(&spec.labels)),
        (Conflict::Annotations, "exportedAnnotations", |spec| {
            map_text(&spec.annotations)
        }),
        (Conflict::InternalTrafficPolicy, "internalTrafficPolicy", |spec| {
            or_unset(&spec.internal_traffic_policy)
        }),
        (Conflict::TrafficDistribution, "trafficDistribution", |spec| {
            or_unset(&spec.traffic_distribution)
        }),
    ];
    let mut conflicts: Vec<_> = fields
        .into_iter()
        .filter_map(|(kind, subject, show)| {
            let claims: Vec<Claim<'_>> = records
                .iter()
                .map(|record| Claim::new(&record.export.cluster, show(&record.export.spec)))
                .collect();
            disagreement(subject, true, &claims).map(|message| (kind, message))
        })
        .collect();
    conflicts.extend(ip_family_conflict(records).map(|message| (Conflict::IpFamily, message)));
    conflicts
}

/// The import has the address families of the winner. An exporting cluster that lacks one of them causes a conflict, because its
/// backends cannot be reached over that family. Additional families are not a conflict.
fn ip_family_conflict(records: &[&ExportRecord]) -> Option<String> {
    let (winner, others) = records.split_first()?;
    let merged_families = &winner.export.spec.ip_families;
    let lacks = |record: &&&ExportRecord| {
        merged_families
            .iter()
            .any(|family| !record.export.spec.ip_families.contains(family))
    };
    let claims: Vec<Claim<'_>> = std::iter::once(winner)
        .chain(others.iter().filter(lacks))
        .map(|record| {
            Claim::new(
                &record.export.cluster,
                families_text(&record.export.spec.ip_families),
            )
        })
        .collect();
    disagreement("ipFamilies", true, &claims)
}

fn without_duplicates(families: &[IpFamily]) -> Vec<IpFamily> {
    let mut kept = Vec::with_capacity(families.len());
    for family in families {
        if !kept.contains(family) {
            kept.push(*family);
        }
    }
    kept
}

fn families_text(families: &[IpFamily]) -> String {
    or_unset(
        &without_duplicates(families)
            .iter()
            .map(|family| family.as_str())
            .collect::<Vec<_>>()
            .join("+"),
    )
}

fn affinity_text(affinity: SessionAffinity) -> &'static str {
    match affinity {
        SessionAffinity::None => "None",
        SessionAffinity::ClientIp => "ClientIP",
    }
}

fn or_unset(text: &str) -> String {
    if text.is_empty() {
        "unset".to_owned()
    } else {
        text.to_owned()
    }
}

fn map_text(map: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = map.iter().map(|(key, value)| format!("{key}={value}")).collect();
    format!("{{{}}}", pairs.join(", "))
}

#[cfg(test)]
mod tests;
