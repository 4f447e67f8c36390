//! Previews what the label for failover would export from a namespace. Pure.

use serde::Serialize;
use tombolo_install::application::Application;

use crate::output::table;

/// One Service.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct LabelItem {
    service: String,
    context: String,
    /// Whether the label would export it.
    exported: bool,
    /// Why not; else null.
    why: Option<String>,
}

/// The Services of `application`, unless it has the label already.
pub(super) fn preview(context: &str, application: &Application) -> Vec<LabelItem> {
    let services = application.services.iter().filter(|_| !application.is_labelled());
    let items = services.map(|service| {
        let why = service.gap_with_label().map(|gap| gap.why);
        LabelItem {
            service: service.key().to_string(),
            context: context.to_owned(),
            exported: why.is_none(),
            why,
        }
    });
    items.collect()
}

/// None without items.
pub(super) fn text(items: &[LabelItem]) -> Option<String> {
    let rows = items.iter().map(|item| {
        let effect = item.why.as_ref().map(|why| format!("stays local: {why}"));
        let effect = effect.unwrap_or_else(|| "is exported, and fails over".to_owned());
        [item.service.clone(), item.context.clone(), effect]
    });

    (!items.is_empty()).then(|| {
        format!(
            "{}\nA service that fails over uses the data of the other cluster. \
             If one keeps data without a claim, annotate it with tombolo.io/failover=local first.\n\
             `deniedNamespaces`, reservations and `writeExports: false` can still prevent these exports.",
            table(
                ["SERVICE", "IN", "WITH THE LABEL tombolo.io/failover=clusterset"],
                rows
            )
        )
    })
}
