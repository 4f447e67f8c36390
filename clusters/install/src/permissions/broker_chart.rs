//! The permissions of the brokers' chart. Its Job installs them, and a CronJob renews the identity of scheduled drills.

use super::{ALL_VERBS, Permission, READ_VERBS, Scope};
use crate::platform::MARKER_DEFINITIONS;

const APPLY_VERBS: &[&str] = &["get", "create", "patch"];

const fn own(
    group: &'static str,
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
    why: &'static str,
) -> Permission {
    Permission {
        scope: Scope::Own,
        group,
        resources,
        names: &[],
        verbs,
        why,
    }
}

const fn everywhere(permission: Permission, names: &'static [&'static str]) -> Permission {
    Permission {
        scope: Scope::Cluster,
        names,
        ..permission
    }
}

/// Outside its namespace, the Job only reads what its checks need, and writes the brokers' PriorityClass.
pub const BROKER_CHART: &[Permission] = &[
    own(
        "",
        &["services", "configmaps", "secrets"],
        ALL_VERBS,
        "gives each broker its addresses and configuration, lets a new one wait for its files, and stores the identity of scheduled drills",
    ),
    own(
        "apps",
        &["statefulsets"],
        ALL_VERBS,
        "runs the brokers, and deletes removed ones",
    ),
    own(
        "",
        &["pods", "persistentvolumeclaims"],
        &["get", "list", "watch", "delete"],
        "waits for each broker, replaces a pod that cannot start, and deletes the disk of a removed broker",
    ),
    own(
        "",
        &["pods/exec"],
        &["get", "create"],
        "gets an operator's identity from a running broker, and sends a new one its files",
    ),
    own(
        "",
        &["events"],
        READ_VERBS,
        "says why a pod or a load balancer is missing",
    ),
    own(
        "networking.k8s.io",
        &["networkpolicies"],
        APPLY_VERBS,
        "opens the peer port only to brokers",
    ),
    own(
        "policy",
        &["poddisruptionbudgets"],
        APPLY_VERBS,
        "lets node drains stop one broker at a time",
    ),
    own(
        "",
        &["namespaces"],
        &["get", "patch"],
        "updates the labels of its namespace, if Tombolo has created that",
    ),
    everywhere(
        own(
            "scheduling.k8s.io",
            &["priorityclasses"],
            APPLY_VERBS,
            "keeps applications from preempting the brokers",
        ),
        &["tombolo-broker"],
    ),
    everywhere(
        own(
            "",
            &["nodes", "persistentvolumes"],
            &["list"],
            "detects the platform, and checks that the brokers can get disks",
        ),
        &[],
    ),
    everywhere(
        own(
            "storage.k8s.io",
            &["storageclasses", "csidrivers"],
            &["list"],
            "checks that the brokers can get disks",
        ),
        &[],
    ),
    everywhere(
        own(
            "apiextensions.k8s.io",
            &["customresourcedefinitions"],
            &["get"],
            "detects the controller of load balancers",
        ),
        &MARKER_DEFINITIONS,
    ),
];
