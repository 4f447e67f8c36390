//! The substitute of a VirtualService keeps hosts, ports and destinations. It forwards nothing: sidecars only look up whether a destination
//! would have given the requests TLS or a gateway.

use serde_json::{Value, json};
use tombolo_traffic::external::{Externals, is_host};

use super::{Invalid, UNREADABLE_HOST, UNREADABLE_PORT};
use crate::kinds::lenient::{field, items, resembles, text, texts};
use crate::kinds::virtual_service::MESH;

impl Invalid<'_> {
    /// None if the object cannot change the way of a request to an outside host.
    pub(super) fn virtual_service(&self) -> Option<Value> {
        // The name `tcp` resembles `http`.
        let mut spec = self.object.spec.clone();
        spec.as_object_mut()?.remove("tcp");

        let gateways: Vec<&str> = texts(field(&spec, "gateways")).collect();
        if !gateways.is_empty() && !gateways.contains(&MESH) && !self.has_problem_in_item_of("gateways") {
            return None;
        }

        let hosts: Vec<&str> = texts(field(&spec, "hosts"))
            .filter_map(|host| self.readable_host(host))
            .collect();
        let mut rules: Vec<Value> = items(field(&spec, "http"))
            .iter()
            .filter_map(|rule| self.rule(rule, &hosts))
            .collect();
        if self.has_unclear_destination() && hosts.iter().copied().any(is_host) {
            rules.push(json!({ "route": [{ "destination": { "host": UNREADABLE_HOST } }] }));
        }

        let restricts = !hosts.is_empty() && !rules.is_empty();
        restricts.then(|| json!({ "hosts": hosts, "exportTo": self.exports(), "http": rules }))
    }

    /// The ports of a rule, and those of its destinations that lead to an outside host or away from one.
    fn rule(&self, written: &Value, hosts: &[&str]) -> Option<Value> {
        let route: Vec<Value> = items(field(written, "route"))
            .iter()
            .filter_map(|route| self.destination(field(route, "destination"), hosts))
            .map(|destination| json!({ "destination": destination }))
            .collect();

        let conditions: Option<Vec<Value>> = items(&written["match"])
            .iter()
            .map(|condition| Some(json!({ "port": port_number(&condition["port"])? })))
            .collect();

        (!route.is_empty()).then(|| json!({ "match": conditions, "route": route }))
    }

    fn destination(&self, written: &Value, hosts: &[&str]) -> Option<Value> {
        let host = self.readable_host(text(written, "host")?)?;
        Externals::default().destination(host, &self.object.name.namespace)?;

        let subset = written["subset"].as_str().filter(|name| !name.is_empty());
        let port = match self.has_unclear_destination() {
            true => Some(UNREADABLE_PORT),
            false => written
                .get("port")
                .map(|port| port_number(&port["number"]).unwrap_or(UNREADABLE_PORT)),
        };

        let is_outside = is_host(host) || hosts.iter().copied().any(is_host);
        let leads_elsewhere = hosts != [host] || port.is_some() || subset.is_some();
        let port = port.map(|number| json!({ "number": number }));
        (is_outside && leads_elsewhere).then(|| json!({ "host": host, "port": port, "subset": subset }))
    }

    /// Whether a problem is in a destination, or in place of one.
    fn has_unclear_destination(&self) -> bool {
        let mut last_fields = self
            .problems
            .iter()
            .filter_map(|path| path.rsplit('.').next()?.split('[').next());

        self.has_problem_in("destination")
            || last_fields.any(|last| resembles(last, "route") || resembles(last, "http"))
    }

    fn has_problem_in_item_of(&self, list: &str) -> bool {
        let prefix = format!("spec.{list}[");
        self.problems.iter().any(|path| path.starts_with(&prefix))
    }
}

fn port_number(written: &Value) -> Option<u16> {
    u16::try_from(written.as_u64()?).ok().filter(|number| *number > 0)
}
