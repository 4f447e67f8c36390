//! Checks the sidecars of a Kubernetes cluster: which pods lack one, what blocks them, and who still calls in plain text.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tombolo_clusterset::mesh::calls::CallCount;
use tombolo_clusterset::{Namespace, shortened_list};
use tombolo_install::meshed::{Installation, MeshedPod, State};
use tombolo_install::shell::capture::cilium;
use tombolo_install::shell::meshed::{
    explain_all, review_access, review_canaries, review_destinations, review_status,
};
use tombolo_install::shell::node_agent;
use tombolo_install::shell::owners::Owners;
use tombolo_traffic_tools::backend_ports;

use super::{Findings, gateways};
use crate::operator::counting::ClusterAccess;
use crate::operator::lagging::mark_lagging;

/// Most pods or callers that one finding names.
const NAMED_MAX: usize = 5;

pub(super) async fn check(
    reached: &ClusterAccess,
    namespace: Option<&Namespace>,
    findings: &mut Findings,
) -> Result<()> {
    let Some((cluster, scope)) = reached.in_kubernetes(namespace) else {
        return Ok(());
    };
    let context = cluster.context();
    let system_namespace = &scope.system_namespace;

    let (mut listed, explained) = explain_all(cluster, &scope).await?;
    if let Err(error) = mark_lagging(cluster, system_namespace, &mut listed.pods).await {
        findings.warning(context, format!("{error:#}"), "check the pods of Tombolo");
    }
    findings.record_check(format!("sidecars of {context}"));
    findings.record_check(format!("NetworkPolicies of {context}"));
    findings.record_check(format!("access policies of {context}"));
    findings.record_check(format!("status of the policies of {context}"));
    let (mistakes, access_gaps) = review_access(cluster, &scope).await?;
    let (complaints, status_gaps) = review_status(cluster, &scope).await?;
    let (bypasses, canary_gaps) = review_canaries(cluster, &scope).await?;
    let (wrong_ports, port_gaps) = review_destinations(cluster, &scope).await?;
    let gaps = listed
        .gaps
        .into_iter()
        .chain(access_gaps)
        .chain(status_gaps)
        .chain(canary_gaps)
        .chain(port_gaps);
    findings.missing_permissions(context, gaps.collect::<BTreeSet<String>>());
    for complaint in complaints {
        let about = format!("{} in {context}", complaint.policy);
        match complaint.is_invalid {
            _ if complaint.is_unenforced => findings.problem(
                about,
                complaint.message,
                "add these pods to the mesh, or opt them out with the label tombolo.io/mesh=disabled",
            ),
            true => findings.problem(about, complaint.message, "correct the object"),
            false => findings.warning(about, complaint.message, ""),
        }
    }
    for mistake in mistakes {
        findings.warning(
            format!("{} in {context}", mistake.policy),
            mistake.text,
            mistake.advice,
        );
    }
    for bypass in bypasses {
        findings.warning(
            format!("{} in {context}", bypass.route),
            bypass.text(),
            bypass.advice(),
        );
    }
    for (route, missing) in wrong_ports {
        findings.warning(format!("{route} in {context}"), missing, backend_ports::ADVICE);
    }
    let blocked = explained.iter().flat_map(|one| {
        let problems = one.warnings.iter().map(|text| (&one.pod, true, text.as_str()));
        problems.chain(one.risks.iter().map(|text| (&one.pod, false, text.as_str())))
    });
    pods(
        context,
        listed.pods.iter().filter_map(note).chain(blocked),
        findings,
    );
    if listed.installation == Installation::Absent {
        let advice = format!("`tombolo join --context {context} --mesh` installs it");
        findings.warning(context, "the service mesh is not installed", advice);
        return Ok(());
    }
    if let Some(problem) = node_agent::problem(cluster, system_namespace.as_str()).await? {
        findings.problem(
            context,
            problem,
            node_agent::advice(cluster, system_namespace.as_str()),
        );
    }
    if let Some(waiting) = node_agent::waiting_nodes(cluster, system_namespace.as_str()).await? {
        findings.warning(context, waiting, node_agent::MAKE_ROOM);
    }
    gateways::check(cluster, system_namespace, namespace, findings).await;
    findings.record_check(format!("network plugin of {context}"));
    if let Some(finding) = cilium(cluster).await {
        findings.warning(context, finding.detail, finding.remedy);
    }
    findings.record_check(format!("callers in {context}"));
    match reached.calls(namespace).await {
        Ok(answer) => plain_callers(
            context,
            &answer.calls,
            &reached.owners(&answer.calls).await,
            findings,
        ),
        Err(error) => findings.warning(
            context,
            format!("the callers are unknown: {error:#}"),
            "check the pods of Tombolo",
        ),
    }
    Ok(())
}

/// What is to say about a pod, and whether it is a problem.
fn note(pod: &MeshedPod) -> Option<(&MeshedPod, bool, &str)> {
    let is_intended = pod.state == State::Excepted || pod.note.is_empty();
    (!is_intended).then_some((pod, pod.state.is_pending(), &pod.note))
}

/// One finding for the pods of a namespace with the same note.
fn pods<'a>(
    context: &str,
    notes: impl Iterator<Item = (&'a MeshedPod, bool, &'a str)>,
    findings: &mut Findings,
) {
    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (pod, is_problem, note) in notes {
        groups
            .entry((&pod.namespace, is_problem, note))
            .or_default()
            .push(&pod.pod);
    }
    for ((namespace, is_problem, note), names) in groups {
        let about = format!("{} in {context}/{namespace}", shortened_list(&names, NAMED_MAX));
        let advice =
            format!("`tombolo get meshed --context {context} --namespace {namespace}` lists all pods");
        if is_problem {
            findings.problem(about, note, advice)
        } else {
            findings.warning(about, note, advice)
        }
    }
}

/// One finding for each callee of callers without mTLS.
fn plain_callers(context: &str, calls: &[CallCount], owners: &Owners, findings: &mut Findings) {
    let mut callers: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    // Without a callee, a gateway has counted a call to a pod that has no sidecar.
    for CallCount { call, count } in calls
        .iter()
        .filter(|row| !row.call.mtls && !row.call.callee.is_empty())
    {
        let callee = call
            .service
            .as_ref()
            .map_or_else(|| call.callee.clone(), ToString::to_string);
        callers
            .entry(format!("{callee}:{}", call.port))
            .or_default()
            .insert(owners.name(&call.caller, count.last_unix).unwrap_or(&call.caller));
    }
    for (callee, callers) in callers {
        let callers: Vec<&str> = callers.into_iter().collect();
        findings.warning(
            format!("{callee} in {context}"),
            format!(
                "is called without mTLS by {}",
                shortened_list(&callers, NAMED_MAX)
            ),
            "give these callers a sidecar, because a pod that enforces strict mTLS refuses them",
        );
    }
}
