//! "What would not fail over?", for `status`, `check` and the preview of a drain. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::shortened_list;
use tombolo_install::application::{Application, Service};

use crate::finding::Finding;
use crate::output::{Tone, paint, table};

/// Most rows in the text. JSON has all of them.
const ROWS_MAX: usize = 30;

/// Most names in one sentence.
const NAMED_MAX: usize = 5;

/// The mark of a store that several clusters export.
pub(super) const SPLIT_STORE: &str = "a store in several clusters: its callers would use other data";

/// What happens to the callers of own names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(super) struct Survival {
    /// In the namespaces that have opted in: the Services that would not fail over, and the stores of several clusters.
    services: Vec<Item>,
    /// About the other namespaces, and the clusters that cannot be read.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Item {
    service: String,
    contexts: Vec<String>,
    why: String,
    step: String,
    /// Whether the team has decided so, or has no choice.
    intended: bool,
}

impl Survival {
    /// `contexts` has the applications of each one.
    pub(super) fn of(contexts: &[(String, Result<Vec<Application>>)]) -> Self {
        let mut items: BTreeMap<_, Vec<String>> = BTreeMap::new();
        let mut others = Vec::new();
        let mut notes = Vec::new();

        for (context, applications) in contexts {
            if let Err(error) = applications {
                notes.push(format!("own names were not checked in {context}: {error:#}"));
            }
            for application in applications.iter().flatten() {
                if !application.has_opted_in() {
                    others.extend(&application.services);
                    continue;
                }
                for row in application.services.iter().flat_map(rows) {
                    items.entry(row).or_default().push(context.clone());
                }
            }
        }

        let item = |((intended, service, why, step), contexts)| Item {
            service,
            contexts,
            why,
            step,
            intended,
        };
        notes.extend(note_about(&others));
        Self {
            services: items.into_iter().map(item).collect(),
            notes,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// A warning if a Service still needs a decision.
    pub(super) fn finding(&self) -> Option<Finding> {
        let open = self.services.iter().filter(|item| !item.intended);
        let open = Vec::from_iter(BTreeSet::from_iter(open.map(|item| &item.service)));

        (!open.is_empty()).then(|| {
            Finding::warning(
                shortened_list(&open, NAMED_MAX),
                "would not fail over for callers of the own name",
                "the table above says why, and what changes it",
            )
        })
    }

    /// None if there is nothing to say.
    pub(super) fn text(&self) -> Option<String> {
        let mut lines = Vec::new();
        if !self.services.is_empty() {
            let rows = self.services.iter().take(ROWS_MAX).map(|item| {
                let contexts = shortened_list(&item.contexts, NAMED_MAX);
                [
                    item.service.clone(),
                    contexts,
                    item.why.clone(),
                    item.step.clone(),
                ]
            });
            lines.push(paint(Tone::Bold, "WHAT WOULD NOT FAIL OVER?"));
            lines.push(table(["SERVICE", "IN", "WHY", "STEP"], rows));
        }

        let hidden = self.services.len().saturating_sub(ROWS_MAX);
        lines.extend((hidden > 0).then(|| format!("and {hidden} more; `-o json` has all")));
        lines.extend(self.notes.iter().cloned());
        (!self.is_empty()).then(|| lines.join("\n"))
    }
}

/// Whether it is intended, the Service, why, and the step. They sort in this order.
fn rows(service: &Service) -> impl Iterator<Item = (bool, String, String, String)> {
    let gap = service.gap().map(|gap| (gap.is_intended, gap.why, gap.step));
    let store = service.is_split_store().then(|| {
        let step = "unless it replicates, export it from one cluster only";
        (true, SPLIT_STORE.to_owned(), step.to_owned())
    });

    let rows = gap.into_iter().chain(store);
    rows.map(|(is_intended, why, step)| (is_intended, service.key().to_string(), why, step))
}

/// One line for the `services` of all namespaces that have not opted in. Their teams may call only clusterset names.
fn note_about(services: &[&Service]) -> Option<String> {
    let names = |selects: fn(&Service) -> bool| {
        let selected = services.iter().filter(|service| selects(service));
        let keys = Vec::from_iter(BTreeSet::from_iter(selected.map(|service| service.key())));
        (!keys.is_empty()).then(|| shortened_list(&keys, NAMED_MAX))
    };
    let stores =
        names(Service::is_split_store).map(|names| format!(". Several clusters export the store {names}"));

    Some(format!(
        "note: calls to the own name of {} stay in their cluster; `tombolo check` with --namespace previews the label \
         tombolo.io/failover{}",
        names(|_| true)?,
        stores.unwrap_or_default()
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;
    use tombolo_discovery::manifest::api;

    use super::*;

    /// The namespace `shop`. Each service has a name, the name of its port, its annotation, and the number of its exporters.
    pub(crate) fn shop(is_labelled: bool, services: &[(&str, &str, Option<&str>, usize)]) -> Application {
        let service = |&(name, port, annotation, exporters): &(&str, &str, Option<&str>, usize)| {
            let annotations = BTreeMap::from_iter(annotation.map(|value| ("tombolo.io/failover", value)));
            let object = json!({
                "metadata": {"name": name, "namespace": "shop", "annotations": annotations},
                "spec": {"ports": [{"name": port, "port": 80}]},
            });
            let mut manifest = api::service(&object).expect("valid");
            manifest.is_in_labelled_namespace = is_labelled;

            Service {
                manifest,
                export: (exporters > 0).then(|| api::export(&object).expect("valid").0),
                is_published: exporters > 0,
                served_ports: [port.to_owned()].into_iter().filter(|_| name != "idle").collect(),
                other_exporters: exporters.saturating_sub(1),
            }
        };

        Application {
            namespace: "shop".parse().expect("valid"),
            label: is_labelled.then(|| "clusterset".to_owned()),
            is_labelled_elsewhere: false,
            services: services.iter().map(service).collect(),
        }
    }

    fn survival(application: Application) -> Survival {
        Survival::of(&[("east".to_owned(), Ok(vec![application]))])
    }

    #[test]
    fn each_service_has_its_cause_and_only_open_ones_warn() {
        let basket = ("basket", "http", Some("clusterset"), 2);
        for (is_labelled, service, why, warns) in [
            (true, ("web", "http", None, 2), "", false),
            (
                true,
                ("idle", "http", None, 2),
                "no other cluster has a ready pod for its port 80",
                true,
            ),
            (
                true,
                ("web", "http", None, 1),
                "no other cluster exports it",
                true,
            ),
            (
                true,
                ("web", "http", None, 0),
                "the agent has not exported it",
                true,
            ),
            (
                true,
                ("web", "http", Some("local"), 0),
                "its annotation keeps it local",
                false,
            ),
            (
                true,
                ("web", "http", Some("yes"), 0),
                "its annotation has an unknown value",
                true,
            ),
            (
                true,
                ("redis", "tcp", None, 0),
                "its port 80 is not declared",
                true,
            ),
            (
                true,
                ("redis", "tcp", None, 1),
                "no other cluster exports this store",
                false,
            ),
            (true, ("redis", "tcp", Some("clusterset"), 2), SPLIT_STORE, false),
            (false, ("web", "http", None, 2), "it has not opted in", true),
            (
                false,
                ("web", "http", Some("clusterset"), 0),
                "no other cluster exports it",
                true,
            ),
        ] {
            let found = survival(shop(is_labelled, &[basket, service]));
            let causes = String::from_iter(found.services.iter().map(|item| item.why.as_str()));

            assert!(
                causes.starts_with(why) && causes.is_empty() == why.is_empty(),
                "{service:?}: {causes}"
            );
            assert_eq!(found.finding().is_some(), warns, "{service:?}");
        }
    }

    #[test]
    fn a_team_with_clusterset_names_gets_one_note() {
        let found = survival(shop(
            false,
            &[("web", "http", None, 2), ("redis", "tcp", None, 2)],
        ));
        let text = found.text().expect("a note");

        assert_eq!((found.finding(), text.lines().count()), (None, 1));
        assert!(
            text.contains("shop/web") && text.ends_with("the store shop/redis"),
            "{text}"
        );
    }
}
