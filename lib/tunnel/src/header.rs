//! The header of a flow: the caller and the called service. It is one frame at the start of each stream.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_clusterset::network::Caller;
use tombolo_clusterset::{ClusterId, Label, ServiceKey};
use tombolo_trust::{Role, SpiffeId, Subject};
use tombolo_wire::{convert, v1};

/// Longest encoded header, bytes. The caller takes up to 25 KiB, a ClientHello 1.5 KiB, and the other fields
/// stay below 2 KiB. A longer frame is refused without reading it.
pub const HEADER_MAX: usize = 32 * 1024;

/// Most [`FlowHeader::places`] in a header. They take up to 1 KiB. Further ones are left out, which only causes fewer resets.
const PLACES_MAX: usize = 16;

/// The header of a flow; the same on both transports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowHeader {
    /// The called service.
    pub service: ServiceKey,
    /// The service port; never 0.
    pub port: u16,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// For headless services: the endpoint in the exporting cluster.
    pub endpoint: Option<IpAddr>,
    /// The host name of that endpoint. The exporter connects to the pod that has it now.
    pub hostname: Option<Label>,
    /// Identity of the client.
    pub source: SpiffeId,
    /// Address of the client in its own cluster.
    pub client: SocketAddr,
    /// Whether a sidecar sends HTTP/1 requests.
    pub is_http1: bool,
    /// What the opener knows about the payload.
    pub payload: Payload,
    /// The exporting cluster, if the receiving gateway must forward the flow to it.
    pub cluster: Option<ClusterId>,
    /// For that gateway: the clusters within which a policy keeps the caller's calls. None if they may go to any.
    pub places: Option<Arc<[ClusterId]>>,
    /// The ClientHello with which a sidecar offers mTLS to the sidecar of the endpoint.
    pub client_hello: Option<Bytes>,
    /// The pod at the address of the client, if a gateway speaks for a client without a sidecar.
    pub pod: ClientPod,
    /// Whom NetworkPolicies must allow. Only a gateway is believed.
    pub caller: Option<Arc<Caller>>,
}

/// What the opener of a TCP flow knows about its payload.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Payload {
    /// The opener does not read it.
    #[default]
    Bytes,
    /// The opener sends HTTP/1 requests, and understands their refusal.
    Http1,
    /// The same for HTTP/2.
    Http2,
}

impl Payload {
    fn to_wire(self) -> v1::flow_header::Payload {
        match self {
            Self::Bytes => v1::flow_header::Payload::Bytes,
            Self::Http1 => v1::flow_header::Payload::Http1,
            Self::Http2 => v1::flow_header::Payload::Http2,
        }
    }

    /// A payload without a known name counts as bytes, so that no opener can avoid a cap.
    fn from_wire(wire: v1::flow_header::Payload) -> Self {
        match wire {
            v1::flow_header::Payload::Unspecified | v1::flow_header::Payload::Bytes => Self::Bytes,
            v1::flow_header::Payload::Http1 => Self::Http1,
            v1::flow_header::Payload::Http2 => Self::Http2,
        }
    }
}

/// What a gateway knows about the pod at the address of its client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClientPod {
    /// It cannot name the client.
    #[default]
    Unnamed,
    /// The client may be a new pod. The gateway waits for its name if the flow is refused as not granted.
    Pending,
    /// The address belongs to a pod of this account.
    Named(Arc<PodAccount>),
}

impl ClientPod {
    /// Reads the account that comes with `source`. It is empty for an unnamed client.
    ///
    /// # Errors
    /// A sentence that says why the account is invalid, or why `source` cannot have one.
    pub fn parse(account: &str, source: &SpiffeId) -> Result<Self, String> {
        if account.is_empty() {
            Ok(Self::Unnamed)
        } else if source
            .cluster()
            .is_some_and(|cluster| source.is_role(cluster, Role::Gateway))
        {
            Ok(Self::Named(Arc::new(account.parse()?)))
        } else {
            Err(format!("{source} is no gateway, so it cannot name a pod"))
        }
    }

    /// The account of the pod, if it is known.
    #[must_use]
    pub fn account(&self) -> Option<&Arc<PodAccount>> {
        match self {
            Self::Named(account) => Some(account),
            Self::Unnamed | Self::Pending => None,
        }
    }
}

/// Why a header is invalid or not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A field is missing or malformed.
    #[error("flow header: {field}: {reason}")]
    Field {
        /// Name of the field.
        field: &'static str,
        /// The problem.
        reason: String,
    },
    /// The encoded header is longer than [`HEADER_MAX`].
    #[error("flow header of {len} bytes; at most {HEADER_MAX} are allowed")]
    TooLong {
        /// Length of the header, bytes.
        len: usize,
    },
    /// The peer may not use this source.
    #[error(
        "flow header: {peer} may not use the source {claimed}; a gateway may use sources of its own cluster, any other peer only its own identity"
    )]
    Forged {
        /// Source in the header.
        claimed: SpiffeId,
        /// Identity of the peer.
        peer: SpiffeId,
    },
}

impl FlowHeader {
    /// Checks that `peer` may use the header's source. A gateway may use any identity of its own cluster, any
    /// other peer only its own. So the cluster of a source always comes from the peer's certificate.
    ///
    /// # Errors
    /// [`HeaderError::Forged`].
    pub fn check_source(&self, peer: &SpiffeId) -> Result<(), HeaderError> {
        let allowed = match peer.subject() {
            Subject::Role {
                cluster,
                role: Role::Gateway,
            } => self.source.trust_domain() == peer.trust_domain() && self.source.is_under_cluster(cluster),
            _ => self.source == *peer,
        };

        if allowed {
            Ok(())
        } else {
            Err(HeaderError::Forged {
                claimed: self.source.clone(),
                peer: peer.clone(),
            })
        }
    }

    /// Converts the header for sending.
    #[must_use]
    pub fn to_wire(&self) -> v1::FlowHeader {
        let protocol = v1::Protocol::from(self.protocol);
        let places = self.places.as_deref().unwrap_or_default().iter();

        v1::FlowHeader {
            service: Some(v1::ServiceKey::from(&self.service)),
            port: u32::from(self.port),
            protocol: protocol as i32,
            endpoint: self.endpoint.map(convert::address_bytes).unwrap_or_default(),
            hostname: self
                .hostname
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            source: self.source.to_string(),
            client: self.client.to_string(),
            http1: self.is_http1,
            payload: self.payload.to_wire() as i32,
            pod: self.pod.account().map(ToString::to_string).unwrap_or_default(),
            pod_pending: self.pod == ClientPod::Pending,
            client_hello: self.client_hello.clone().unwrap_or_default(),
            cluster: self.cluster.as_ref().map(ToString::to_string).unwrap_or_default(),
            places: places.take(PLACES_MAX).map(ToString::to_string).collect(),
            caller: self.caller.as_deref().map(Into::into),
            window: 0,
            promise_until_ms: None,
        }
    }

    /// Checks every field of a received header.
    ///
    /// # Errors
    /// [`HeaderError::Field`] names the first invalid field.
    pub fn from_wire(wire: &v1::FlowHeader) -> Result<Self, HeaderError> {
        let service = convert::service_key("service", wire.service.as_ref())
            .map_err(|error| field("service", error))?;
        let port = u16::try_from(wire.port).ok().filter(|port| *port != 0);
        let port = port.ok_or_else(|| field("port", format!("{} is not within 1 to 65535", wire.port)))?;

        let protocol = match wire.protocol() {
            v1::Protocol::Tcp => Protocol::Tcp,
            v1::Protocol::Udp => Protocol::Udp,
            other => {
                return Err(field(
                    "protocol",
                    format!("{} is not supported; use TCP or UDP", other.as_str_name()),
                ));
            }
        };

        let endpoint = match wire.endpoint.len() {
            0 => None,
            _ => {
                Some(convert::address("endpoint", &wire.endpoint).map_err(|error| field("endpoint", error))?)
            }
        };
        let hostname = match wire.hostname.as_str() {
            "" => None,
            _ if endpoint.is_none() => return Err(field("hostname", "needs an endpoint")),
            text => Some(Label::parse(text).map_err(|error| field("hostname", error))?),
        };

        let source = SpiffeId::parse(&wire.source).map_err(|error| field("source", error))?;
        let client = wire
            .client
            .parse()
            .map_err(|_| field("client", "not of the form IP:PORT"))?;

        let cluster = match wire.cluster.as_str() {
            "" => None,
            text => Some(ClusterId::parse(text).map_err(|error| field("cluster", error))?),
        };
        let places: Result<Arc<[_]>, _> = wire.places.iter().map(|text| ClusterId::parse(text)).collect();
        let places = places.map_err(|error| field("places", error))?;

        let pod = match ClientPod::parse(&wire.pod, &source).map_err(|error| field("pod", error))? {
            ClientPod::Unnamed if wire.pod_pending => ClientPod::Pending,
            pod => pod,
        };

        let caller = wire.caller.as_ref().map(Caller::try_from).transpose();
        let caller = caller.map_err(|error| field("caller", error))?;

        Ok(Self {
            pod,
            caller: caller.map(Arc::new),
            service,
            port,
            protocol,
            endpoint,
            hostname,
            source,
            client,
            is_http1: wire.http1,
            payload: Payload::from_wire(wire.payload()),
            client_hello: Some(wire.client_hello.clone()).filter(|hello| !hello.is_empty()),
            cluster,
            places: Some(places).filter(|places| !places.is_empty()),
        })
    }
}

fn field(field: &'static str, reason: impl fmt::Display) -> HeaderError {
    HeaderError::Field {
        field,
        reason: reason.to_string(),
    }
}

/// The authority of an HTTP/2 CONNECT, for people who read a packet capture: `service.namespace:port`.
#[must_use]
pub fn authority(header: &FlowHeader) -> String {
    format!(
        "{}.{}:{}",
        header.service.name, header.service.namespace, header.port
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use tombolo_clusterset::network::Origin;

    fn header() -> FlowHeader {
        FlowHeader {
            service: ServiceKey::parse("shop/checkout").unwrap(),
            port: 8080,
            protocol: Protocol::Tcp,
            endpoint: Some("10.0.0.7".parse().unwrap()),
            hostname: None,
            source: SpiffeId::parse("spiffe://demo-abc/cluster/west/ns/shop/sa/cart").unwrap(),
            client: "127.0.0.1:40000".parse().unwrap(),
            is_http1: true,
            payload: Payload::Http1,
            client_hello: Some(Bytes::from_static(b"hello")),
            pod: ClientPod::Unnamed,
            caller: Some(Arc::new(Caller::unknown([10, 0, 0, 7].into(), Origin::Node))),
            cluster: Some(ClusterId::parse("east").unwrap()),
            places: Some([ClusterId::parse("east").unwrap()].into()),
        }
    }

    #[test]
    fn headers_round_trip() {
        let full = header();
        let bare = FlowHeader {
            endpoint: None,
            is_http1: false,
            client_hello: None,
            cluster: None,
            places: None,
            protocol: Protocol::Udp,
            ..header()
        };
        let v6 = FlowHeader {
            endpoint: Some("fd00::7".parse().unwrap()),
            hostname: Label::parse("db-0").ok(),
            ..header()
        };
        let [pending, named] = [
            ClientPod::Pending,
            ClientPod::Named(Arc::new("jobs/report".parse().unwrap())),
        ]
        .map(|pod| FlowHeader {
            source: SpiffeId::parse("spiffe://demo-abc/cluster/west/role/gateway").unwrap(),
            pod,
            ..header()
        });
        for header in [full, bare, v6, pending, named] {
            assert_eq!(FlowHeader::from_wire(&header.to_wire()), Ok(header));
        }
    }

    #[test]
    fn a_payload_without_a_known_name_counts_as_bytes() {
        for payload in [0, 77] {
            let wire = v1::FlowHeader {
                payload,
                ..header().to_wire()
            };
            assert_eq!(FlowHeader::from_wire(&wire).unwrap().payload, Payload::Bytes);
        }
    }

    #[test]
    fn each_field_is_checked() {
        type Break = fn(&mut v1::FlowHeader);
        let table: [(&str, Break); 14] = [
            // The source is a workload.
            ("pod", |h| h.pod = "shop/admin".into()),
            ("pod", |h| {
                h.source = "spiffe://demo-abc/cluster/west/role/gateway".into();
                h.pod = "shop".into();
            }),
            ("service", |h| h.service = None),
            ("service", |h| {
                h.service = Some(v1::ServiceKey {
                    namespace: "Shop".into(),
                    name: "a".into(),
                })
            }),
            ("port", |h| h.port = 0),
            ("port", |h| h.port = 65_536),
            ("protocol", |h| h.protocol = 0),
            ("protocol", |h| h.protocol = 77),
            ("protocol", |h| h.protocol = v1::Protocol::Sctp as i32),
            ("endpoint", |h| h.endpoint = vec![1, 2, 3].into()),
            ("source", |h| {
                h.source = "spiffe://demo-abc/cluster/West/role/gateway".into()
            }),
            ("client", |h| h.client = "localhost:80".into()),
            ("client", |h| h.client = String::new()),
            ("cluster", |h| h.cluster = "East".into()),
        ];
        for (at, (expected, change)) in table.into_iter().enumerate() {
            let mut wire = header().to_wire();
            change(&mut wire);
            match FlowHeader::from_wire(&wire) {
                Err(HeaderError::Field { field, .. }) => assert_eq!(field, expected, "row {at}"),
                other => panic!("row {at}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_peer_may_only_use_its_own_sources() {
        let source = "spiffe://demo-abc/cluster/west/ns/shop/sa/cart";
        let table = [
            ("spiffe://demo-abc/cluster/west/role/gateway", true),
            ("spiffe://demo-abc/cluster/west/ns/shop/sa/cart", true),
            ("spiffe://demo-abc/cluster/west/ns/shop/sa/other", false),
            ("spiffe://demo-abc/cluster/west/role/sidecar", false),
            ("spiffe://demo-abc/cluster/east/role/gateway", false),
            ("spiffe://other-abc/cluster/west/role/gateway", false),
            ("spiffe://demo-abc/broker/1", false),
        ];
        for (peer, allowed) in table {
            let header = FlowHeader {
                source: SpiffeId::parse(source).unwrap(),
                ..header()
            };
            assert_eq!(
                header.check_source(&SpiffeId::parse(peer).unwrap()).is_ok(),
                allowed,
                "{peer}"
            );
        }
    }
}
