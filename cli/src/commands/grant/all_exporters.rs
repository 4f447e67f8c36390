//! Grants that cover every exporter of a service. They are settings, so `tombolo apply` changes them too.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tombolo_clusterset::model::settings::{Setting, Settings};
use tombolo_clusterset::{ClusterId, ServiceKey};

use super::warnings;
use crate::args::GlobalOptions;
use crate::operator::settings::{apply_settings, current_settings};
use crate::operator::view::View;
use crate::operator::{BrokerConnector, status_error};
use crate::output::{print_line, warn};

/// The importers of each service with such a grant.
pub(super) async fn list(target: &GlobalOptions) -> Result<BTreeMap<ServiceKey, BTreeSet<ClusterId>>> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let current = current_settings(&mut client).await;
    let settings = current.map_err(|status| status_error(&status))?.settings;

    let grants = settings.iter().filter_map(|setting| match setting {
        Setting::Importers(service, Some(importers)) => Some((service.clone(), importers.clone())),
        _ => None,
    });
    Ok(grants.collect())
}

/// None for `importers` clears the grant. It prints the earlier value, so that an operator can restore it after an emergency.
pub(super) async fn set(
    target: &GlobalOptions,
    service: ServiceKey,
    importers: Option<BTreeSet<ClusterId>>,
) -> Result<()> {
    let before = list(target).await?.remove(&service);
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let setting = Setting::Importers(service.clone(), importers.clone());
    apply_settings(&mut client, &Settings::from_iter([setting]), false).await?;

    let records = View::gather(target).await?.records;
    let mut notes = warnings::unknown_clusters(&records, importers.iter().flatten());
    notes.extend(warnings::narrower_exports(&records, &service, importers.as_ref()));
    notes.iter().for_each(|note| warn(note));

    print_line(&format!(
        "{service} may be imported by {}; before, by {}",
        who(importers.as_ref()),
        who(before.as_ref())
    ))
}

fn who(importers: Option<&BTreeSet<ClusterId>>) -> String {
    match importers {
        None => "every cluster".to_owned(),
        Some(importers) if importers.is_empty() => "no other cluster".to_owned(),
        Some(importers) => Vec::from_iter(importers.iter().map(ClusterId::as_str)).join(", "),
    }
}
