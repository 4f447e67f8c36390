//! Encoding and decoding of the parts that commands and the state share.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use tombolo_clusterset::{ClusterId, Label, Locality, Namespace, ServiceKey};
use tombolo_daemon::address::{AddressError, DnsName};
use tombolo_trust::{Fingerprint, OperatorName, TrustDomain};
use tombolo_wire::convert::ingresses;

use super::messages as stored;
use super::{Corrupt, array, required};
use crate::command::{BrokerAddresses, Description, Issued, RootRecord};

pub(super) fn store_broker(id: u64, addresses: &BrokerAddresses) -> stored::Broker {
    stored::Broker {
        id,
        api: addresses.api.to_string(),
        peer: addresses.peer.to_string(),
        dns_name: String::new(),
    }
}

pub(super) fn load_broker(broker: stored::Broker) -> Result<(u64, BrokerAddresses), Corrupt> {
    Ok((
        broker.id,
        BrokerAddresses {
            api: load_address(&broker.api)?,
            peer: load_address(&broker.peer)?,
        },
    ))
}

pub(super) fn load_address(text: &str) -> Result<SocketAddr, Corrupt> {
    text.parse()
        .map_err(|_| Corrupt::new("a broker", format!("'{text}' is no IP:PORT")))
}

/// An empty text is no name.
pub(super) fn load_dns_name(text: &str) -> Result<Option<DnsName>, Corrupt> {
    let name = (!text.is_empty()).then(|| text.parse());
    name.transpose()
        .map_err(|error: AddressError| Corrupt::new("a broker", error.to_string()))
}

pub(super) fn store_grant(
    key: &ServiceKey,
    exporter: &ClusterId,
    importers: Option<&BTreeSet<ClusterId>>,
) -> stored::SetGrant {
    stored::SetGrant {
        key: Some(key.into()),
        exporter: exporter.to_string(),
        clear: importers.is_none(),
        importers: importers.into_iter().flatten().map(ToString::to_string).collect(),
    }
}

type Grant = (ServiceKey, ClusterId, Option<BTreeSet<ClusterId>>);

pub(super) fn load_grant(grant: stored::SetGrant) -> Result<Grant, Corrupt> {
    let importers = grant
        .importers
        .iter()
        .map(|id| ClusterId::parse(id))
        .collect::<Result<_, _>>()?;
    let key = ServiceKey::try_from(&required("key", grant.key)?)?;
    Ok((
        key,
        ClusterId::parse(&grant.exporter)?,
        (!grant.clear).then_some(importers),
    ))
}

pub(super) fn store_reservation(
    namespace: &Namespace,
    clusters: Option<&BTreeSet<ClusterId>>,
) -> stored::Reserve {
    stored::Reserve {
        namespace: namespace.to_string(),
        clear: clusters.is_none(),
        clusters: clusters.into_iter().flatten().map(ToString::to_string).collect(),
    }
}

pub(super) fn load_reservation(
    reserve: stored::Reserve,
) -> Result<(Namespace, Option<BTreeSet<ClusterId>>), Corrupt> {
    let clusters = reserve
        .clusters
        .iter()
        .map(|id| ClusterId::parse(id))
        .collect::<Result<_, _>>()?;
    Ok((
        Namespace::parse(&reserve.namespace)?,
        (!reserve.clear).then_some(clusters),
    ))
}

pub(super) fn load_trust_domain(text: &str) -> Result<TrustDomain, Corrupt> {
    TrustDomain::parse(text).map_err(|error| Corrupt::new("a trust domain", error))
}

pub(super) fn load_operator(text: &str) -> Result<OperatorName, Corrupt> {
    OperatorName::parse(text).map_err(|error| Corrupt::new("an operator", error))
}

/// An empty text is an unknown creator.
pub(super) fn load_creator(text: &str) -> Result<Option<OperatorName>, Corrupt> {
    (!text.is_empty()).then(|| load_operator(text)).transpose()
}

pub(super) fn store_creator(creator: Option<&OperatorName>) -> String {
    creator.map(ToString::to_string).unwrap_or_default()
}

pub(super) fn load_fingerprint(field: &'static str, bytes: &[u8]) -> Result<Fingerprint, Corrupt> {
    Ok(Fingerprint::from_bytes(array(field, bytes)?))
}

impl From<&RootRecord> for stored::Root {
    fn from(root: &RootRecord) -> Self {
        let key = Bytes::copy_from_slice(root.key.as_bytes());
        Self {
            certificate: root.certificate.clone(),
            key,
            wrapped: root.wrapped.clone(),
        }
    }
}

impl TryFrom<stored::Root> for RootRecord {
    type Error = Corrupt;
    fn try_from(root: stored::Root) -> Result<Self, Corrupt> {
        let key = load_fingerprint("key", &root.key)?;
        Ok(Self {
            certificate: root.certificate,
            key,
            wrapped: root.wrapped,
        })
    }
}

impl From<&Issued> for stored::Issued {
    fn from(issued: &Issued) -> Self {
        Self {
            certificate: issued.certificate.clone(),
            key: Bytes::copy_from_slice(issued.key.as_bytes()),
            root: Bytes::copy_from_slice(issued.root.as_bytes()),
            not_after_ms: issued.not_after_ms,
        }
    }
}

impl TryFrom<stored::Issued> for Issued {
    type Error = Corrupt;
    fn try_from(issued: stored::Issued) -> Result<Self, Corrupt> {
        Ok(Self {
            certificate: issued.certificate,
            key: load_fingerprint("key", &issued.key)?,
            root: load_fingerprint("root", &issued.root)?,
            not_after_ms: issued.not_after_ms,
        })
    }
}

impl From<&Description> for stored::Description {
    fn from(description: &Description) -> Self {
        Self {
            locality: Some((&description.locality).into()),
            network: description.network.to_string(),
            gateways: description.gateways.iter().map(ToString::to_string).collect(),
            network_gateways: description
                .network_gateways
                .iter()
                .map(ToString::to_string)
                .collect(),
            ingresses: description.ingresses.iter().map(ToString::to_string).collect(),
            unix_ms: description.unix_ms,
        }
    }
}

impl TryFrom<stored::Description> for Description {
    type Error = Corrupt;
    fn try_from(description: stored::Description) -> Result<Self, Corrupt> {
        let parse = |text: &String| {
            text.parse()
                .map_err(|_| Corrupt::new("a gateway", format!("'{text}' is no IP:PORT")))
        };
        Ok(Self {
            locality: Locality::try_from(&description.locality.unwrap_or_default())?,
            network: Label::parse(&description.network)?,
            gateways: description.gateways.iter().map(parse).collect::<Result<_, _>>()?,
            network_gateways: description
                .network_gateways
                .iter()
                .map(parse)
                .collect::<Result<_, _>>()?,
            ingresses: ingresses(&description.ingresses)?,
            unix_ms: description.unix_ms,
        })
    }
}
