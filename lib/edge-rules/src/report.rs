//! Makes the reports that `tombolo get gateways` shows.

use std::time::SystemTime;

use tombolo_traffic::gateway::report::{GatewayReport, ListenerReport};

use crate::document::Name;
use crate::gateway::{Gateway, Listener};

impl Gateway {
    /// The report at the time `now`. `place` gives the address of a listener, and why it cannot be reached there.
    pub fn report(
        &self,
        now: SystemTime,
        place: impl Fn(&Listener) -> (Option<String>, Option<String>),
    ) -> GatewayReport {
        let listeners = self.listeners.iter().map(|listener| {
            let (address, failure) = place(listener);
            ListenerReport {
                name: listener.name.clone(),
                protocol: listener.protocol.as_str().to_owned(),
                port: listener.port,
                hostname: listener.hostname.to_string(),
                address,
                routes: listener.routes,
                problem: listener.problem.clone().or(failure),
            }
        });
        GatewayReport {
            namespace: self.name.namespace.to_string(),
            name: self.name.name.to_string(),
            listeners: listeners.collect(),
            problems: self.problems.clone(),
            warnings: expired(self, now).chain(missing_ciphers(self)).collect(),
        }
    }
}

impl Name {
    /// A Gateway that the edge leaves to others, for this `reason`.
    #[must_use]
    pub fn report_unserved(&self, reason: String) -> GatewayReport {
        GatewayReport {
            namespace: self.namespace.to_string(),
            name: self.name.clone(),
            listeners: Vec::new(),
            problems: Vec::new(),
            warnings: vec![reason],
        }
    }
}

/// A sentence for each listener and each client certificate that has expired.
fn expired(gateway: &Gateway, now: SystemTime) -> impl Iterator<Item = String> {
    let of_listeners = gateway.listeners.iter().map(|listener| {
        let first = listener.tls.keys.iter().filter_map(|pair| pair.expires).min();
        (format!("the listener {}", listener.name), first)
    });
    let of_clients = gateway.exits.iter().flat_map(|exits| exits.certificates());
    let all =
        of_listeners.chain(of_clients.map(|(secret, pair)| (format!("the Secret {secret}"), pair.expires)));
    all.filter_map(move |(owner, end)| {
        let end = end.filter(|end| SystemTime::from(*end) < now)?;
        Some(format!("{owner} has a certificate that expired at {end}"))
    })
}

/// A sentence for each listener that names ciphers which it cannot offer.
fn missing_ciphers(gateway: &Gateway) -> impl Iterator<Item = String> {
    gateway.listeners.iter().filter_map(|listener| {
        let missing = listener.tls.offer.missing_ciphers();
        (!missing.is_empty()).then(|| {
            format!(
                "the listener {} does not offer {}, because the TLS library has only ciphers with ECDHE and without CBC",
                listener.name,
                missing.join(", ").escape_debug()
            )
        })
    })
}
