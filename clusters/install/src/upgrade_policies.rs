//! The policies of a cluster that mean something else after an upgrade. Pure.

use tombolo_traffic::{Kind, Object};

use crate::preflight::Finding;
use crate::versions::Release;

/// The first release in which an object with a problem gets a stand-in.
const SINCE: Release = Release::new(0, 4, 0);

/// The kinds whose objects can change their meaning in an upgrade from the release `from`.
pub(crate) fn kinds(from: Release, istio_kinds: bool) -> impl Iterator<Item = Kind> {
    Kind::ALL
        .into_iter()
        .filter(move |kind| from < SINCE && istio_kinds && kind.has_stand_in())
}

/// A warning if `object` changes its meaning. `problem` is what the agent says against it.
pub(crate) fn change(object: &Object, problem: Option<&str>) -> Option<Finding> {
    let problem = problem.filter(|_| object.is_stand_in())?;

    Some(Finding::warn(
        "refuses-calls",
        format!(
            "{} has a problem, and restarted sidecars no longer ignore it: {problem}",
            object.name
        ),
        "correct the object; to keep the old behaviour, delete it",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tombolo_kubernetes::observe;

    use super::*;

    fn warning(kind: Kind, spec: &Value) -> Option<String> {
        let document = json!({ "metadata": { "name": "a", "namespace": "shop" }, "spec": spec });
        let policy = observe::policy(kind, &serde_json::from_value(document).unwrap()).ok()?;

        change(&policy.object, policy.problem.as_deref()).map(|finding| finding.detail)
    }

    #[test]
    fn an_object_that_will_refuse_calls_is_named() {
        let rule = |policy: Value| {
            warning(
                Kind::DestinationRule,
                &json!({ "host": "api.vendor.example", "trafficPolicy": policy }),
            )
        };
        let tls = json!({ "mode": "SIMPLE" });
        let pool = json!({ "tcp": { "maxConnection": 10 } });

        let text = rule(json!({ "tls": tls, "connectionPool": pool })).unwrap();
        for part in [
            "DestinationRule/shop/a",
            "`maxConnections`",
            "the requests to its host are refused",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(rule(json!({ "tls": tls })), None);
        assert_eq!(rule(json!({ "connectionPool": pool })), None);
    }

    #[test]
    fn only_an_upgrade_across_the_change_reads_policies() {
        assert!(kinds(Release::new(0, 3, 0), true).any(|kind| kind == Kind::ServiceEntry));
        assert!(!kinds(Release::new(0, 3, 0), false).any(|kind| kind == Kind::ServiceEntry));
        assert_eq!(kinds(SINCE, true).count(), 0);
    }
}
