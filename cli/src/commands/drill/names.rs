//! Which names of its service a drill has tested, and which callers it could not move. Pure.

use anyhow::Result;
use serde::Serialize;
use tombolo_clusterset::{ClusterId, Drill, shortened_list};

use crate::operator::applications::WithCallers;

/// Most pods in one sentence.
const NAMED_MAX: usize = 5;

/// A part of the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Names {
    /// The name that the drill's own calls use.
    tested: String,
    /// Whether the Service's own name fails over; null if that is unknown, or if there is no such Service.
    own_name_fails_over: Option<bool>,
    /// The pods of its namespace whose calls to the own name the drill could not move.
    unmoved_pods: Vec<String>,
    /// The same as sentences.
    pub(super) notes: Vec<String>,
    /// Why the drill proves nothing about the application, unless it has judged real calls.
    #[serde(skip)]
    pub(super) doubt: Option<&'static str>,
}

/// The cluster whose callers lose their local pods, or else the calling one.
pub(super) fn calling_cluster(drill: &Drill) -> &ClusterId {
    if drill.kind.properties().stops_service {
        &drill.target
    } else {
        &drill.from
    }
}

impl Names {
    /// Whether the command has seen that the drill moves all callers of the own name in its namespace.
    pub(super) fn covers_all_pods(&self) -> bool {
        self.own_name_fails_over == Some(true) && self.unmoved_pods.is_empty()
    }

    /// `read` has the application in the [`calling_cluster`]. None outside Kubernetes, where only the edge calls own names.
    pub(super) fn of(drill: &Drill, read: Option<Result<Vec<WithCallers>>>) -> Self {
        let key = &drill.service;
        let cluster = calling_cluster(drill);
        let tested = format!("{}.{}.svc.clusterset.local", key.name, key.namespace);
        let mut names = Self {
            notes: vec![format!("tested: {tested}")],
            own_name_fails_over: None,
            unmoved_pods: Vec::new(),
            doubt: None,
            tested,
        };

        let applications = match read {
            None => return names,
            Some(Ok(applications)) => applications,
            Some(Err(error)) => {
                names.notes.push(format!(
                    "not checked: whether the own name {} fails over; {error:#}",
                    key.name
                ));
                return names;
            }
        };
        let found = applications.into_iter().find_map(|(application, pods)| {
            Some((
                application.services.into_iter().find(|one| one.key() == key)?,
                pods,
            ))
        });
        let Some((service, pods)) = found else {
            return names;
        };

        let own = format!("the own name {} in {cluster}", key.name);
        let gap = service.gap();
        names.own_name_fails_over = Some(gap.is_none());
        if drill.kind.properties().stops_service {
            names.doubt = match gap {
                Some(_) if service.manifest.is_in_labelled_namespace => Some(
                    "the namespace has the label for failover, but the own name of this Service does not fail over",
                ),
                None if drill.http_get.is_none() => Some(
                    "the drill has moved no real call, and its own calls only connect; pass --http-get, or let callers with a sidecar call it",
                ),
                _ => None,
            };
        }
        names.notes.push(match gap {
            Some(gap) => format!("not tested: {own}. It does not fail over, because {}; {}", gap.why, gap.step),
            None if !drill.kind.properties().stops_service => {
                format!("not tested: {own}. It fails over by tombolo.io/failover; --kind service-down tests that")
            }
            None => {
                let such_as = if pods.is_empty() {
                    format!("in other namespaces than {}", key.namespace)
                } else {
                    format!("such as {}", shortened_list(&pods, NAMED_MAX))
                };
                names.unmoved_pods = pods;
                format!(
                    "{own} fails over by tombolo.io/failover; the drill covers its callers with a sidecar or in node mode\n\
                     not tested: its other callers, {such_as}. They move only when no local pod is ready"
                )
            }
        });
        names
    }
}
