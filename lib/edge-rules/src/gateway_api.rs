//! Gateways and ListenerSets of Gateway API, and the routes that attach to them.

mod allowed;
mod attachments;
mod egress;
mod listener;
mod routes;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use tombolo_clusterset::ServiceKey;
use tombolo_traffic::gateway::{EGRESS_CLASS, GATEWAY_LABEL, short_name};
use tombolo_traffic::keys::ClientCheck;
use tombolo_traffic_api::schema::nearest;

use self::allowed::AttachmentRule;
pub(crate) use self::attachments::Attachments;
use self::listener::Section;
use self::routes::{Children, Route};
use self::tls::GatewayTls;
use crate::backend_tls::{self, Targets};
use crate::document::{CLASS, CONTROLLER, Document, GATEWAY_API, Name};
use crate::gateway::Gateway;
use crate::references::{Index, Key, Parent, References, key};
use crate::review::{Fault, Review};

/// The classes that the edge serves if no GatewayClass has their name. The samples of Istio name the second one.
const CLASSES: [&str; 3] = [CLASS, "istio", EGRESS_CLASS];

/// The fields of a Gateway or a ListenerSet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    /// Each is read alone, so that a mistake in one leaves the others.
    listeners: Vec<Value>,
    allowed_listeners: AttachmentRule,
    parent_ref: Parent,
    tls: GatewayTls,
    /// Newer versions of Gateway API have further fields.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

impl Spec {
    /// The check of clients at `port`. A misplaced one is an error, because all clients would get in without it.
    fn clients(
        &self,
        port: u16,
        gateway: &Document,
        references: &References<'_>,
    ) -> Result<Option<ClientCheck>, Fault> {
        let is_check = |(name, value): &(&String, &Value)| {
            nearest(name, &["tls", "frontend"]).is_some()
                || value.to_string().contains("\"caCertificateRefs\"")
        };

        match self.others.iter().find(is_check) {
            Some((name, _)) => {
                let text = format!(
                    "spec.{name} is not a field here; the check of clients belongs into spec.tls.frontend"
                );
                Err(Fault::new("Invalid", text))
            }
            None => self.tls.clients(port, gateway, references),
        }
    }
}

/// What all Gateways share.
struct Context<'d> {
    index: &'d Index<'d>,
    sets: Vec<(&'d Document, Arc<Result<Spec, String>>)>,
    /// The routes that are not attached yet.
    children: Children<'d>,
    /// The routes whose attachments are outdated.
    changed: &'d BTreeSet<&'d Name>,
    targets: Targets<'d>,
}

/// `documents` begin with the oldest. They lack the routes that stay in `attachments`, which has one item for each Gateway or is empty.
pub(crate) fn gateways(
    documents: &[&Document],
    index: &Index<'_>,
    attachments: &mut Vec<Attachments>,
    changed: &BTreeSet<&Name>,
) -> Vec<(Gateway, Review)> {
    let routes: Vec<_> = (documents.iter().copied())
        .filter(|one| one.is_route())
        .map(|one| (one, one.derived(Route::read)))
        .collect();
    let sets = index.all(GATEWAY_API, "ListenerSet");
    let context = Context {
        index,
        sets: sets
            .map(|set| (set, set.derived(Document::spec::<Spec>)))
            .collect(),
        children: routes::children(&routes),
        changed,
        targets: backend_tls::targets(index),
    };
    let served = index
        .all(GATEWAY_API, "Gateway")
        .filter(|one| is_served(one, index));
    let served: Vec<_> = served.collect();
    attachments.resize_with(served.len(), Attachments::default);
    let all = served.into_iter().zip(attachments);
    all.filter_map(|(one, attachments)| gateway(one, &context, attachments))
        .collect()
}

pub(crate) fn is_served(gateway: &Document, index: &Index<'_>) -> bool {
    match index.get(class(gateway)) {
        Some(class) => class.value()["spec"]["controllerName"] == CONTROLLER,
        None => CLASSES.contains(&class(gateway)[3]),
    }
}

fn class(gateway: &Document) -> Key<'_> {
    let name = gateway.value()["spec"]["gatewayClassName"].as_str();
    [GATEWAY_API, "GatewayClass", "default", name.unwrap_or_default()]
}

/// Whether `route` names an object that exists among its `parentRefs`.
pub(crate) fn has_parent(route: &Document, index: &Index<'_>) -> bool {
    let read = route.derived(Route::read);
    let mut parents = read.parents.iter();
    parents.any(|parent| index.get(parent.key(route)).is_some())
}

fn gateway<'d>(
    document: &'d Document,
    context: &Context<'d>,
    attachments: &mut Attachments,
) -> Option<(Gateway, Review)> {
    let references = References::new(context.index);
    let labels = BTreeMap::deserialize(&references.uses(document).value()["metadata"]["labels"]);
    let mut labels = labels.unwrap_or_default();
    let of_pods =
        BTreeMap::<String, String>::deserialize(&document.value()["spec"]["infrastructure"]["labels"]);
    labels.extend(of_pods.into_iter().flatten());
    labels.insert(GATEWAY_LABEL.to_owned(), document.name.clone());
    let name = ServiceKey::new(document.namespace.clone(), short_name(&document.name)?);
    let mut gateway = Gateway::new(name, labels, false);
    let mut review = Review {
        document: Some(document.clone()),
        ..Review::default()
    };
    if let Some(class) = context.index.get(class(document)) {
        references.uses(class);
    }

    let spec = document
        .spec::<Spec>()
        .map_err(|problem| Fault::new("Invalid", problem));
    let spec = spec.and_then(|spec| {
        review.is_cluster_only = is_cluster_only(&document.value()["spec"]["addresses"])?;
        Ok(spec)
    });
    match spec {
        Ok(spec) if document.is_egress_gateway() => {
            egress::build(&mut gateway, &mut review, document, &spec.listeners, &references);
        }
        Ok(spec) => build(
            &mut gateway,
            &mut review,
            document,
            &spec,
            context,
            &references,
            attachments,
        ),
        Err(fault) => {
            gateway.note(fault.text.clone());
            review.refusal = Some(fault);
        }
    }
    references.finish(&mut review);
    Some((gateway, review))
}

/// Whether the `addresses` of a Gateway must be reachable only in its cluster. No scope may replace another one (GEP-5093), and a
/// Gateway has only one Service.
fn is_cluster_only(addresses: &Value) -> Result<bool, Fault> {
    let all = addresses.as_array().into_iter().flatten();
    let scopes = BTreeSet::from_iter(all.map(|one| match &one["routability"] {
        Value::Null => Some(""),
        scope => scope.as_str(),
    }));

    match Vec::from_iter(scopes)[..] {
        [] | [Some("")] => Ok(false),
        [Some("Cluster")] => Ok(true),
        _ => Err(Fault::new(
            "UnsupportedAddress",
            "spec.addresses must have `routability: Cluster` in all entries, or no routability; annotations of the Service make other scopes",
        )),
    }
}

fn build<'d>(
    gateway: &mut Gateway,
    review: &mut Review,
    document: &'d Document,
    spec: &Spec,
    context: &Context<'d>,
    references: &References<'d>,
    attachments: &mut Attachments,
) {
    let mut owners = vec![(document, spec.listeners.as_slice())];
    for (set, own) in &context.sets {
        let own = match &**own {
            Ok(own) if own.parent_ref.key(set) != key(document) => continue,
            Ok(own) => own,
            Err(problem) => {
                gateway.note(problem.clone());
                continue;
            }
        };
        let is_allowed = spec.allowed_listeners.admits(set, document, "None", references);
        let refusal = (!is_allowed).then(|| {
            let text =
                format!("{set} is not allowed; name its namespace in spec.allowedListeners of the Gateway");
            gateway.note(text.clone());
            Fault::new("NotAllowed", text)
        });
        review.sets.push((references.uses(set).clone(), refusal));
        owners.push((set, if is_allowed { &own.listeners } else { &[] }));
    }
    let mut parents = Vec::new();
    for (owner, listeners) in owners {
        let clients = |port| spec.clients(port, document, references);
        let sections = listeners
            .iter()
            .map(|one| Section::add(gateway, owner, one, clients, references));
        parents.push((owner, sections.collect::<Vec<_>>()));
    }
    let new = routes::attach(gateway, &parents, context);
    attachments.update(gateway, review, context.changed, new);
    let sections = parents.into_iter().flat_map(|(_, sections)| sections);
    review.listeners = sections.map(|section| section.review(gateway)).collect();
    review.accepts_any_client = spec.tls.accepts_any_client();

    let client = spec.tls.client(document, references);
    let services = review.routes.iter().filter(|_| !context.targets.is_empty());
    let services = services.flat_map(|route| route.backends.iter().map(|(_, service)| service));
    (gateway.backend_tls, review.policies) =
        backend_tls::apply(&services.collect(), &context.targets, &client, references);
    review.unresolved = client.err();
    let of_policies = review.policies.iter();
    let of_policies =
        of_policies.filter_map(|one| Some(format!("{}: {}", one.policy, one.refusal.as_ref()?.text)));
    let of_client = review
        .unresolved
        .iter()
        .map(|fault| format!("spec.tls.backend: {}", fault.text));
    of_client
        .chain(of_policies)
        .for_each(|problem| gateway.note(problem));
}
