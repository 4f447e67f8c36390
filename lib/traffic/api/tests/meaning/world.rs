//! Objects in the namespace `shop`, and requests to its Service `web`.

use std::borrow::Cow;
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tombolo_clusterset::{Namespace, ServiceKey};
use tombolo_traffic::decide::Availability;
use tombolo_traffic::model::Rule;
use tombolo_traffic::path::normalized;
use tombolo_traffic::routes::Frontend;
use tombolo_traffic::{Kind, Request, Verdict, decide};
use tombolo_traffic_api::{Findings, Object, Policies};

pub(crate) const PORT: u16 = 8080;

pub(crate) fn read(kind: Kind, name: &str, spec: &Value) -> (Object, Findings) {
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    Object::read(
        kind,
        json!({ "metadata": { "name": name, "namespace": namespace }, "spec": spec }),
    )
    .unwrap()
}

/// An object that applies, as a sidecar gets it.
#[track_caller]
pub(crate) fn object(kind: Kind, name: &str, spec: &Value) -> Object {
    let (object, findings) = read(kind, name, spec);
    assert!(!findings.has_problems(), "{spec}: {findings:?}");

    Object::from_snapshot(&object.to_snapshot()).unwrap()
}

/// `base` with the fields of `more`.
pub(crate) fn with(mut base: Value, more: &Value) -> Value {
    base.as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    base
}

/// The policies for `NAMESPACE`, or for `NAMESPACE/APP`: a pod with the label `app`.
pub(crate) fn policies(objects: &[Object], caller: &str) -> Policies {
    let (namespace, app) = caller.split_once('/').unwrap_or((caller, ""));
    Policies::new(objects, Namespace::parse(namespace).unwrap())
        .for_pod([("app".to_owned(), app.to_owned())].into())
}

pub(crate) fn web() -> ServiceKey {
    ServiceKey::parse("shop/web").unwrap()
}

pub(crate) fn first_rule(object: Object) -> Arc<Rule> {
    Arc::clone(policies(&[object], "pay").rules().next().unwrap())
}

/// What happens to a request from the namespace `pay`.
pub(crate) fn outcome(objects: &[Object], request: &str) -> String {
    outcome_at(
        &policies(objects, "pay"),
        Frontend::of_service(&web(), PORT),
        request,
    )
}

/// The name of the backend with the new path, the address of a redirect, a status, or `passed`.
pub(crate) fn outcome_at(policies: &Policies, called: Frontend<'_>, request: &str) -> String {
    let routes = policies.routes(called);
    let request = Get::new(request);
    let decision = decide(
        &routes,
        &request,
        |_| Availability::Ready,
        &mut StdRng::seed_from_u64(1),
    );
    match decision.verdict {
        Verdict::Passed => "passed".to_owned(),
        Verdict::Forward(backend) => {
            let change = decision
                .rule
                .and_then(|rule| rule.rewrite.as_ref()?.path.as_ref());
            let path = change.map(|change| change.applied(&normalized(request.path())));
            format!("{}{}", backend.service.name, path.unwrap_or_default())
        }
        Verdict::Redirect(redirect) => redirect.location(&request, called.port),
        Verdict::Respond(response) => response.status.to_string(),
        Verdict::NoMatch => "404".to_owned(),
        Verdict::NoBackend => "500".to_owned(),
    }
}

#[derive(Debug)]
pub(crate) struct Get<'a> {
    target: &'a str,
    headers: Vec<(&'a str, &'a str)>,
}

impl<'a> Get<'a> {
    /// Reads `TARGET [NAME=VALUE…]`.
    pub(crate) fn new(text: &'a str) -> Self {
        let mut words = text.split(' ');
        Self {
            target: words.next().unwrap(),
            headers: words.map(|word| word.split_once('=').unwrap()).collect(),
        }
    }

    fn values(&self, name: &str) -> Vec<&'a str> {
        self.headers
            .iter()
            .filter(|(own, _)| *own == name)
            .map(|(_, value)| *value)
            .collect()
    }
}

impl Request for Get<'_> {
    fn method(&self) -> &str {
        "GET"
    }
    fn authority(&self) -> &str {
        self.values("host").first().unwrap_or(&"web.shop:8080")
    }
    fn path(&self) -> &str {
        self.target.split('?').next().unwrap()
    }
    fn query(&self) -> Option<&str> {
        self.target.split_once('?').map(|(_, query)| query)
    }
    fn header(&self, name: &str) -> Option<&[u8]> {
        self.values(name).first().map(|value| value.as_bytes())
    }
    fn has_line(&self, name: &str, holds: &dyn Fn(&[u8]) -> bool) -> bool {
        self.values(name).iter().any(|value| holds(value.as_bytes()))
    }
    fn merged_header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.header(name)
            .map(|_| self.values(name).join(",").into_bytes().into())
    }
}
