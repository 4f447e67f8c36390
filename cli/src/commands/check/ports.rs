//! Checks that the exported headless Services of a Kubernetes cluster have all ports of their pods.

use anyhow::Result;
use tombolo_clusterset::model::extra_ports::EXTRA_PORTS_ANNOTATION;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::meshed::{Scope, review_ports};

use super::Findings;

pub(super) async fn check(cluster: &Cluster, scope: &Scope, findings: &mut Findings) -> Result<()> {
    let context = cluster.context();

    findings.record_check(format!("ports of the headless Services of {context}"));
    let (omitted, gaps) = review_ports(cluster, scope).await?;
    findings.missing_permissions(context, gaps);

    for (service, ports) in omitted {
        let ports: Vec<String> = ports
            .iter()
            .map(|(protocol, port)| format!("{port}/{protocol}"))
            .collect();
        findings.warning(
            format!("{service} in {context}"),
            format!("the Service omits {} of its pods, so such calls from other networks hang", ports.join(",")),
            format!("add the ports that other clusters call to the Service, or to the exported annotation {EXTRA_PORTS_ANNOTATION}"),
        );
    }
    Ok(())
}
