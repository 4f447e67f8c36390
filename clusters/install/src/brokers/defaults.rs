//! The settings of a new broker group on each platform.

use std::collections::BTreeMap;

use super::values::{BrokerValues, DEFAULT_COUNT};
use crate::load_balancer::{AUTO_MODE_CLASS, AWS_PREFIX, AWS_TYPE, CONTROLLER_CLASS};
use crate::platform::Platform;

/// The values that `platform` adds to the `requested` ones.
pub(super) fn of_platform(platform: Platform, requested: &BrokerValues) -> BrokerValues {
    BrokerValues {
        require_spread: platform.adds_nodes_on_demand().then_some(true),
        ..load_balancers(platform, requested)
    }
}

/// A user who has chosen the kind of load balancer gets no values.
fn load_balancers(platform: Platform, requested: &BrokerValues) -> BrokerValues {
    let Platform::Eks {
        has_controller,
        has_auto_mode,
    } = platform
    else {
        return BrokerValues::default();
    };
    if requested.load_balancer_class.is_some() || requested.annotations.contains_key(AWS_TYPE) {
        return BrokerValues::default();
    }

    let class = match (has_controller, has_auto_mode) {
        (true, _) => Some(CONTROLLER_CLASS),
        (false, true) => Some(AUTO_MODE_CLASS),
        (false, false) => None,
    };
    // A broker has one pod, and each address of its load balancer must lead there from any zone.
    let settings = match class {
        Some(_) => to_pods(requested),
        None => vec![("type", "nlb"), ("cross-zone-load-balancing-enabled", "true")],
    };

    let annotation = |(name, value): (&str, &str)| (format!("{AWS_PREFIX}{name}"), value.to_owned());
    BrokerValues {
        load_balancer_class: class.map(str::to_owned),
        annotations: settings.into_iter().map(annotation).collect::<BTreeMap<_, _>>(),
        ..BrokerValues::default()
    }
}

/// The settings of a Network Load Balancer that leads straight to a pod.
fn to_pods(requested: &BrokerValues) -> Vec<(&'static str, &'static str)> {
    let mut settings = vec![
        ("nlb-target-type", "ip"),
        ("attributes", "load_balancing.cross_zone.enabled=true"),
    ];

    // The scheme would override this older annotation.
    if !requested
        .annotations
        .contains_key(&format!("{AWS_PREFIX}internal"))
    {
        settings.push(("scheme", "internet-facing"));
    }
    // Limits apply to each client address. But a pod then cannot reach a broker on its own node, so it needs another one.
    if requested.brokers.unwrap_or(DEFAULT_COUNT) > 1 {
        settings.push(("target-group-attributes", "preserve_client_ip.enabled=true"));
    }

    settings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::tests::{EKS_AUTO_MODE, EKS_BUILT_IN, EKS_CONTROLLER};

    #[test]
    fn brokers_on_aws_get_public_network_load_balancers() {
        const CONTROLLER: &str =
            "aws-load-balancer-controller, docs/deploy/configurations.md: internal by default";
        const PROVIDER: &str = "cloud-provider-aws 1.37, aws.go: Classic and one zone by default";
        const LOOPBACK: &str = "AWS, troubleshooting of Network Load Balancers: loopback timeout";
        const ALL: &str = "attributes nlb-target-type scheme target-group-attributes";
        let internal = format!("annotations: {{{AWS_PREFIX}internal: 'true'}}");
        let typed = format!("annotations: {{{AWS_TYPE}: external}}");

        // The source of the fact; platform; requested values; class; annotations.
        let table = [
            (CONTROLLER, EKS_CONTROLLER, "{}", Some(CONTROLLER_CLASS), ALL),
            (
                "EKS user guide, Auto Mode",
                EKS_AUTO_MODE,
                "{}",
                Some(AUTO_MODE_CLASS),
                ALL,
            ),
            (
                PROVIDER,
                EKS_BUILT_IN,
                "{}",
                None,
                "cross-zone-load-balancing-enabled type",
            ),
            (
                LOOPBACK,
                EKS_CONTROLLER,
                "brokers: 1",
                Some(CONTROLLER_CLASS),
                "attributes nlb-target-type scheme",
            ),
            (
                "an internal one stays internal",
                EKS_CONTROLLER,
                &internal,
                Some(CONTROLLER_CLASS),
                "attributes nlb-target-type target-group-attributes",
            ),
            (
                "the user's class",
                EKS_CONTROLLER,
                "loadBalancerClass: mine",
                None,
                "",
            ),
            ("the user's type", EKS_CONTROLLER, &typed, None, ""),
            ("not on AWS", Platform::Gke, "{}", None, ""),
        ];
        for (source, platform, requested, class, annotations) in table {
            let defaults = of_platform(platform, &serde_saphyr::from_str(requested).unwrap());
            let names = defaults.annotations.keys().map(|key| key.replace(AWS_PREFIX, ""));

            assert_eq!(defaults.load_balancer_class.as_deref(), class, "{source}");
            assert_eq!(names.collect::<Vec<_>>().join(" "), annotations, "{source}");
        }
    }
}
