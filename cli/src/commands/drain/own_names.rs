//! The calls to own names that a drain leaves in its cluster. No gateway or sidecar counts them. Pure.

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::{ClusterId, shortened_list};

use crate::commands::survival::Survival;
use crate::operator::applications::WithCallers;

/// Most names in one sentence.
const NAMED_MAX: usize = 10;

/// What is known about them.
#[derive(Debug, Clone, Serialize)]
pub(super) struct OwnNames {
    /// The Services whose callers stay, in the namespaces that have opted in to failover.
    staying: Vec<String>,
    /// The same as sentences, with the reasons.
    pub(super) warnings: Vec<String>,
    #[serde(flatten)]
    pub(super) survival: Survival,
}

impl OwnNames {
    pub(super) fn of(cluster: &ClusterId, read: Result<Vec<WithCallers>>) -> Self {
        let mut fixed = Vec::new();
        let mut unproxied = Vec::new();
        let mut pods = Vec::new();

        for (application, plain) in read.iter().flatten().filter(|(one, _)| one.has_opted_in()) {
            for service in &application.services {
                if !service.follows_drains() {
                    fixed.push(service.key().to_string());
                } else if !plain.is_empty() {
                    unproxied.push(service.key().to_string());
                }
            }
            pods.extend(plain.iter().map(|pod| format!("{}/{pod}", application.namespace)));
        }

        let named = |services: &[String]| (!services.is_empty()).then(|| shortened_list(services, NAMED_MAX));
        let warnings = [
            named(&fixed).map(|names| {
                format!("callers in {cluster} stay with {names}: no drain moves all calls to these own names")
            }),
            named(&unproxied).map(|names| {
                format!(
                    "callers in {cluster} stay with {names} if they use the own name: {} lack a sidecar",
                    shortened_list(&pods, NAMED_MAX)
                )
            }),
            read.is_err()
                .then(|| format!("callers of own names may stay in {cluster}")),
        ];

        let applications = read.map(|all| all.into_iter().map(|(application, _)| application).collect());
        Self {
            staying: [fixed, unproxied].concat(),
            warnings: warnings.into_iter().flatten().collect(),
            survival: Survival::of(&[(cluster.to_string(), applications)]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::get::fixtures::id;
    use crate::commands::survival::tests::shop;

    #[test]
    fn callers_stay_without_a_proxy_and_on_ports_without_http() {
        let staying = |is_labelled, pods: &[&str]| {
            let application = shop(
                is_labelled,
                &[("web", "http", None, 2), ("redis", "tcp", None, 0)],
            );
            let pods = pods.iter().map(ToString::to_string).collect();
            OwnNames::of(&id("east"), Ok(vec![(application, pods)])).staying
        };

        assert_eq!(staying(true, &[]), ["shop/redis"]);
        assert_eq!(staying(true, &["client"]), ["shop/redis", "shop/web"]);
        assert_eq!(staying(false, &["client"]), [""; 0]);
        assert_eq!(
            OwnNames::of(&id("east"), Err(anyhow::anyhow!("forbidden")))
                .warnings
                .len(),
            1
        );
    }
}
