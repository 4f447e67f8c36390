//! Conversions of the members of a clusterset.

use std::net::SocketAddr;

use tombolo_clusterset::model::lease::Lease;
use tombolo_clusterset::model::platform::Platform;
use tombolo_clusterset::model::snapshot::ClusterView;
use tombolo_clusterset::{Label, Locality};

use super::steering::{cluster_labels, label_messages, steering, steering_message};
use super::{InvalidField, MAX_GATEWAYS, check_count, cluster_id, convert_enum, known_value, required};
use crate::v1;

convert_enum!(v1::Lease, Lease, "lease", { Alive <=> Alive, Lost <=> Lost, Unknown <=> Unknown });

impl TryFrom<&v1::ClusterView> for ClusterView {
    type Error = InvalidField;
    fn try_from(view: &v1::ClusterView) -> Result<Self, InvalidField> {
        let locality = required("locality", view.locality.as_ref())?;
        Ok(Self {
            id: cluster_id("id", &view.id)?,
            locality: Locality::try_from(locality).map_err(|invalid| invalid.within("locality"))?,
            network: Label::parse(&view.network).map_err(InvalidField::name("network"))?,
            gateways: gateways("gateways", &view.gateways)?,
            network_gateways: gateways("network_gateways", &view.network_gateways)?,
            ingresses: super::ingresses(&view.ingresses)?,
            lease: known_value::<v1::Lease, _>("lease", view.lease)?,
            steering: steering(view.steering.as_ref())?,
            labels: cluster_labels(&view.labels)?,
            platform: platform(view.platform),
        })
    }
}

impl From<&ClusterView> for v1::ClusterView {
    fn from(view: &ClusterView) -> Self {
        Self {
            id: view.id.to_string(),
            locality: Some((&view.locality).into()),
            network: view.network.to_string(),
            gateways: view.gateways.iter().map(ToString::to_string).collect(),
            network_gateways: view.network_gateways.iter().map(ToString::to_string).collect(),
            ingresses: view.ingresses.iter().map(ToString::to_string).collect(),
            lease: v1::Lease::from(view.lease).into(),
            steering: steering_message(view.steering),
            labels: label_messages(&view.labels),
            platform: platform_value(view.platform),
        }
    }
}

/// Parses the platform of a member. One that this version does not know counts as a machine, which is believed least.
#[must_use]
pub fn platform(value: i32) -> Option<Platform> {
    match v1::Platform::try_from(value) {
        Ok(v1::Platform::Unspecified) => None,
        Ok(v1::Platform::Kubernetes) => Some(Platform::Kubernetes),
        Ok(v1::Platform::Machine) | Err(_) => Some(Platform::Machine),
    }
}

/// The value of a field for the platform of a member.
#[must_use]
pub fn platform_value(platform: Option<Platform>) -> i32 {
    let value = match platform {
        None => v1::Platform::Unspecified,
        Some(Platform::Kubernetes) => v1::Platform::Kubernetes,
        Some(Platform::Machine) => v1::Platform::Machine,
    };
    value.into()
}

/// Parses the tunnel addresses of a cluster's gateways.
///
/// # Errors
/// [`InvalidField`] if one of them is not an address, or there are too many.
pub fn gateways(field: &str, texts: &[String]) -> Result<Vec<SocketAddr>, InvalidField> {
    check_count(field, texts.len(), MAX_GATEWAYS)?;
    texts.iter().map(|text| socket_address(field, text)).collect()
}

pub(super) fn socket_address(field: &str, text: &str) -> Result<SocketAddr, InvalidField> {
    text.parse()
        .map_err(|_| InvalidField::new(field, format!("'{text}' is not of the form IP:PORT")))
}
