//! Waits for imports, and runs the clients that call them.

use std::time::Duration;

use futures_util::future::try_join_all;
use kube::api::Api;
use kube::runtime::wait::await_condition;
use tokio::time::timeout;
use tombolo_kubernetes::api::multicluster::{ServiceExport, ServiceImport};

use super::{Site, Verification};
use crate::shell::error::{Error, watch_failed};
use crate::shell::ownership::read;
use crate::shell::pods::run_pod;
use crate::verify::objects;
use crate::verify::trials::{Check, Failure, Figures, Row, Symptom, Trial, TrialResult};

/// An export usually arrives within a second.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for a client: its start, and its own limits.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(240);

const PLAIN_CHECKS: [Check; 5] = [
    Check::Name,
    Check::HeadlessName,
    Check::Tcp,
    Check::Udp,
    Check::Transfer,
];

/// The rows of all calls from one cluster to another. Without the imports, there is only the row of the export.
pub(super) async fn call(verification: &Verification, from: &Site, to: &Site) -> Result<Vec<Row>, Error> {
    let row = |(check, outcome)| Row {
        from: from.member.number,
        to: Some(to.member.number),
        check,
        outcome,
    };

    let checks = PLAIN_CHECKS
        .into_iter()
        .chain(from.member.has_mesh.then_some(Check::Sidecar));
    let trials = try_join_all(checks.map(|check| trial(verification, from, check, to, to))).await?;
    let trials = match trials.into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(trials) => trials,
        Err(failure) => return Ok(vec![row((Check::Export, Err(failure)))]),
    };

    let (plain, meshed) = trials.split_at(PLAIN_CHECKS.len());
    let names = ["client", "meshed-client"].map(|kind| format!("{kind}-{}", to.member.number));
    let (plain, meshed) = tokio::join!(
        run_client(verification, from, &names[0], plain),
        run_client(verification, from, &names[1], meshed),
    );

    let export = (Check::Export, Ok(Figures::default()));
    Ok([export].into_iter().chain(plain).chain(meshed).map(row).collect())
}

/// The row of the failover from `site` to any other cluster.
pub(super) async fn fail_over(verification: &Verification, site: &Site) -> Result<Row, Error> {
    let mut outcome = Err(Failure::new(Symptom::NoImport, "no other cluster takes part"));
    if let Some(other) = verification.others(site).next() {
        outcome = match trial(verification, site, Check::Failover, site, other).await? {
            Ok(trial) => {
                let mut results = run_client(verification, site, "failover-client", &[trial]).await;
                results.swap_remove(0).1
            }
            Err(failure) => Err(failure),
        };
    }

    Ok(Row {
        from: site.member.number,
        to: None,
        check: Check::Failover,
        outcome,
    })
}

/// The trial of `check` for the Service of `owner`, once `from` imports it from `exporter`.
async fn trial(
    verification: &Verification,
    from: &Site,
    check: Check,
    owner: &Site,
    exporter: &Site,
) -> Result<Result<Trial, Failure>, Error> {
    let namespace = verification.namespace.as_str();
    let name = objects::service_name(check, &owner.member);
    let address = |import: &ServiceImport| import.spec.as_ref()?.ips.first()?.parse().ok();
    let is_usable = |import: Option<&ServiceImport>| {
        import.is_some_and(|import| {
            let mut clusters = import.status.iter().flat_map(|status| &status.clusters);
            let has_exporter = clusters.any(|listed| listed.cluster == exporter.member.id);
            has_exporter && (check == Check::HeadlessName || address(import).is_some())
        })
    };

    let api = Api::<ServiceImport>::namespaced(from.cluster.watching(), namespace);
    let Ok(waited) = timeout(IMPORT_TIMEOUT, await_condition(api, &name, is_usable)).await else {
        return missing_import(exporter, namespace, &name).await.map(Err);
    };
    let import =
        waited.map_err(|error| watch_failed(&format!("ServiceImport {namespace}/{name}"), &error))?;

    Ok(Ok(Trial {
        check,
        name: objects::dns_name(namespace, check, &owner.member),
        address: import.as_ref().and_then(address),
        cluster: owner.member.id.clone(),
    }))
}

/// What the exporter says about an export that has not arrived.
async fn missing_import(exporter: &Site, namespace: &str, name: &str) -> Result<Failure, Error> {
    let export = read::<ServiceExport>(&exporter.cluster, namespace, name).await?;
    let conditions = export
        .and_then(|export| export.status)
        .unwrap_or_default()
        .conditions;
    let problem = conditions
        .iter()
        .find(|one| one.type_ != "Conflict" && one.status != "True");

    let id = &exporter.member.id;
    let message = match problem {
        Some(condition) => format!(
            "the export of {id} is not {}: {}",
            condition.type_, condition.message
        ),
        None if conditions.is_empty() => format!("the agent of {id} does not answer the export"),
        None => format!(
            "the export of {id} does not arrive within {} s",
            IMPORT_TIMEOUT.as_secs()
        ),
    };
    Ok(Failure::new(Symptom::NoImport, message))
}

/// The outcome of each of the `trials`. All fail if the client does not report them.
async fn run_client(
    verification: &Verification,
    site: &Site,
    name: &str,
    trials: &[Trial],
) -> Vec<(Check, TrialResult)> {
    if trials.is_empty() {
        return Vec::new();
    }

    let pod = objects::client(&verification.namespace, &site.member, name, trials);
    let reported = match run_pod(&site.cluster, &pod, CLIENT_TIMEOUT).await {
        Ok(message) => match serde_json::from_str::<Vec<TrialResult>>(&message) {
            Ok(outcomes) if outcomes.len() == trials.len() => Ok(outcomes),
            Ok(_) | Err(_) => Err(format!("the report of the client is invalid: {message}")),
        },
        Err(error) => Err(error.to_string()),
    };

    let outcomes =
        reported.unwrap_or_else(|why| vec![Err(Failure::new(Symptom::NoClient, why)); trials.len()]);
    trials.iter().map(|trial| trial.check).zip(outcomes).collect()
}
