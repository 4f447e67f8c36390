//! The ports that a gateway or sidecar cannot serve, from its `/state`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;
use tombolo_clusterset::ServiceKey;
use tombolo_gateway::Transport;

use crate::operator::admin::get;

/// A port of an import without a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailedListener {
    /// `gateway` or `sidecar`.
    pub(crate) role: &'static str,
    pub(crate) service: ServiceKey,
    /// The service port.
    pub(crate) port: u16,
    /// `TCP` or `UDP`.
    pub(crate) protocol: String,
    /// The cause, and after a semicolon what to do.
    pub(crate) failure: String,
}

/// Exported ports whose last connections have all failed, each with the reason.
pub(crate) type RefusingPorts = BTreeMap<(ServiceKey, u16), String>;

/// The ports of one process that do not work.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ports {
    pub(crate) failed: Vec<FailedListener>,
    pub(crate) refusing: RefusingPorts,
    /// Only a gateway tells it.
    pub(crate) transport: Transport,
}

/// The part of `/state` that is needed.
#[derive(Deserialize)]
struct State {
    /// Null, or not there, until the role has started.
    #[serde(default)]
    listeners: Option<Vec<Listener>>,
    /// Only a gateway has them.
    #[serde(default)]
    refusing_ports: Vec<RefusingPort>,
    #[serde(default)]
    transport: Transport,
}

#[derive(Deserialize)]
struct RefusingPort {
    service: String,
    port: u16,
    reason: String,
}

#[derive(Deserialize)]
struct Listener {
    service: String,
    port: u16,
    protocol: String,
    failure: Option<String>,
}

/// Asks the `role` at `admin`.
///
/// # Errors
/// If it does not answer, or in a form that this version cannot read.
pub(crate) async fn ports(role: &'static str, admin: SocketAddr) -> Result<Ports, String> {
    let (_, state) = get(admin, "/state").await?;
    parse(role, &state).map_err(|error| format!("{admin}: {error}"))
}

pub(super) fn parse(role: &'static str, state: &str) -> Result<Ports, String> {
    let state: State = serde_json::from_str(state).map_err(|error| error.to_string())?;
    let failed = |listener: Listener| {
        let failure = listener.failure?;
        let service = ServiceKey::parse(&listener.service).map_err(|error| error.to_string());
        Some(service.map(|service| FailedListener {
            role,
            service,
            port: listener.port,
            protocol: listener.protocol,
            failure,
        }))
    };
    let refusing = |port: RefusingPort| {
        let service = ServiceKey::parse(&port.service).map_err(|error| error.to_string())?;
        Ok(((service, port.port), port.reason))
    };

    Ok(Ports {
        transport: state.transport,
        failed: state
            .listeners
            .into_iter()
            .flatten()
            .filter_map(failed)
            .collect::<Result<_, _>>()?,
        refusing: state
            .refusing_ports
            .into_iter()
            .map(refusing)
            .collect::<Result<_, String>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_with_a_failure_are_returned() {
        let state = r#"{"links": [], "listeners": [
            {"address": "127.11.64.1:80", "protocol": "TCP", "service": "shop/web", "port": 80, "endpoint": null, "failure": "permission denied; x"},
            {"address": "127.11.64.1:8080", "protocol": "TCP", "service": "shop/web", "port": 8080, "endpoint": null, "failure": null}]}"#;
        let failed = parse("gateway", state).expect("a state").failed;
        assert_eq!(failed.len(), 1);
        assert_eq!(
            (failed[0].port, failed[0].failure.as_str()),
            (80, "permission denied; x")
        );
        for starting in [r#"{"starting": true}"#, r#"{"listeners": null}"#] {
            assert_eq!(parse("sidecar", starting), Ok(Ports::default()));
        }
        assert!(parse("gateway", "<html>").is_err());
    }
}
