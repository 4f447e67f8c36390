//! The state of a pod whose proxy the node agent runs.

use k8s_openapi::api::core::v1::Pod;
use tombolo_clusterset::node_mode::{ProxyStatus, STATUS_ANNOTATION};
use tombolo_injection::parts::RULES;

use super::State;
use super::pod::Sidecar;
use super::request::Request;

const UNREPORTED: &str = "waits for a node, or for the node agent that `tombolo join --node-mode` installs";
const UNREQUESTED: &str = "is leaving the mesh, unless the value of the label tombolo.io/mesh is misspelt; if node mode was removed, replace the pod";
const WITHOUT_INIT_CONTAINER: &str = "joined while running, so it is unprotected after a reboot until the node agent starts; replace the pod when convenient";

/// What a pod without a sidecar container has of node mode.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// What its node agent has reported.
    pub status: Option<ProxyStatus>,
    /// Whether its applications wait for the proxy when they start.
    pub has_init_container: bool,
}

impl NodeFacts {
    pub(super) fn read(pod: &Pod) -> Self {
        let status = pod
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(STATUS_ANNOTATION));
        let mut init_containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.init_containers.iter().flatten());

        Self {
            status: status.and_then(|status| serde_json::from_str(status).ok()),
            has_init_container: init_containers.any(|container| container.name == RULES),
        }
    }

    pub(super) fn proxy(&self) -> Option<Sidecar> {
        let status = self.status.as_ref()?;
        Some(Sidecar {
            version: status.label()?.to_owned(),
            waits_for: status.problem().map(str::to_owned),
        })
    }

    pub(super) fn describe(&self, request: Request) -> (State, String) {
        // The owner of a pod can write its annotation.
        let printable = |text: &str| text.replace(char::is_control, " ");
        let wants_sidecar =
            !request.is_for_node_mode() && matches!(request, Request::ByPod | Request::ByNamespace(_));
        let is_leaving = !request.is_for_node_mode() && !wants_sidecar;

        let plain = match &self.status {
            None => return (State::Starting, UNREPORTED.to_owned()),
            Some(ProxyStatus::NotJoined { reason }) => {
                return (State::Missing, format!("cannot join: {}", printable(reason)));
            }
            Some(ProxyStatus::Joined {
                problem: Some(problem),
                ..
            }) => return (State::Starting, printable(problem)),
            Some(ProxyStatus::Joined {
                tolerates_plain_callers: true,
                ..
            }) if !is_leaving => {
                return (
                    State::Starting,
                    "has just joined, so plain callers still pass its policies".to_owned(),
                );
            }
            Some(ProxyStatus::Joined {
                plain_connections, ..
            }) if !is_leaving => *plain_connections,
            Some(ProxyStatus::Joined { .. }) => return (State::Starting, UNREQUESTED.to_owned()),
            Some(ProxyStatus::Leaving) => return (State::Starting, "is leaving the mesh".to_owned()),
        };

        let mut notes = Vec::new();
        notes.extend((plain > 0).then(|| format!("plain connections from before it joined: {plain}")));
        notes.extend((!self.has_init_container).then(|| WITHOUT_INIT_CONTAINER.to_owned()));
        let state = if notes.is_empty() {
            State::Ready
        } else {
            State::Partial
        };

        notes.extend(
            wants_sidecar
                .then(|| "a label requests a sidecar container; restart the pod to get it".to_owned()),
        );
        (state, notes.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_nothing_can_pass_by_is_ready() {
        for (has_init_container, plain_connections, expected) in [
            (true, 0, State::Ready),
            (true, 1, State::Partial),
            (false, 0, State::Partial),
        ] {
            let status = Some(ProxyStatus::Joined {
                version: "0.5.0".to_owned(),
                plain_connections,
                tolerates_plain_callers: false,
                problem: None,
            });
            let facts = NodeFacts {
                status,
                has_init_container,
            };

            assert_eq!(facts.describe(Request::NodeModeByPod).0, expected);
            assert!(facts.describe(Request::Nobody).0.is_pending());
        }
    }
}
