//! Summarises the status of a pod.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, Pod};

/// Waiting reasons of the kubelet that need a change by the user. The kubelet retries, but waiting does not
/// help.
const PERMANENT_REASONS: [&str; 6] = [
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
];

/// Precedes the message of a container that has failed.
const LAST_ERROR: &str = "last error: ";

/// State of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodState {
    /// Starting or waiting, with the reason (may be empty).
    Waiting(String),
    /// Cannot start without a change by the user.
    Stuck(String),
    /// All containers are ready.
    Ready,
    /// All containers succeeded; has the termination message.
    Succeeded(String),
    /// A container failed; has the termination message or the reason.
    Failed(String),
}

/// Summarises the status of `pod`.
#[must_use]
pub fn pod_state(pod: &Pod) -> PodState {
    let Some(status) = &pod.status else {
        return PodState::Waiting("not scheduled yet".to_owned());
    };
    let containers = status.container_statuses.as_deref().unwrap_or_default();
    match status.phase.as_deref() {
        Some("Succeeded") => return PodState::Succeeded(termination_message(containers)),
        Some("Failed") => {
            let message = termination_message(containers);
            let reason = [status.reason.as_deref(), status.message.as_deref()]
                .into_iter()
                .flatten();
            let reason = reason.collect::<Vec<_>>().join(": ");
            return PodState::Failed(if message.is_empty() { reason } else { message });
        }
        _ => {}
    }
    let init_containers = status.init_container_statuses.iter().flatten();
    for container in init_containers.chain(containers) {
        // The kubelet shows this state between two attempts.
        if let Some(message) = error_in(container.state.as_ref()) {
            return PodState::Waiting(format!("container {}: {LAST_ERROR}{message}", container.name));
        }
        let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
        if let Some(waiting) = waiting {
            let reason = waiting.reason.clone().unwrap_or_default();
            let message = waiting.message.as_deref().unwrap_or_default();
            let text = format!("container {}: {reason} {message}", container.name);
            let text = text.trim().to_owned();
            if PERMANENT_REASONS.contains(&reason.as_str()) {
                return PodState::Stuck(text);
            }
            // The error of the previous attempt is more useful than the back-off time.
            return PodState::Waiting(match error_in(container.last_state.as_ref()) {
                Some(message) => format!("container {}: {reason}; {LAST_ERROR}{message}", container.name),
                None => text,
            });
        }
    }
    let condition = |wanted: &str| {
        let conditions = status.conditions.as_deref().unwrap_or_default();
        conditions.iter().find(|condition| condition.type_ == wanted)
    };
    if let Some(unscheduled) = condition("PodScheduled").filter(|condition| condition.status == "False") {
        let message = unscheduled.message.clone().unwrap_or_default();
        return PodState::Waiting(format!("not scheduled: {message}"));
    }
    if condition("Ready").is_some_and(|condition| condition.status == "True") {
        return PodState::Ready;
    }
    let unready: Vec<&str> = containers
        .iter()
        .filter(|container| !container.ready)
        .map(|container| container.name.as_str())
        .collect();
    PodState::Waiting(match unready.as_slice() {
        [] => "starting".to_owned(),
        names => format!("not ready yet: {}", names.join(", ")),
    })
}

/// Whether a container of `pod` has failed, and waits for its next attempt.
pub(crate) fn is_restarting(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };

    let lists = [&status.init_container_statuses, &status.container_statuses];
    lists.into_iter().flatten().flatten().any(|container| {
        let state = container.state.as_ref();
        let is_waiting = state.is_some_and(|state| state.waiting.is_some());
        error_in(state).is_some() || (is_waiting && error_in(container.last_state.as_ref()).is_some())
    })
}

fn termination_message(containers: &[ContainerStatus]) -> String {
    let message_of =
        |container: &ContainerStatus| container.state.as_ref()?.terminated.as_ref()?.message.clone();
    containers.iter().find_map(message_of).unwrap_or_default()
}

/// The last line of the message of a container that has failed.
fn error_in(state: Option<&ContainerState>) -> Option<&str> {
    let failed = state?.terminated.as_ref().filter(|ended| ended.exit_code != 0)?;
    failed.message.as_deref()?.trim().lines().last()
}

/// Whether a container keeps failing. One that leaves no termination message, as CoreDNS does, is noticed too.
fn crashes(pod: &Pod) -> bool {
    let mut containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    containers.any(|container| {
        let state = container.state.clone().unwrap_or_default();
        let is_backing_off = state
            .waiting
            .is_some_and(|why| why.reason.as_deref() == Some("CrashLoopBackOff"));
        is_backing_off
            || (container.restart_count > 0 && state.terminated.is_some_and(|end| end.exit_code == 1))
    })
}

/// Why `pod` will not work by itself. None if it works, or is still starting.
pub(crate) fn failure(pod: &Pod) -> Option<String> {
    match pod_state(pod) {
        PodState::Waiting(why) if is_restarting(pod) => Some(why),
        PodState::Waiting(_) if crashes(pod) => Some("a container keeps crashing".to_owned()),
        PodState::Stuck(why) | PodState::Failed(why) => Some(why),
        PodState::Waiting(_) | PodState::Ready | PodState::Succeeded(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_failed_init_container_is_named_instead_of_those_that_wait_for_it() {
        let container = |name: &str, state| json!({"name": name, "ready": false, "image": "", "imageID": "", "restartCount": 1, "state": state});
        let pod = json!({"status": {"phase": "Pending", "initContainerStatuses": [
            container("rules", json!({"terminated": {"exitCode": 1, "message": "no nftables\n"}})),
            container("sidecar", json!({"waiting": {"reason": "PodInitializing"}})),
        ]}});
        let expected = PodState::Waiting("container rules: last error: no nftables".to_owned());
        assert_eq!(pod_state(&serde_json::from_value(pod).unwrap()), expected);
    }

    #[test]
    fn status_is_summarised() {
        let waiting = |reason: &str| json!([{"name": "agent", "ready": false, "image": "", "imageID": "", "restartCount": 0, "state": {"waiting": {"reason": reason, "message": "said the kubelet"}}}]);
        let message_of = |message: &str| json!([{"name": "probe", "ready": false, "image": "", "imageID": "", "restartCount": 0, "state": {"terminated": {"exitCode": 0, "message": message}}}]);
        let crashed = json!([{"name": "agent", "ready": false, "image": "", "imageID": "", "restartCount": 2,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": "first\nerror: no token\n"}}}]);
        let table = [
            (json!(null), PodState::Waiting("not scheduled yet".into())),
            (
                json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]}),
                PodState::Waiting("not scheduled: 0/1 nodes".into()),
            ),
            (
                json!({"phase": "Pending", "containerStatuses": waiting("ContainerCreating")}),
                PodState::Waiting("container agent: ContainerCreating said the kubelet".into()),
            ),
            (
                json!({"phase": "Pending", "containerStatuses": waiting("ImagePullBackOff")}),
                PodState::Stuck("container agent: ImagePullBackOff said the kubelet".into()),
            ),
            (
                json!({"phase": "Pending", "initContainerStatuses": waiting("ImagePullBackOff"), "containerStatuses": waiting("PodInitializing")}),
                PodState::Stuck("container agent: ImagePullBackOff said the kubelet".into()),
            ),
            (
                json!({"phase": "Running", "containerStatuses": crashed}),
                PodState::Waiting("container agent: CrashLoopBackOff; last error: error: no token".into()),
            ),
            (
                json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}),
                PodState::Ready,
            ),
            (
                json!({"phase": "Running", "containerStatuses": [{"name": "dns", "ready": false, "image": "", "imageID": "", "restartCount": 0}]}),
                PodState::Waiting("not ready yet: dns".into()),
            ),
            (
                json!({"phase": "Succeeded", "containerStatuses": message_of("{}")}),
                PodState::Succeeded("{}".into()),
            ),
            (
                json!({"phase": "Failed", "reason": "DeadlineExceeded", "message": "too slow"}),
                PodState::Failed("DeadlineExceeded: too slow".into()),
            ),
        ];
        for (status, expected) in table {
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap();
            assert_eq!(pod_state(&pod), expected, "{status}");
        }
    }

    #[test]
    fn a_crash_without_a_message_is_a_failure() {
        let fails = |state| {
            let container = json!({"name": "coredns", "image": "", "imageID": "", "ready": false, "restartCount": 1, "state": state});
            let pod = json!({"status": {"phase": "Running", "containerStatuses": [container]}});
            failure(&serde_json::from_value(pod).unwrap()).is_some()
        };

        assert!(fails(json!({"waiting": {"reason": "CrashLoopBackOff"}})));
        assert!(fails(json!({"terminated": {"exitCode": 1}})));
        assert!(
            !fails(json!({"terminated": {"exitCode": 255}})),
            "its node has restarted"
        );
        assert!(!fails(json!({"running": {}})));
    }
}
