//! Conversions of the names of restrictions.

use tombolo_clusterset::Namespace;
use tombolo_clusterset::model::policy::Restriction;

use super::{InvalidField, cluster_id, required, service_key};
use crate::v1;
use crate::v1::restriction::Name;

impl TryFrom<&v1::Restriction> for Restriction {
    type Error = InvalidField;
    fn try_from(message: &v1::Restriction) -> Result<Self, InvalidField> {
        let namespace = |text: &str| Namespace::parse(text).map_err(InvalidField::name("namespace"));

        Ok(match required("name", message.name.as_ref())? {
            Name::Grant(export) => Self::Grant(
                service_key("grant.service", export.service.as_ref())?,
                cluster_id("grant.cluster", &export.cluster)?,
            ),
            Name::ServiceGrant(key) => Self::ServiceGrant(key.try_into()?),
            Name::Reservation(name) => Self::Reservation(namespace(name)?),
            Name::Confinement(name) => Self::Confinement(namespace(name)?),
            Name::MemberRemoval(id) => Self::MemberRemoval(cluster_id("member_removal", id)?),
            Name::DomainRemoval(name) => Self::DomainRemoval(
                name.parse()
                    .map_err(|error| InvalidField::new("domain_removal", format!("{error}")))?,
            ),
        })
    }
}

impl From<&Restriction> for v1::Restriction {
    fn from(restriction: &Restriction) -> Self {
        let name = match restriction {
            Restriction::Grant(key, exporter) => Name::Grant(v1::ExportKey {
                service: Some(key.into()),
                cluster: exporter.to_string(),
            }),
            Restriction::ServiceGrant(key) => Name::ServiceGrant(key.into()),
            Restriction::Reservation(namespace) => Name::Reservation(namespace.to_string()),
            Restriction::Confinement(namespace) => Name::Confinement(namespace.to_string()),
            Restriction::MemberRemoval(id) => Name::MemberRemoval(id.to_string()),
            Restriction::DomainRemoval(domain) => Name::DomainRemoval(domain.to_string()),
        };
        Self { name: Some(name) }
    }
}
