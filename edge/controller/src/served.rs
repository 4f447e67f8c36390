//! The Gateways that the controller serves, and what their pods get.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::Value;
use tombolo_clusterset::mesh::{SETTINGS_CONFIG_MAP, SETTINGS_KEY, SIDECAR_ADMIN_PORT};
use tombolo_clusterset::model::endpoint::Protocol as Transport;
use tombolo_edge_rules::feed::Feed;
use tombolo_edge_rules::review::{Fault, Review};
use tombolo_edge_rules::{Builder, CONTROLLER, Document, GATEWAY_API, Gateway, Ingress, Ingresses, Name};
use tombolo_traffic::gateway::report::GatewayReport;
use tombolo_traffic::gateway::{EGRESS_CLASS, short_name};
use tombolo_traffic::name::{ISTIO_ROOT_NAMESPACE, ROOT_NAMESPACE};

use crate::config::Config;
use crate::kinds::{ACCOUNT, CLASS, GATEWAY};
use crate::objects::{Object, Objects};
use crate::parameters::{Parameters, ServiceType};

/// Access rules name Istio's usual ingress gateway by this account. Each other one has an account of its own name.
const ISTIO_ACCOUNT: &str = "istio-ingressgateway-service-account";

/// The feed for the pods of each namespace and account.
pub(crate) type Feeds = BTreeMap<(String, String), Arc<Feed>>;

/// All that follows from the documents.
#[derive(Debug, Default)]
pub(crate) struct Built {
    /// The oldest comes first.
    pub(crate) served: Vec<ServedGateway>,
    /// Istio's Gateways whose selector the user has not named, each with a warning that says how.
    pub(crate) unserved: Vec<GatewayReport>,
    /// The parameters of Tombolo's classes.
    pub(crate) classes: BTreeMap<String, Result<Parameters, Fault>>,
    /// The Secrets and ConfigMaps that it depends on.
    pub(crate) wanted: BTreeSet<Name>,
    /// Empty until the agent has written the settings of sidecars.
    pub(crate) feeds: Arc<Feeds>,
}

/// One Gateway.
#[derive(Debug)]
pub(crate) struct ServedGateway {
    pub(crate) gateway: Gateway,
    pub(crate) review: Review,
    pub(crate) class: String,
    /// The name of its Service, Deployment and budget (GEP-1762).
    pub(crate) name: String,
    pub(crate) account: String,
    /// Its parameters and the addresses that it asks for, or why it is not accepted.
    pub(crate) settings: Result<(Parameters, Vec<IpAddr>), Fault>,
}

impl Built {
    pub(crate) fn new(objects: &Objects, config: &Config, builder: &mut Builder) -> Self {
        let mut built = Self::default();
        for class in objects.of(CLASS).filter_map(|(_, class)| class.document.as_ref()) {
            let spec = &class.value()["spec"];
            if spec["controllerName"] == CONTROLLER {
                let parameters = Parameters::read(&spec["parametersRef"], None, objects, &mut built.wanted);
                built.classes.insert(class.name.clone(), parameters);
            }
        }

        // Another ingress may serve a further selector, and a load balancer costs money. So only the user creates one.
        built
            .wanted
            .extend(Ingresses::config_map().filter(|_| config.istio_kinds));
        let ingresses = Ingresses::read(Ingresses::config_map().and_then(|name| objects.content(&name)));
        let unserved = objects.documents().filter(|one| ingresses.lack(one));
        built.unserved = unserved
            .map(|one| one.report_unserved(ingresses.advice(one)))
            .collect();

        let is_foreign = |one: &Document| {
            ingresses.lack(one) || one.is(GATEWAY_API, "Gateway") && !built.classes.contains_key(class(one))
        };
        let (policies, documents): (Vec<Document>, Vec<Document>) = objects
            .documents()
            .filter(|one| !is_foreign(one))
            .cloned()
            .partition(|one| one.is_policy());
        let mut gateways = builder.build(documents);
        gateways.sort_by_cached_key(|(_, review)| {
            let own = review.document.as_ref()?;
            Some(
                objects
                    .get(GATEWAY, own.namespace.as_str(), &own.name)?
                    .created
                    .clone(),
            )
        });
        let settings = Name::new("", "ConfigMap", config.namespace.as_str(), SETTINGS_CONFIG_MAP);
        let mesh = settings
            .as_ref()
            .and_then(|name| objects.content(name)?.value()["data"][SETTINGS_KEY].as_str());
        built.wanted.extend(settings);
        let mut feeds = Feeds::new();
        for (gateway, review) in gateways {
            let mut served = built.serve(gateway, review, objects);
            let namespace = served.namespace().to_owned();
            let documents = std::mem::take(&mut served.review.documents);
            // An account of somebody else must not get the keys.
            if let Some(mesh) = mesh.filter(|_| objects.get(ACCOUNT, &namespace, &served.account).is_some()) {
                let mesh = mesh.to_owned();
                let documents = with_policies(documents, &namespace, &policies);
                let feed = feeds.entry((namespace, served.account.clone()));
                feed.or_insert_with(|| {
                    Arc::new(Feed {
                        mesh,
                        has_policies: true,
                        documents,
                    })
                });
            }
            built.served.push(served);
        }
        built.feeds = Arc::new(feeds);
        built
    }

    fn serve(&mut self, mut gateway: Gateway, mut review: Review, objects: &Objects) -> ServedGateway {
        self.wanted.append(&mut review.wanted);
        let admin = (Transport::Tcp, SIDECAR_ADMIN_PORT);
        let fault = Fault::new("PortUnavailable", "the edge has its admin server at this port");
        for listener in review.listeners.iter_mut().filter(|one| one.port == Some(admin)) {
            listener.refusal = Some(fault.clone());
            listener.works = false;
        }
        for listener in gateway
            .listeners
            .iter_mut()
            .filter(|one| (one.protocol.transport(), one.port) == admin)
        {
            listener.problem = Some(fault.text.clone());
        }
        let document = review.document.as_ref();
        let spec = document.map_or(&Value::Null, |own| &own.value()["spec"]);
        let class = document.map_or(tombolo_edge_rules::CLASS, class).to_owned();
        let ingress = review.ingress.as_ref();
        let name = document.and_then(|own| short_name(&format!("{}-{class}", own.name)));
        let name = name.as_ref().unwrap_or(&gateway.name.name).to_string();
        let account = if ingress.is_some_and(Ingress::is_usual) {
            ISTIO_ACCOUNT.to_owned()
        } else {
            name.clone()
        };

        let namespace = gateway.name.namespace.as_str();
        let parameters = match &spec["infrastructure"]["parametersRef"] {
            Value::Null if let Some(own) = ingress.filter(|own| !own.parameters.is_null()) => {
                Parameters::of_ingress(own)
            }
            Value::Null => self
                .classes
                .get(&class)
                .cloned()
                .unwrap_or_else(|| Ok(Parameters::default())),
            own => Parameters::read(own, Some(namespace), objects, &mut self.wanted),
        };
        let parameters = parameters.map(|mut parameters| {
            // Only sidecars of this cluster call an egress gateway.
            if class == EGRESS_CLASS || review.is_cluster_only {
                parameters.service.kind = Some(ServiceType::ClusterIp);
            }
            parameters
        });
        let mut older = self.served.iter();
        let taken =
            older.find(|one| one.namespace() == namespace && (one.name == name || one.account == account));
        let taken = taken.map(|older| {
            let text = format!(
                "its pods would have the name of those of {}; rename it",
                older.gateway.name
            );
            Fault::new("Invalid", text)
        });
        let settings = match taken.or_else(|| review.refusal.clone()) {
            Some(fault) => Err(fault),
            None => parameters.and_then(|parameters| Ok((parameters, addresses(&spec["addresses"])?))),
        };
        ServedGateway {
            gateway,
            review,
            class,
            name,
            account,
            settings,
        }
    }
}

impl ServedGateway {
    pub(crate) fn namespace(&self) -> &str {
        self.gateway.name.namespace.as_str()
    }

    /// Whether `object` belongs to a deleted Gateway whose name is in use again. Kubernetes is about to remove it.
    pub(crate) fn is_left_over(&self, object: &Object, objects: &Objects) -> bool {
        object.owner.as_ref().is_some_and(|(name, uid)| {
            let gateway = objects.get(GATEWAY, self.namespace(), name);
            gateway.is_some_and(|gateway| gateway.uid != *uid)
        })
    }

    /// The ports of its Service. A listener keeps its port while it lacks a certificate, because a change can move the address of a balancer.
    pub(crate) fn ports(&self) -> BTreeSet<(Transport, u16)> {
        let all = self.gateway.listeners.iter();
        let all = all.map(|listener| (listener.protocol.transport(), listener.port));
        all.filter(|port| *port != (Transport::Tcp, SIDECAR_ADMIN_PORT))
            .collect()
    }
}

/// The `documents` of a Gateway in `namespace`, with those `policies` that can concern it or its routes. So no route arrives without its policy.
fn with_policies(mut documents: Vec<Document>, namespace: &str, policies: &[Document]) -> Vec<Document> {
    let of_documents = documents.iter().map(|one| one.namespace.as_str());
    let namespaces: BTreeSet<&str> = of_documents
        .chain([namespace, ROOT_NAMESPACE, ISTIO_ROOT_NAMESPACE])
        .collect();
    let concerning = policies
        .iter()
        .filter(|one| namespaces.contains(one.namespace.as_str()));
    let concerning: Vec<Document> = concerning.cloned().collect();

    documents.extend(concerning);
    documents.sort_by(|one, other| Name::cmp(one, other));
    documents
}

fn class(gateway: &Document) -> &str {
    gateway.value()["spec"]["gatewayClassName"]
        .as_str()
        .unwrap_or_default()
}

/// An entry without a value asks for any address.
fn addresses(written: &Value) -> Result<Vec<IpAddr>, Fault> {
    let unsupported = || {
        Fault::new(
            "UnsupportedAddress",
            "spec.addresses may have only addresses of the type IPAddress",
        )
    };
    let all = written.as_array().into_iter().flatten();
    let read =
        all.filter_map(
            |one| match (one["type"].as_str(), one["value"].as_str().unwrap_or_default()) {
                (None | Some("IPAddress"), "") => None,
                (None | Some("IPAddress"), text) => Some(text.parse().map_err(|_| unsupported())),
                _ => Some(Err(unsupported())),
            },
        );
    read.collect()
}
