//! What a client of the snapshot stream wants to receive.

use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::snapshot::Interest;

use super::{InvalidField, service_key};
use crate::v1;
use crate::version::PROTOCOL_VERSION;

/// Most namespaces and services that one client may name. A pod uses some dozens.
pub const MAX_INTEREST: usize = 1_000;

impl TryFrom<&v1::WatchSnapshotRequest> for Interest {
    type Error = InvalidField;
    fn try_from(request: &v1::WatchSnapshotRequest) -> Result<Self, InvalidField> {
        let count = request.namespaces.len() + request.services.len() + request.listeners.len();
        if count > MAX_INTEREST {
            return Err(InvalidField::new(
                "services",
                format!(
                    "{count} namespaces and services are named; at most {MAX_INTEREST} are allowed: name whole namespaces, or nothing to receive all"
                ),
            ));
        }
        let namespaces = request.namespaces.iter().map(|text| {
            Namespace::parse(text).map_err(|error| InvalidField::new("namespaces", error.to_string()))
        });
        let services = request
            .services
            .iter()
            .map(|key| service_key("services", Some(key)));
        let listeners = request.listeners.iter().map(|text| {
            text.parse()
                .map_err(|_| InvalidField::new("listeners", "one is not of the form IP:PORT"))
        });
        Ok(Self {
            namespaces: namespaces.collect::<Result<_, _>>()?,
            services: services.collect::<Result<_, _>>()?,
            policies: request.policies,
            cluster_services: request.cluster_services,
            listeners: listeners.collect::<Result<_, _>>()?,
        })
    }
}

impl From<&Interest> for v1::WatchSnapshotRequest {
    fn from(interest: &Interest) -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            namespaces: interest.namespaces.iter().map(ToString::to_string).collect(),
            services: interest.services.iter().map(Into::into).collect(),
            policies: interest.policies,
            cluster_services: interest.cluster_services,
            listeners: interest.listeners.iter().map(ToString::to_string).collect(),
        }
    }
}
