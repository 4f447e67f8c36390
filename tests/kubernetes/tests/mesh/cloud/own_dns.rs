//! `tombolo verify` in a healthy cluster with restrictions.
//!
//! As on EKS Auto Mode, the DNS of the nodes does not know `clusterset.local` (EKS user guide, "Learn about VPC Networking and Load
//! Balancing in EKS Auto Mode"). The cluster has the values that `join` advises there.

use tombolo_bed::ClusterSpec;

use super::{start_with_values, succeed};
use crate::apply;

const NO_PRIVILEGED_NAMESPACES: &str = "\
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: unprivileged}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [namespaces]}]
  validations:
    - expression: object.metadata.?labels[?'pod-security.kubernetes.io/enforce'].orValue('') != 'privileged'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: unprivileged}
spec: {policyName: unprivileged, validationActions: [Deny]}
";

const OWN_NAMESPACE: &str = "\
apiVersion: v1
kind: Namespace
metadata: {name: trials, labels: {tombolo.io/mesh: enabled}}
";

#[test]
#[ignore = "needs real clusters; `make own-dns` runs it"]
fn verify_passes_without_the_dns_of_the_cluster_and_without_privileges() {
    let specs = [1, 2].map(|number| ClusterSpec::numbered(number).quick_dns().apart());
    let upstream = specs[0].service_cidrs[0]
        .hosts()
        .nth(9)
        .expect("the address of the cluster's DNS");
    let values = format!("{{replicas: 1, mesh: {{nodeAgent: true}}, dns: {{upstreams: ['{upstream}:53']}}}}");
    let (testbed, installation) = start_with_values(&specs, [&values, "replicas: 1"]);
    let tombolo = |words: &str| succeed(&testbed, &installation, words);

    let clusters = ["c1", "c2"].map(|name| testbed.cluster(name));
    clusters.iter().for_each(|cluster| apply(cluster, OWN_NAMESPACE));
    apply(clusters[0], NO_PRIVILEGED_NAMESPACES);
    tombolo("install dns --remove --context c1");

    let report = tombolo("verify --context c1 --context c2");
    assert!(report.contains("all 16 checks passed"), "{report}");

    tombolo("drain c2 --force --steps 0 --step-duration 2s --context c1 --context c2");
    let report = tombolo("verify --context c1 --context c2 --namespace trials");
    assert!(
        report.contains("c2 is drained") && report.contains("all 15 checks passed"),
        "{report}"
    );

    for cluster in clusters {
        let left = cluster
            .plane()
            .get(&["pods,serviceexports", "--namespace=trials", "-o=name"]);
        assert_eq!(left.expect("a list").trim(), "");
    }

    // The agent would have reported names that do not resolve by now.
    tombolo("status --context c1");
}
