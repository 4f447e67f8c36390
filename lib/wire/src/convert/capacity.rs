//! Conversions for standby clusters: the sizes of workloads, the waits for their pods, and ingress gateways.

use std::collections::BTreeMap;

use tombolo_clusterset::model::capacity::{Capacity, Constraint, Deployer, REPLICAS_MAX, Ramp};
use tombolo_clusterset::model::snapshot::INGRESSES_MAX;
use tombolo_clusterset::operations::drain::{Preparation, WAITS_MAX, Wait};
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::{InvalidField, check_count, cluster_id, service_key};
use crate::v1;
use crate::v1::capacity::{Constraint as SentConstraint, Deployer as SentDeployer};

impl From<Capacity> for v1::Capacity {
    fn from(capacity: Capacity) -> Self {
        let constraint = match capacity.constraint {
            Constraint::Range => SentConstraint::Range,
            Constraint::Quota => SentConstraint::Quota,
            Constraint::Nodes => SentConstraint::Nodes,
            Constraint::Setup => SentConstraint::Setup,
        };
        let deployer = match capacity.deployer {
            None => SentDeployer::None,
            Some(Deployer::Helm) => SentDeployer::Helm,
            Some(Deployer::ArgoCd) => SentDeployer::ArgoCd,
            Some(Deployer::Flux) => SentDeployer::Flux,
            Some(Deployer::Kubectl) => SentDeployer::Kubectl,
            Some(Deployer::Other) => SentDeployer::Other,
        };

        Self {
            deployer: deployer.into(),
            usual: capacity.usual,
            limit: capacity.limit,
            constraint: constraint.into(),
            is_failing: capacity.is_failing,
        }
    }
}

/// No value is refused, because the export must keep its endpoints.
impl From<v1::Capacity> for Capacity {
    fn from(sent: v1::Capacity) -> Self {
        Self {
            usual: sent.usual.min(REPLICAS_MAX),
            limit: sent.limit.min(REPLICAS_MAX),
            constraint: match SentConstraint::try_from(sent.constraint) {
                Ok(SentConstraint::Range) => Constraint::Range,
                Ok(SentConstraint::Quota) => Constraint::Quota,
                Ok(SentConstraint::Nodes) => Constraint::Nodes,
                Ok(SentConstraint::Setup) | Err(_) => Constraint::Setup,
            },
            is_failing: sent.is_failing,
            deployer: match SentDeployer::try_from(sent.deployer) {
                Ok(SentDeployer::None) => None,
                Ok(SentDeployer::Helm) => Some(Deployer::Helm),
                Ok(SentDeployer::ArgoCd) => Some(Deployer::ArgoCd),
                Ok(SentDeployer::Flux) => Some(Deployer::Flux),
                Ok(SentDeployer::Kubectl) => Some(Deployer::Kubectl),
                Ok(SentDeployer::Other) | Err(_) => Some(Deployer::Other),
            },
        }
    }
}

impl From<&Preparation> for v1::Preparation {
    fn from(preparation: &Preparation) -> Self {
        let message = |wait: &Wait| v1::PodWait {
            service: Some((&wait.service).into()),
            cluster: wait.cluster.to_string(),
            ready: wait.ready,
            wanted: wait.wanted,
        };
        Self {
            excused: preparation.excused.iter().map(Into::into).collect(),
            waits: preparation.waits.iter().map(message).collect(),
        }
    }
}

impl TryFrom<&v1::Preparation> for Preparation {
    type Error = InvalidField;
    fn try_from(sent: &v1::Preparation) -> Result<Self, InvalidField> {
        check_count("waits", sent.waits.len(), WAITS_MAX)?;
        let parse = |wait: &v1::PodWait| {
            Ok(Wait {
                service: service_key("waits.service", wait.service.as_ref())?,
                cluster: cluster_id("waits.cluster", &wait.cluster)?,
                ready: wait.ready,
                wanted: wait.wanted,
            })
        };

        Ok(Self {
            excused: sent
                .excused
                .iter()
                .map(ServiceKey::try_from)
                .collect::<Result<_, _>>()?,
            waits: sent
                .waits
                .iter()
                .map(parse)
                .collect::<Result<_, InvalidField>>()?,
        })
    }
}

/// The ingress gateways that a cluster publishes.
///
/// # Errors
/// There are too many, or a name is invalid.
pub fn ingresses(texts: &[String]) -> Result<Vec<ServiceKey>, InvalidField> {
    check_count("ingresses", texts.len(), INGRESSES_MAX)?;
    let parse = |text: &String| ServiceKey::parse(text).map_err(InvalidField::name("ingresses"));
    texts.iter().map(parse).collect()
}

pub(super) fn ramp_messages(ramps: &BTreeMap<ClusterId, Ramp>) -> Vec<v1::Pace> {
    let message = |(cluster, ramp): (&ClusterId, &Ramp)| v1::Pace {
        cluster: cluster.to_string(),
        is_growing: *ramp == Ramp::Growing,
    };
    ramps.iter().map(message).collect()
}

pub(super) fn ramps(import: &v1::Import) -> Result<BTreeMap<ClusterId, Ramp>, InvalidField> {
    check_count("paces", import.paces.len(), import.clusters.len())?;
    let parse = |sent: &v1::Pace| {
        let ramp = if sent.is_growing {
            Ramp::Growing
        } else {
            Ramp::Full
        };
        Ok((cluster_id("paces.cluster", &sent.cluster)?, ramp))
    };
    import.paces.iter().map(parse).collect()
}
