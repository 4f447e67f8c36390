//! The kind of load balancer that a Service asks for, and who serves it on AWS.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use crate::object::FIELD_MANAGER;
use crate::platform::Platform;

/// The class of the AWS Load Balancer Controller.
pub(crate) const CONTROLLER_CLASS: &str = "service.k8s.aws/nlb";
/// The class of EKS Auto Mode.
pub(crate) const AUTO_MODE_CLASS: &str = "eks.amazonaws.com/nlb";
/// The beginning of all annotations for load balancers of AWS.
pub(crate) const AWS_PREFIX: &str = "service.beta.kubernetes.io/aws-load-balancer-";
/// Chooses the load balancer of a Service without a class.
pub(crate) const AWS_TYPE: &str = "service.beta.kubernetes.io/aws-load-balancer-type";

/// For each class, the label of a Namespace with which its pods are ready only once the load balancer has registered them. Disruption
/// budgets ignore `minReadySeconds`, so node drains need it.
pub(crate) const READINESS_GATES: [(&str, &str); 2] = [
    (CONTROLLER_CLASS, "elbv2.k8s.aws/pod-readiness-gate-inject"),
    (AUTO_MODE_CLASS, "eks.amazonaws.com/pod-readiness-gate-inject"),
];

/// What a Service of the type LoadBalancer gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Balancer {
    /// A load balancer that nothing is known against.
    Usable,
    /// A Network Load Balancer of the built-in provider of AWS. It carries only one protocol.
    BuiltInNetwork,
    /// A Classic Load Balancer of AWS. It carries only TCP, and its addresses change.
    Classic,
    /// Nothing, because the cluster lacks this.
    Missing(&'static str),
}

impl Balancer {
    /// The load balancer that `platform` creates for a Service with this class and these annotations.
    pub(crate) fn of(
        platform: Platform,
        class: Option<&str>,
        annotations: &BTreeMap<String, String>,
    ) -> Self {
        const CONTROLLER: Balancer = Balancer::Missing("the AWS Load Balancer Controller");
        let Platform::Eks {
            has_controller,
            has_auto_mode,
        } = platform
        else {
            return Self::Usable;
        };

        match (class, annotations.get(AWS_TYPE).map(String::as_str)) {
            (Some(CONTROLLER_CLASS), _) if !has_controller => CONTROLLER,
            (Some(AUTO_MODE_CLASS), _) if !has_auto_mode => Self::Missing("EKS Auto Mode"),
            (Some(_), _) => Self::Usable,
            // Both claim new Services without a class.
            (None, _) if has_controller || has_auto_mode => Self::Usable,
            (None, Some("nlb")) => Self::BuiltInNetwork,
            (None, Some("external" | "nlb-ip")) => CONTROLLER,
            (None, _) => Self::Classic,
        }
    }
}

/// Whether `wanted` asks for another kind of load balancer than `existing` has. The Service must then be created anew: the API
/// server refuses another class, and AWS leaves the old load balancer behind when the type changes.
pub(crate) fn needs_new_service(existing: &Service, wanted: &Service) -> bool {
    let is_balanced = |service: &Service| {
        let kind = service.spec.as_ref().and_then(|spec| spec.type_.as_deref());
        kind == Some("LoadBalancer")
    };
    if !is_balanced(existing) || !is_balanced(wanted) {
        return false;
    }

    let class = |service: &Service| service.spec.as_ref()?.load_balancer_class.clone();
    let class_changes = match class(wanted) {
        // A controller may have set the class of a Service that asked for none.
        None => has_own_class(existing),
        wanted => wanted != class(existing),
    };
    let wanted_type = wanted.annotations().get(AWS_TYPE);
    let type_changes = wanted_type.is_some() && wanted_type != existing.annotations().get(AWS_TYPE);

    class_changes || (type_changes && class(existing).is_none())
}

/// Whether the installer has set the class.
fn has_own_class(service: &Service) -> bool {
    let entries = service.managed_fields().iter();
    let own = entries.filter(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER));
    own.filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| fields.0.pointer("/f:spec/f:loadBalancerClass").is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::platform::tests::{EKS_AUTO_MODE, EKS_BUILT_IN, EKS_CONTROLLER};

    fn annotations(kind: Option<&str>) -> BTreeMap<String, String> {
        BTreeMap::from_iter(kind.map(|kind| (AWS_TYPE.to_owned(), kind.to_owned())))
    }

    #[test]
    fn class_and_type_choose_the_load_balancer_of_aws() {
        const PROVIDER: &str = "cloud-provider-aws 1.37, aws.go";
        const MUTATOR: &str = "aws-load-balancer-controller, webhooks/core/service_mutator.go";
        const GUIDE: &str = "EKS user guide, Auto Mode";
        let no_controller = Balancer::Missing("the AWS Load Balancer Controller");

        // The source of the fact; platform; class; type; load balancer.
        let table = [
            (PROVIDER, EKS_BUILT_IN, None, None, Balancer::Classic),
            (
                PROVIDER,
                EKS_BUILT_IN,
                None,
                Some("nlb"),
                Balancer::BuiltInNetwork,
            ),
            (PROVIDER, EKS_BUILT_IN, None, Some("external"), no_controller),
            (
                PROVIDER,
                EKS_BUILT_IN,
                Some(CONTROLLER_CLASS),
                None,
                no_controller,
            ),
            (MUTATOR, EKS_CONTROLLER, None, None, Balancer::Usable),
            (
                MUTATOR,
                EKS_CONTROLLER,
                Some(CONTROLLER_CLASS),
                None,
                Balancer::Usable,
            ),
            (
                GUIDE,
                EKS_CONTROLLER,
                Some(AUTO_MODE_CLASS),
                None,
                Balancer::Missing("EKS Auto Mode"),
            ),
            (
                GUIDE,
                EKS_AUTO_MODE,
                Some(AUTO_MODE_CLASS),
                None,
                Balancer::Usable,
            ),
            (GUIDE, EKS_AUTO_MODE, Some(CONTROLLER_CLASS), None, no_controller),
            (
                "not on AWS",
                Platform::Other,
                Some(CONTROLLER_CLASS),
                None,
                Balancer::Usable,
            ),
        ];
        for (source, platform, class, kind, expected) in table {
            let found = Balancer::of(platform, class, &annotations(kind));
            assert_eq!(found, expected, "{source}: {platform}, {class:?}, {kind:?}");
        }
    }

    #[test]
    fn only_another_kind_of_load_balancer_needs_a_new_service() {
        let service = |class: Option<&str>, kind: Option<&str>, manager: &str| -> Service {
            let fields = json!({ "f:spec": { "f:loadBalancerClass": {} } });
            let managers = Vec::from_iter(class.map(|_| json!({ "manager": manager, "fieldsV1": fields })));
            let service = json!({
                "metadata": { "annotations": annotations(kind), "managedFields": managers },
                "spec": { "type": "LoadBalancer", "loadBalancerClass": class },
            });
            serde_json::from_value(service).unwrap()
        };
        let own = |class, kind| service(class, kind, FIELD_MANAGER);
        let claimed = service(Some("a"), None, "controller");

        let table = [
            (
                "the same class",
                own(Some("a"), None),
                own(Some("a"), None),
                false,
            ),
            ("another class", own(Some("a"), None), own(Some("b"), None), true),
            ("a first class", own(None, None), own(Some("a"), None), true),
            ("no class any more", own(Some("a"), None), own(None, None), true),
            (
                "the class of a controller",
                claimed.clone(),
                own(None, None),
                false,
            ),
            (
                "a type beside that class",
                claimed,
                own(None, Some("external")),
                false,
            ),
            ("another type", own(None, None), own(None, Some("nlb")), true),
            (
                "the same type",
                own(None, Some("nlb")),
                own(None, Some("nlb")),
                false,
            ),
            (
                "no load balancer yet",
                Service::default(),
                own(Some("a"), None),
                false,
            ),
        ];
        for (case, existing, wanted, expected) in table {
            assert_eq!(needs_new_service(&existing, &wanted), expected, "{case}");
        }
    }
}
