//! Checks that Tombolo can run on the platform, and that its gateways get a load balancer there.

use serde_json::{Value, json};

use super::Finding;
use crate::load_balancer::{AWS_PREFIX, Balancer};
use crate::options::{Gateway, GatewayService, Protocols};
use crate::platform::Platform;
use crate::values;

/// Names the platform, and refuses one on which Tombolo cannot run.
#[must_use]
pub fn platform(platform: Platform) -> Finding {
    const CHECK: &str = "platform";
    let (why, remedy) = match platform {
        Platform::AksAutomatic => (
            "its safeguards refuse Tombolo's pods and Services, and the change of the cluster's DNS",
            "use AKS Standard",
        ),
        Platform::OpenShift => (
            "it refuses the user id of Tombolo's pods, and EndpointSlices with addresses of pods",
            "use one of the platforms in docs/reference/platforms.md",
        ),
        _ => return Finding::pass(CHECK, platform.to_string()),
    };

    Finding::fail(CHECK, format!("{platform} is not supported: {why}"), remedy)
}

/// Says how other clusters reach the gateways, and refuses a load balancer that `platform` does not create.
#[must_use]
pub fn gateway_service(platform: Platform, gateway: &Gateway) -> Finding {
    const CHECK: &str = "load-balancer";
    let protocols = gateway.protocols.names().join(" and ");
    match gateway.service {
        GatewayService::None => return Finding::pass(CHECK, "none; this cluster only dials out"),
        GatewayService::NodePort(_) => {
            return Finding::pass(CHECK, format!("none; a NodePort for {protocols}"));
        }
        GatewayService::LoadBalancer => {}
    }

    let class = gateway.load_balancer_class.as_deref();
    let balancer = Balancer::of(platform, class, &gateway.annotations);
    let problem = match (balancer, gateway.protocols) {
        (Balancer::Missing(part), _) => {
            format!("the gateways would get none, because the cluster lacks {part}")
        }
        (Balancer::BuiltInNetwork, Protocols::Both)
        | (Balancer::Classic, Protocols::Both | Protocols::Udp) => {
            format!("the built-in provider of AWS refuses this load balancer for {protocols}")
        }
        (Balancer::BuiltInNetwork, _)
            if seconds_until_reset(gateway) < gateway.stop_delay_seconds + gateway.drain_seconds =>
        {
            return early_reset(CHECK, gateway);
        }
        _ => return Finding::pass(CHECK, format!("{}, for {protocols}", describe(balancer, class))),
    };

    let remedy = format!(
        "run this command with --values FILE, where FILE contains {}",
        fitting_values(platform, gateway)
    );
    Finding::fail(CHECK, problem, remedy)
}

/// How long the built-in provider of AWS keeps the connections of a node whose last gateway stops. The first check may fail at once.
/// The defaults are those of `buildNLBHealthCheckConfiguration` in cloud-provider-aws.
fn seconds_until_reset(gateway: &Gateway) -> u32 {
    let setting = |name: &str| {
        gateway
            .annotations
            .get(&format!("{AWS_PREFIX}healthcheck-{name}"))?
            .parse::<u32>()
            .ok()
    };

    let further_checks = setting("unhealthy-threshold").unwrap_or(2).saturating_sub(1);
    further_checks.saturating_mul(setting("interval").unwrap_or(10))
}

fn early_reset(check: &'static str, gateway: &Gateway) -> Finding {
    let annotations = json!({
        format!("{AWS_PREFIX}healthcheck-interval"): "10",
        format!("{AWS_PREFIX}healthcheck-unhealthy-threshold"): "5",
    });
    let values =
        json!({ "gateway": { "stopDelaySeconds": 7, "drainSeconds": 25, "annotations": annotations } });

    Finding::warn(
        check,
        format!(
            "it can reset the tunnels of a stopping gateway after {} s, before that has drained",
            seconds_until_reset(gateway)
        ),
        format!("run this command with --values FILE, where FILE contains {values}"),
    )
}

/// The kind of a load balancer, for messages.
pub(crate) fn describe(balancer: Balancer, class: Option<&str>) -> String {
    match (balancer, class) {
        (_, Some(class)) => format!("of the class {class}"),
        (Balancer::BuiltInNetwork, None) => "a Network Load Balancer of the built-in provider".to_owned(),
        (Balancer::Classic, None) => "a Classic Load Balancer".to_owned(),
        (Balancer::Usable | Balancer::Missing(_), None) => "the default of the cluster".to_owned(),
    }
}

/// The values that turn the load balancer of `gateway` into the one of `platform`. An internal one stays internal.
fn fitting_values(platform: Platform, gateway: &Gateway) -> Value {
    let file = platform.values();
    let parsed = file.and_then(|file| values::parse(file.path, file.text).ok());
    let mut fitting = parsed.unwrap_or_default()["gateway"].take();

    let scheme = format!("{AWS_PREFIX}scheme");
    let internal = format!("{AWS_PREFIX}internal");
    let annotations = &mut fitting["annotations"];
    for (key, value) in &gateway.annotations {
        if (key == &scheme && value == "internal") || (key == &internal && value != "false") {
            annotations[&scheme] = "internal".into();
            annotations[&internal] = "true".into();
        } else if key.starts_with(&format!("{AWS_PREFIX}healthcheck-")) && annotations[key].is_null() {
            // The port of a pod is not open on the nodes.
            annotations[key] = Value::Null;
        }
    }

    json!({ "gateway": fitting })
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::Label;

    use super::super::Verdict;
    use super::*;
    use crate::options::InstallOptions;
    use crate::platform::tests::{EKS_AUTO_MODE, EKS_BUILT_IN, EKS_CONTROLLER};
    use crate::values::Layers;

    fn gateway(values_of: Platform, layers: &[&str]) -> Gateway {
        let mut all = Layers::new(Some(values_of)).unwrap();
        for text in ["{cluster: east, image: a}"].iter().chain(layers) {
            all = all.over("test", text).unwrap();
        }
        InstallOptions::new(Label::parse("a").unwrap(), all)
            .unwrap()
            .gateway
    }

    fn advised_values(finding: &Finding) -> &str {
        finding.remedy.split_once("FILE contains ").unwrap().1
    }

    #[test]
    fn unsupported_platforms_are_refused() {
        let table = [
            (
                "AKS, deployment-safeguards.md",
                Platform::AksAutomatic,
                Verdict::Fail,
            ),
            (
                "OpenShift, the constraint restricted-v2",
                Platform::OpenShift,
                Verdict::Fail,
            ),
            ("supported", Platform::GkeAutopilot, Verdict::Pass),
            ("unknown", Platform::Other, Verdict::Pass),
        ];
        for (source, found, expected) in table {
            assert_eq!(platform(found).verdict, expected, "{source}");
        }
    }

    #[test]
    fn each_platform_serves_the_load_balancer_of_its_values() {
        let table = [
            (
                EKS_BUILT_IN,
                "a Network Load Balancer of the built-in provider, for TCP",
            ),
            (
                EKS_CONTROLLER,
                "of the class service.k8s.aws/nlb, for TCP and UDP",
            ),
            (EKS_AUTO_MODE, "of the class eks.amazonaws.com/nlb, for TCP"),
            // Both move running UDP flows: Azure, "Probe down behavior", and ingress-gce, pkg/composite/gen.go.
            (Platform::Aks, "the default of the cluster, for TCP"),
            (
                Platform::Gke,
                "of the class networking.gke.io/l4-regional-external, for TCP",
            ),
            (Platform::Kind, "none; a NodePort for TCP and UDP"),
        ];
        for (platform, expected) in table {
            let finding = gateway_service(platform, &gateway(platform, &[]));
            assert_eq!(
                (finding.verdict, finding.detail.as_str()),
                (Verdict::Pass, expected)
            );
        }
    }

    #[test]
    fn refused_load_balancer_passes_with_the_advised_values() {
        let table = [
            (EKS_BUILT_IN, EKS_CONTROLLER, "{}"),
            (EKS_AUTO_MODE, EKS_CONTROLLER, "{}"),
            (EKS_CONTROLLER, EKS_AUTO_MODE, "{}"),
            // cloud-provider-aws 1.37, aws.go: mixed protocols are not supported.
            (EKS_BUILT_IN, EKS_BUILT_IN, "gateway: {protocols: [TCP, UDP]}"),
            (EKS_BUILT_IN, Platform::Other, "{}"),
        ];
        for (platform, values_of, own) in table {
            let refusal = gateway_service(platform, &gateway(values_of, &[own]));
            assert_eq!(refusal.verdict, Verdict::Fail, "{platform}: {refusal:?}");

            let corrected = gateway(values_of, &[own, advised_values(&refusal)]);
            assert_eq!(
                gateway_service(platform, &corrected).verdict,
                Verdict::Pass,
                "{refusal:?}"
            );
        }
    }

    #[test]
    fn advised_values_keep_a_load_balancer_internal_and_drop_the_health_check_of_pods() {
        let own = format!("gateway: {{annotations: {{{AWS_PREFIX}scheme: internal}}}}");
        let refusal = gateway_service(EKS_BUILT_IN, &gateway(EKS_CONTROLLER, &[&own]));

        let annotations = gateway(EKS_CONTROLLER, &[&own, advised_values(&refusal)]).annotations;

        assert_eq!(annotations[&format!("{AWS_PREFIX}internal")], "true");
        assert!(!annotations.contains_key(&format!("{AWS_PREFIX}healthcheck-port")));
    }

    #[test]
    fn drain_that_outlasts_the_health_check_of_aws_gets_a_warning() {
        let late = "gateway: {stopDelaySeconds: 120}";
        let warning = gateway_service(EKS_BUILT_IN, &gateway(EKS_BUILT_IN, &[late]));
        assert_eq!(warning.verdict, Verdict::Warn);

        let corrected = gateway(EKS_BUILT_IN, &[late, advised_values(&warning)]);
        assert_eq!(gateway_service(EKS_BUILT_IN, &corrected).verdict, Verdict::Pass);
    }
}
