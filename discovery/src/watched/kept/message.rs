//! The kept restrictions as an entry of the caches.

use tombolo_wire::convert::{InvalidField, cluster_id, service_key};
use tombolo_wire::v1;

use super::{Clusters, KeptRestrictions, LabelValues};
use crate::watched::{clusters, namespace};

impl From<&KeptRestrictions> for v1::KeptRestrictions {
    fn from(kept: &KeptRestrictions) -> Self {
        let names = |clusters: &Clusters| clusters.iter().map(ToString::to_string).collect();

        let grants = kept.grants.iter().map(|((key, exporter), importers)| v1::Grant {
            key: Some(key.into()),
            exporter: exporter.to_string(),
            importers: names(importers),
        });
        let reservations = kept
            .reservations
            .iter()
            .map(|(namespace, holders)| v1::Reservation {
                namespace: namespace.to_string(),
                clusters: names(holders),
            });
        let confinements = kept
            .confinements
            .iter()
            .map(|(namespace, values)| v1::KeptConfinement {
                namespace: namespace.to_string(),
                values: values
                    .iter()
                    .map(|(id, value)| (id.to_string(), value.clone()))
                    .collect(),
            });

        Self {
            grants: grants.collect(),
            reservations: reservations.collect(),
            confinements: confinements.collect(),
            removed_members: names(&kept.removed_members),
            removed_domains: kept.removed_domains.iter().map(ToString::to_string).collect(),
        }
    }
}

impl TryFrom<&v1::KeptRestrictions> for KeptRestrictions {
    type Error = InvalidField;
    fn try_from(message: &v1::KeptRestrictions) -> Result<Self, InvalidField> {
        let mut kept = Self {
            removed_members: clusters("removed_members", &message.removed_members)?,
            ..Self::default()
        };

        for grant in &message.grants {
            let key = service_key("grants.key", grant.key.as_ref())?;
            let exporter = cluster_id("grants.exporter", &grant.exporter)?;
            kept.grants
                .insert((key, exporter), clusters("grants.importers", &grant.importers)?);
        }
        for reservation in &message.reservations {
            let holders = clusters("reservations.clusters", &reservation.clusters)?;
            kept.reservations
                .insert(namespace(&reservation.namespace)?, holders);
        }
        for confinement in &message.confinements {
            let mut values = LabelValues::new();
            for (id, value) in &confinement.values {
                values.insert(cluster_id("confinements.values", id)?, value.clone());
            }
            kept.confinements
                .insert(namespace(&confinement.namespace)?, values);
        }
        for name in &message.removed_domains {
            let domain = name
                .parse()
                .map_err(|error| InvalidField::new("removed_domains", format!("{error}")))?;
            kept.removed_domains.insert(domain);
        }
        Ok(kept)
    }
}
