//! A call as access rules see it.

use std::cell::OnceCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_clusterset::model::pods::PodAccount;
use tombolo_clusterset::{ClusterId, Namespace};

use super::path::Path;
use crate::holds::Holds;
use crate::request::Request;
use crate::token::Claims;

/// The trust domain that policies of Istio name. It stands for that of the clusterset.
pub(crate) const ANY_TRUST_DOMAIN: &str = "cluster.local";

/// Who calls.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// What the caller has proven.
    pub peer: Peer,
    /// The claims of the token that the request has. None: it has no token.
    pub token: Option<Arc<Claims>>,
}

/// The identity behind a connection.
#[derive(Debug, Clone, Default)]
pub enum Peer {
    /// The connection has no identity.
    #[default]
    Nobody,
    /// The same, but the gateway of this cluster has found a pod at the address of the client. Only rules with `proof: Address` use that.
    Address(ClusterId, Arc<PodAccount>),
    /// There is an identity, but not that of a workload. The call may come from anyone.
    Hidden,
    /// A workload.
    Workload(Arc<Identity>),
    /// A workload of another trust domain. Only a rule that names it allows its calls.
    Foreign(ForeignId),
}

impl Peer {
    /// The account that a gateway has found by the address of the caller.
    #[must_use]
    pub fn by_address(&self) -> Option<&Arc<PodAccount>> {
        match self {
            Self::Address(_, account) => Some(account),
            _ => None,
        }
    }
}

/// A workload's identity.
#[derive(Debug, PartialEq, Eq)]
pub struct Identity {
    pub(super) cluster: ClusterId,
    pub(super) namespace: Namespace,
    pub(super) service_account: Box<str>,
    pub(super) trust_domain: Box<str>,
    /// All names that a rule may use, without `spiffe://`. The last two name the cluster.
    pub(super) principals: [Box<str>; 4],
}

impl Identity {
    /// The workload of `service_account` in `namespace` of `cluster`.
    #[must_use]
    pub fn new(trust_domain: &str, cluster: ClusterId, namespace: Namespace, service_account: &str) -> Self {
        let account = format!("ns/{namespace}/sa/{service_account}");
        let principal = |domain: &str| format!("{domain}/{account}").into_boxed_str();
        let in_cluster = |domain: &str| format!("{domain}/cluster/{cluster}/{account}").into_boxed_str();
        let principals = [
            principal(ANY_TRUST_DOMAIN),
            principal(trust_domain),
            in_cluster(ANY_TRUST_DOMAIN),
            in_cluster(trust_domain),
        ];
        Self {
            cluster,
            namespace,
            service_account: service_account.into(),
            trust_domain: trust_domain.into(),
            principals,
        }
    }
}

/// What is called.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// Where the caller is.
    pub from: Source,
    /// The address at which the application is called.
    pub to: SocketAddr,
    /// The request. None for a connection that carries something else.
    pub request: Option<&'a dyn Request>,
}

/// Where a caller is. For a call through a gateway, this is the original caller.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Source {
    /// Its address, if that is known.
    pub address: Option<IpAddr>,
    /// Whether that address is of another network, where it may belong to another host than here.
    pub is_of_other_network: bool,
    /// Whether it calls into Kubernetes from a member outside Kubernetes. Such a member chooses the names of its accounts freely.
    pub is_machine: bool,
    /// Whether it calls a workload that accepts only mTLS. If it is known only by its address, only a rule for that proof allows it.
    pub needs_mtls: bool,
}

/// The client's end of a direct connection.
impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self {
            address: Some(address),
            ..Self::default()
        }
    }
}

/// What a preview does not know about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unknown {
    /// The addresses of both ends.
    Addresses,
    /// These, and the port of the application.
    AddressesAndPort,
    /// All that the reports of sidecars do not contain. They have caller, port and method.
    Unrecorded,
}

/// Everything that conditions depend on.
pub(super) struct Facts<'a> {
    pub(super) caller: &'a Caller,
    pub(super) call: Call<'a>,
    /// In a preview: what is not known, and whether the conditions that compare it hold.
    pub(super) assumed: Option<(Unknown, Holds)>,
    /// Read once, for the first condition that needs it.
    path: OnceCell<Path<'a>>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(caller: &'a Caller, call: Call<'a>) -> Self {
        Self {
            caller,
            call,
            assumed: None,
            path: OnceCell::new(),
        }
    }

    pub(super) fn assuming(caller: &'a Caller, call: Call<'a>, unknown: Unknown, assumed: Holds) -> Self {
        Self {
            assumed: Some((unknown, assumed)),
            ..Self::new(caller, call)
        }
    }

    pub(super) fn path(&self, request: &'a dyn Request) -> &Path<'a> {
        self.path.get_or_init(|| Path::new(request.path()))
    }
}
