//! `tombolo grant`: which clusters may import an export, and which may export from a namespace.

mod all_exporters;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::model::policy::Grants;
use tombolo_clusterset::{ClusterId, Namespace, ServiceKey, shortened_list};
use tombolo_wire::v1;

use crate::args::{GlobalOptions, Grant};
use crate::operator::view::{Source, View};
use crate::operator::{BrokerConnector, BrokerRecords, status_error};
use crate::output::{confirm, print, print_line, table, warn};

/// Most names in one message.
const NAMED_MAX: usize = 10;

/// A restricted export. JSON kind `grants`.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Item {
    /// `namespace/name`.
    service: String,
    /// The exporting cluster.
    exporter: String,
    /// Clusters that may import it, besides the exporter.
    importers: Vec<String>,
}

/// A grant for all exporters of a service. Its present exports are listed with the grants that follow.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct ServiceGrant {
    service: String,
    importers: Vec<String>,
}

/// A namespace with restricted exporters.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Reservation {
    namespace: String,
    clusters: Vec<String>,
}

/// A namespace whose calls stay among clusters with the same label. Its exports are listed with the grants that follow.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Confinement {
    namespace: String,
    label: String,
}

#[derive(Debug, Serialize)]
struct Listing {
    source: Source,
    items: Vec<Item>,
    services: Vec<ServiceGrant>,
    reserved: Vec<Reservation>,
    confined: Vec<Confinement>,
}

pub(crate) async fn run(target: &GlobalOptions, command: Grant) -> Result<()> {
    match command {
        Grant::Set {
            service,
            exporter,
            importers,
            nobody: _,
        } => match exporter {
            Some(exporter) => restrict(target, &service, &exporter, &importers).await,
            None => all_exporters::set(target, service, Some(importers.into_iter().collect())).await,
        },
        Grant::Clear {
            service,
            exporter: None,
        } => all_exporters::set(target, service, None).await,
        Grant::Clear {
            service,
            exporter: Some(exporter),
        } => {
            set(target, &service, exporter.as_str(), true, Vec::new()).await?;
            print_line(&match all_exporters::list(target).await?.get(&service) {
                Some(_) => format!(
                    "{service} of {exporter} has no grant of its own; the grant for all exporters still applies"
                ),
                None => format!("{service} of {exporter} may be imported by every cluster"),
            })
        }
        Grant::Reserve {
            namespace,
            clusters,
            yes,
        } => {
            check_reservation(&View::gather(target).await?.records, &namespace, &clusters, yes)?;

            let clusters: Vec<String> = clusters.iter().map(ToString::to_string).collect();
            reserve(target, &namespace, clusters.clone()).await?;
            print_line(&format!(
                "only {} may export from {namespace}; exports of other clusters are removed",
                clusters.join(", ")
            ))
        }
        Grant::Release { namespace } => {
            reserve(target, &namespace, Vec::new()).await?;
            print_line(&format!("every cluster may export from {namespace}"))
        }
        Grant::Confine { namespace, by } => {
            confine(target, &namespace, by.clone()).await?;
            print_line(&confined_text(
                &View::gather(target).await?.records,
                &namespace,
                &by,
            ))
        }
        Grant::Unconfine { namespace } => {
            confine(target, &namespace, String::new()).await?;
            print_line(&format!(
                "{namespace} is not confined; explicit grants still apply"
            ))
        }
        Grant::List => {
            let view = View::gather(target).await?;
            if view.source.from == crate::operator::view::From::Agent {
                anyhow::bail!("cannot list grants, because no broker answers; see `tombolo status`");
            }
            let listing = Listing {
                source: view.source,
                items: items(&view.records.grants),
                services: services(all_exporters::list(target).await?),
                reserved: reserved(&view.records.grants),
                confined: confined(&view.records.grants),
            };
            print(target.output, "grants", &listing, text)
        }
    }
}

async fn restrict(
    target: &GlobalOptions,
    service: &ServiceKey,
    exporter: &ClusterId,
    importers: &[ClusterId],
) -> Result<()> {
    let names = importers.iter().map(ToString::to_string).collect();
    set(target, service, exporter.as_str(), false, names).await?;

    let records = View::gather(target).await?.records;
    let mut notes = warnings::unknown_clusters(&records, importers.iter().chain([exporter]));
    notes.extend(warnings::unknown_export(&records, service, exporter));

    let for_all = all_exporters::list(target).await?.remove(service);
    let is_excluded =
        |id: &ClusterId| id != exporter && for_all.as_ref().is_some_and(|all| !all.contains(id));

    let mut allowed = Vec::new();
    for importer in importers {
        let namespace = &service.namespace;
        match warnings::confining_label(&records, namespace, exporter, importer) {
            Some(label) => notes.push(format!(
                "{importer} cannot import it while {namespace} is confined by {label}"
            )),
            None if is_excluded(importer) => notes.push(format!(
                "{importer} cannot import it while the grant for all exporters of {service} leaves it out"
            )),
            None => allowed.push(importer.as_str()),
        }
    }
    notes.iter().for_each(|note| warn(note));

    let who = match allowed.as_slice() {
        [] => "no other cluster".to_owned(),
        allowed => allowed.join(", "),
    };
    print_line(&format!("{service} of {exporter} may be imported by {who}"))
}

/// Warns of unknown names. At a terminal, it asks before exports go.
fn check_reservation(
    records: &BrokerRecords,
    namespace: &Namespace,
    clusters: &[ClusterId],
    is_confirmed: bool,
) -> Result<()> {
    warnings::unknown_clusters(records, clusters)
        .iter()
        .for_each(|note| warn(note));

    let removed = warnings::removed_exports(records, namespace, clusters);
    if removed.is_empty() {
        return Ok(());
    }

    let effect = format!("removes the exports {}", shortened_list(&removed, NAMED_MAX));
    if is_confirmed || !std::io::stdin().is_terminal() {
        warn(&format!("this {effect}"));
        return Ok(());
    }
    confirm(namespace.as_str(), &effect)
}

fn text(listing: &Listing) -> String {
    let mut parts = Vec::new();
    if listing.items.is_empty() && listing.services.is_empty() {
        parts.push("no grants: every cluster may import every export".to_owned());
    } else {
        let row = |service: &String, exporter: &str, importers: &[String]| {
            [
                service.clone(),
                exporter.to_owned(),
                super::get::text_or_dash(&importers.join(",")),
            ]
        };
        let for_all = listing
            .services
            .iter()
            .map(|grant| row(&grant.service, "*", &grant.importers));
        let for_one = listing
            .items
            .iter()
            .map(|item| row(&item.service, &item.exporter, &item.importers));
        parts.push(table(
            ["SERVICE", "EXPORTER", "IMPORTERS"],
            for_all.chain(for_one),
        ));
    }
    if !listing.reserved.is_empty() {
        let rows = listing
            .reserved
            .iter()
            .map(|item| [item.namespace.clone(), item.clusters.join(",")]);
        parts.push(table(["NAMESPACE", "EXPORTERS"], rows));
    }
    if !listing.confined.is_empty() {
        let rows = listing
            .confined
            .iter()
            .map(|item| [item.namespace.clone(), item.label.clone()]);
        parts.push(table(["NAMESPACE", "CONFINED BY"], rows));
    }
    parts.join("\n\n")
}

/// An empty `label` ends the confinement.
async fn confine(target: &GlobalOptions, namespace: &Namespace, label: String) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let namespace = namespace.to_string();
    let committed = client.set_confinement(v1::Confinement { namespace, label }).await;
    committed.map(drop).map_err(|status| status_error(&status))
}

/// The groups of clusters that the label forms.
fn confined_text(records: &BrokerRecords, namespace: &Namespace, label: &str) -> String {
    let mut groups: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
    for (id, member) in &records.members {
        groups
            .entry(member.view.labels.get(label))
            .or_default()
            .push(id.as_str());
    }
    let lines = groups.into_iter().map(|(value, clusters)| match value {
        Some(value) => format!("\n  {label}={value}: {}", clusters.join(", ")),
        None => format!("\n  without {label}, so each alone: {}", clusters.join(", ")),
    });
    let groups = format!(
        "calls to the services of {namespace} stay within these groups:{}",
        lines.collect::<String>()
    );
    [groups]
        .into_iter()
        .chain(losses(records, namespace))
        .collect::<Vec<_>>()
        .join("\n")
}

/// A warning for each cluster that cannot call all services of `namespace`.
fn losses(records: &BrokerRecords, namespace: &Namespace) -> Vec<String> {
    let exports = records
        .exports
        .keys()
        .filter(|(key, _)| key.namespace == *namespace);
    let exports: Vec<_> = exports.collect();
    if exports.is_empty() {
        return vec![format!("warning: no cluster exports a service of {namespace}")];
    }
    let of_cluster = |importer| {
        let by_service = exports.chunk_by(|a, b| a.0 == b.0);
        let lost = by_service.filter(|exports| {
            !exports
                .iter()
                .any(|(key, by)| records.grants.may_import(key, by, importer))
        });
        let lost: Vec<_> = lost.map(|exports| &exports[0].0).collect();
        (!lost.is_empty()).then(|| {
            format!(
                "warning: {importer} cannot call {}",
                shortened_list(&lost, NAMED_MAX)
            )
        })
    };
    records.members.keys().filter_map(of_cluster).collect()
}

fn confined(grants: &Grants) -> Vec<Confinement> {
    let confinement = |(namespace, label): (&Namespace, &String)| Confinement {
        namespace: namespace.to_string(),
        label: label.clone(),
    };
    grants.confined.iter().map(confinement).collect()
}

/// Reserves a namespace for `clusters`. An empty list removes the reservation.
async fn reserve(target: &GlobalOptions, namespace: &Namespace, clusters: Vec<String>) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let request = v1::SetReservationRequest {
        namespace: namespace.to_string(),
        clear: clusters.is_empty(),
        clusters,
    };
    client
        .set_reservation(request)
        .await
        .map_err(|status| status_error(&status))?;
    Ok(())
}

async fn set(
    target: &GlobalOptions,
    service: &ServiceKey,
    exporter: &str,
    clear: bool,
    importers: Vec<String>,
) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let request = v1::SetGrantRequest {
        key: Some(service.into()),
        exporter: exporter.to_owned(),
        clear,
        importers,
    };
    client
        .set_grant(request)
        .await
        .map_err(|status| status_error(&status))?;
    Ok(())
}

fn items(grants: &Grants) -> Vec<Item> {
    let item = |((service, exporter), importers): (&(ServiceKey, _), &BTreeSet<_>)| Item {
        service: service.to_string(),
        exporter: tombolo_clusterset::ClusterId::to_string(exporter),
        importers: importers
            .iter()
            .map(tombolo_clusterset::ClusterId::to_string)
            .collect(),
    };
    grants.by_export.iter().map(item).collect()
}

fn services(grants: BTreeMap<ServiceKey, BTreeSet<ClusterId>>) -> Vec<ServiceGrant> {
    let grants = grants.into_iter().map(|(service, importers)| ServiceGrant {
        service: service.to_string(),
        importers: importers.iter().map(ToString::to_string).collect(),
    });
    grants.collect()
}

fn reserved(grants: &Grants) -> Vec<Reservation> {
    let reserved = grants.reserved.iter().map(|(namespace, clusters)| Reservation {
        namespace: namespace.to_string(),
        clusters: clusters.iter().map(ToString::to_string).collect(),
    });
    reserved.collect()
}
