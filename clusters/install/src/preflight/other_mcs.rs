//! Detects other implementations of the Multi-Cluster Services API. Two of them in one cluster would
//! overwrite each other's imports and DNS names.

use super::Finding;

/// An object that identifies an implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// A CustomResourceDefinition with this name.
    Definition(&'static str),
    /// A Deployment, by namespace and name.
    Deployment(&'static str, &'static str),
    /// A DaemonSet, by namespace and name.
    DaemonSet(&'static str, &'static str),
}

/// An implementation of the MCS API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct McsImplementation {
    /// Its name.
    pub name: &'static str,
    /// Objects that identify it. One is enough.
    pub markers: &'static [Marker],
    /// Whether these objects prove that its MCS support is enabled.
    pub proves_mcs_support: bool,
    /// How to remove or disable it.
    pub remedy: &'static str,
}

/// The known implementations.
pub const MCS_IMPLEMENTATIONS: &[McsImplementation] = &[
    McsImplementation {
        name: "Submariner",
        markers: &[
            Marker::Deployment("submariner-operator", "submariner-lighthouse-agent"),
            Marker::Definition("servicediscoveries.submariner.io"),
        ],
        proves_mcs_support: true,
        remedy: "run `subctl uninstall` when its services are migrated",
    },
    McsImplementation {
        name: "Cilium ClusterMesh",
        markers: &[Marker::Deployment("kube-system", "clustermesh-apiserver")],
        proves_mcs_support: false,
        remedy: "check that its MCS support is disabled: clustermesh.mcsapi.enabled, in older versions clustermesh.enableMCSAPISupport",
    },
    McsImplementation {
        name: "GKE multi-cluster Services",
        markers: &[
            Marker::Deployment("gke-mcs", "gke-mcs-importer"),
            Marker::Definition("serviceimports.net.gke.io"),
        ],
        proves_mcs_support: true,
        remedy: "run `gcloud container fleet multi-cluster-services disable`; this ends them in all clusters of the fleet",
    },
    McsImplementation {
        name: "AWS Cloud Map MCS Controller",
        markers: &[Marker::Deployment(
            "cloud-map-mcs-system",
            "cloud-map-mcs-controller-manager",
        )],
        proves_mcs_support: true,
        remedy: "delete the namespace cloud-map-mcs-system",
    },
    McsImplementation {
        name: "Karmada",
        markers: &[Marker::Deployment("karmada-system", "karmada-controller-manager")],
        proves_mcs_support: true,
        remedy: "join the member clusters instead of Karmada's control plane",
    },
];

/// Reports other implementations. `foreign_owner` is another field manager of the MCS CRDs, if there is one.
#[must_use]
pub fn other_mcs(found: &[&McsImplementation], foreign_owner: Option<&str>) -> Finding {
    const CHECK: &str = "other-mcs";
    if let [uncertain] = found
        && !uncertain.proves_mcs_support
    {
        return Finding::warn(
            CHECK,
            format!("{} is installed", uncertain.name),
            uncertain.remedy,
        );
    }
    if !found.is_empty() {
        let lines = found
            .iter()
            .map(|implementation| format!("\n    {}: {}", implementation.name, implementation.remedy));
        return Finding::fail(
            CHECK,
            format!(
                "another implementation of the MCS API is installed:{}",
                lines.collect::<String>()
            ),
            "remove it first; two implementations would overwrite each other's imports and DNS names",
        );
    }
    match foreign_owner {
        Some(owner) => Finding::warn(
            CHECK,
            format!("the CRDs of the MCS API were installed by {owner}"),
            "stop its controller if it still runs; the CRDs can stay",
        ),
        None => Finding::pass(CHECK, "none"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn other_implementation_fails_the_check_and_foreign_crds_are_a_warning() {
        let table = [
            (vec![], None, Verdict::Pass, "none"),
            (vec![], Some("helm"), Verdict::Warn, "helm"),
            (
                vec![&MCS_IMPLEMENTATIONS[0]],
                Some("helm"),
                Verdict::Fail,
                "Submariner: run `subctl",
            ),
            (
                vec![&MCS_IMPLEMENTATIONS[1]],
                None,
                Verdict::Warn,
                "Cilium ClusterMesh",
            ),
            (
                vec![&MCS_IMPLEMENTATIONS[0], &MCS_IMPLEMENTATIONS[1]],
                None,
                Verdict::Fail,
                "Cilium ClusterMesh: check",
            ),
        ];
        for (found, owner, expected, text) in table {
            let finding = other_mcs(&found, owner);
            assert_eq!(finding.verdict, expected);
            assert!(finding.detail.contains(text), "{finding:?}");
        }
    }

    #[test]
    fn own_crds_do_not_identify_another_implementation() {
        for marker in MCS_IMPLEMENTATIONS
            .iter()
            .flat_map(|implementation| implementation.markers)
        {
            if let Marker::Definition(name) = marker {
                assert!(!crate::objects::is_our_crd(name), "{name}");
            }
        }
    }
}
