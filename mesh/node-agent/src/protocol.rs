//! The messages between a pod and the node agent. Each side sends one JSON object and then ends its direction.

use serde::{Deserialize, Serialize};
use tombolo_capture::Exclusions;
use tombolo_clusterset::mesh::SIDECAR_UID;

/// Name of the abstract socket.
pub const SOCKET: &str = "tombolo-node-agent";

/// Largest message, bytes. The longest lists of exclusions need less than 5 KiB.
pub const MESSAGE_MAX: usize = 8 * 1024;

/// The request of a pod in node mode. It gets no answer until the pod may start.
pub const PROXY_REQUEST: &[u8] = br#"{"wait_for":"proxy"}"#;

/// Longest reason in an answer, characters. A reason may quote the request.
const REASON_MAX: usize = 400;

/// A pod in a user namespace has this many user ids. Their range on the node begins at a multiple of it.
const USERS_PER_POD: u32 = 1 << 16;

/// The lists of [`Exclusions`], as annotations write them. An agent refuses unknown fields, because its rules would ignore them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    outbound_ports: String,
    outbound_ranges: String,
    inbound_ports: String,
}

/// What the agent answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The pod has its rules.
    Redirected {
        /// What the kernel cannot do.
        warnings: Vec<String>,
    },
    /// The pod has no rules, for this reason.
    Refused(String),
}

impl Answer {
    /// A refusal whose reason has a limited length.
    #[must_use]
    pub fn refused(reason: &str) -> Self {
        Self::Refused(reason.chars().take(REASON_MAX).collect())
    }
}

/// Whether a process with this user id on the node may ask. Applications may not, because they could divert the connections of other
/// containers.
#[must_use]
pub fn may_ask(user: u32) -> bool {
    user % USERS_PER_POD == SIDECAR_UID
}

/// The request for rules with these exclusions.
///
/// # Errors
/// Never: the request has only texts.
pub fn encode(exclusions: &Exclusions) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&Request {
        outbound_ports: exclusions.outbound_ports.to_string(),
        outbound_ranges: exclusions.outbound_ranges.to_string(),
        inbound_ports: exclusions.inbound_ports.to_string(),
    })
}

/// The exclusions of a request.
///
/// # Errors
/// Why the request is invalid.
pub fn decode(request: &[u8]) -> Result<Exclusions, String> {
    if request.len() > MESSAGE_MAX {
        return Err(format!("the request has more than {MESSAGE_MAX} bytes"));
    }
    let request: Request = serde_json::from_slice(request).map_err(|error| {
        format!("the request is invalid; the node agent may be older than the sidecar: {error}")
    })?;
    Ok(Exclusions {
        outbound_ports: request.outbound_ports.parse()?,
        outbound_ranges: request.outbound_ranges.parse()?,
        inbound_ports: request.inbound_ports.parse()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_exclusions_fit_into_a_request() {
        let list = |entry: &str| vec![entry; 64].join(",");
        let exclusions = Exclusions {
            outbound_ports: list("10000-65535").parse().unwrap(),
            outbound_ranges: list("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff").parse().unwrap(),
            inbound_ports: list("65535").parse().unwrap(),
        };
        assert_eq!(decode(&encode(&exclusions).unwrap()), Ok(exclusions));
    }

    #[test]
    fn only_the_user_of_sidecars_may_ask_also_in_a_user_namespace() {
        assert_eq!(
            [7474, 3 * 65_536 + 7474, 0, 1000, 65_536].map(may_ask),
            [true, true, false, false, false]
        );
    }
}
