//! The state of a pod whose proxy the node agent runs.

use tombolo_clusterset::mesh::node_mode::ProxyStatus;

use super::State;
use super::pod::NodeFacts;
use super::request::Request;

const UNREPORTED: &str = "waits for a node, or for the node agent that `tombolo join --node-mode` installs";
const UNREQUESTED: &str = "is leaving the mesh, unless the value of the label tombolo.io/mesh is misspelt; if node mode was removed, replace the pod";
const WITHOUT_INIT_CONTAINER: &str = "joined while running, so it is unprotected after a reboot until the node agent starts; replace the pod when convenient";

impl NodeFacts {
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
                version: "0.8.0".to_owned(),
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
