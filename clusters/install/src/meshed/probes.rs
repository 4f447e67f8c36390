//! Requests of the kubelet that sidecars before 0.5 refuse under strict mTLS: those with HTTPS, and those after a redirect.

use k8s_openapi::api::core::v1::Event;
use tombolo_clusterset::mesh::EXCLUDE_INBOUND_PORTS;

use super::http_probe::HttpProbe;
use super::modes::{Mtls, PortMode};
use super::pod::PodFacts;
use crate::versions::Release;

/// Sidecars of this release or a later one answer all probes.
const ANSWERS_ALL_SINCE: Release = Release::new(0, 5, 0);

/// Reason of the kubelet's events about failed probes.
pub const EVENT_REASON: &str = "Unhealthy";

/// What is to say about the probes of a pod, each as a sentence.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Review {
    /// Probes that fail now.
    pub(super) failing: Vec<String>,
    /// Probes that will fail once mTLS is strict.
    pub(super) at_risk: Vec<String>,
}

/// Reviews the probes of `pod`, whose ports have `modes`. `events` are those of its namespace with [`EVENT_REASON`].
pub(super) fn review(pod: &PodFacts, modes: &[PortMode], events: &[Event]) -> Review {
    let mut review = Review::default();
    let release = pod
        .sidecar
        .as_ref()
        .and_then(|sidecar| Release::parse(&sidecar.version));
    if release.is_some_and(|release| release >= ANSWERS_ALL_SINCE) {
        return review;
    }

    for probe in &pod.probes {
        let HttpProbe {
            container,
            field,
            port,
            is_https,
        } = probe;
        let mode = modes.iter().find(|mode| mode.port == Some(*port));
        let what = format!("the {field} of the container {container}");
        let exclude = format!(
            "upgrade the sidecar, or add port {port} to the annotation {}",
            EXCLUDE_INBOUND_PORTS.annotation
        );
        match (mode.map(|mode| mode.mtls), is_https) {
            (Some(Mtls::Strict), true) => review
                .failing
                .push(format!("{what} uses HTTPS, which strict mTLS refuses; {exclude}")),
            (Some(Mtls::Permissive), true) => review.at_risk.push(format!(
                "{what} uses HTTPS, which strict mTLS will refuse; {exclude}"
            )),
            (Some(Mtls::Strict), false)
                if !pod.is_ready && events.iter().any(|event| probe.got_403(pod, event)) =>
            {
                review.failing.push(format!(
                    "{what} gets 403. If its path redirects, strict mTLS refuses the second request; upgrade the sidecar, or probe the path to which it leads"
                ));
            }
            _ => {}
        }
    }
    review
}

impl HttpProbe {
    /// Whether `event` says so, as in "Readiness probe failed: HTTP probe failed with statuscode: 403".
    fn got_403(&self, pod: &PodFacts, event: &Event) -> bool {
        let about = &event.involved_object;
        let message = event.message.as_deref().unwrap_or_default().to_lowercase();
        about.name.as_ref() == Some(&pod.name)
            && about
                .field_path
                .as_ref()
                .is_some_and(|path| path.ends_with(&format!("{{{}}}", self.container)))
            && message.starts_with(self.field.trim_end_matches("Probe"))
            && message.contains("statuscode: 403")
    }
}
