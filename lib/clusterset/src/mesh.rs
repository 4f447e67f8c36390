//! What the parts of the service mesh share. This file has the names and settings of the injected sidecar.
//!
//! [`sidecar_settings`], [`confirmation`] and [`node_mode`] are their messages. [`calls`], [`edges`] and [`egress`] are their counts.

pub mod calls;
pub mod confirmation;
pub mod edges;
pub mod egress;
pub mod node_mode;
pub mod sidecar_settings;

pub use crate::model::endpoint::SIDECAR_LABEL;
use crate::model::endpoint::{EXCLUDED_PORTS_LABEL, Endpoint};

/// Label of namespaces and pods: `enabled` requests a sidecar. `disabled` on a pod excepts it from its namespace.
pub const MESH_LABEL: &str = "tombolo.io/mesh";

/// Value of [`MESH_LABEL`] that requests a sidecar.
pub const ENABLED: &str = "enabled";

/// Value of [`MESH_LABEL`] that excepts a pod.
pub const DISABLED: &str = "disabled";

/// Audience of the service account tokens with which pods identify themselves.
pub const TOKEN_AUDIENCE: &str = "mesh.tombolo.io";

/// ConfigMap in Tombolo's namespace with the [settings](crate::mesh::sidecar_settings) of the cluster, as JSON in the key [`SETTINGS_KEY`].
pub const SETTINGS_CONFIG_MAP: &str = "tombolo-sidecars";

/// Key in [`SETTINGS_CONFIG_MAP`].
pub const SETTINGS_KEY: &str = "settings.json";

/// Environment variable with the [settings](crate::mesh::sidecar_settings) of a sidecar in a pod.
pub const SETTINGS_VARIABLE: &str = "TOMBOLO_SIDECAR_SETTINGS";

/// Service in Tombolo's namespace from which sidecars get certificates and configuration.
pub const MESH_SERVICE: &str = "tombolo-mesh";

/// Port of [`MESH_SERVICE`] and of the processes behind it.
pub const MESH_PORT: u16 = 7450;

/// Admin port of these processes.
pub const MESH_ADMIN_PORT: u16 = 7452;

/// Port of this cluster's gateways for tunnels. They run in the pods behind [`MESH_SERVICE`].
pub const GATEWAY_PORT: u16 = 7443;
/// Port of [`MESH_SERVICE`] and of the processes behind it at which the API server asks about new pods. GKE lets control planes
/// connect to pods at the ports 443 and 10250 only.
pub const WEBHOOK_PORT: u16 = 10250;

/// Port to which the pod's outgoing connections are redirected.
pub const OUTBOUND_PORT: u16 = 7446;

/// Port to which the pod's incoming connections are redirected.
pub const INBOUND_PORT: u16 = 7447;

/// Port of a sidecar in a pod for `/livez`, `/readyz`, `/metrics` and `/state`.
pub const SIDECAR_ADMIN_PORT: u16 = 7448;

/// User and group id of sidecars in pods. Connections of this user are not redirected, so no application may use it.
pub const SIDECAR_UID: u32 = 7474;

/// The rules of a pod swap source and destination of the sidecar's connections with this `SO_PRIORITY`. So the application sees the
/// address of its caller. Priorities up to 6 need no capability.
pub const SWAP_PRIORITY: u8 = 5;

/// They also flip these bits of the destination port. Otherwise connection tracking could mistake such a connection for a real one to the
/// same port of the caller.
pub const SWAP_PORT_MASK: u16 = 0xffff;

/// The application sees this address where the rules cannot give it that of its caller. No interface has it, so a server does not take the
/// caller for its own host. Istio uses the same one.
pub const STAND_IN_V4: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 6);

/// The same for IPv6. The pod has only a local route for it.
pub const STAND_IN_V6: std::net::Ipv6Addr = std::net::Ipv6Addr::new(0, 0, 0, 0, 0, 0, 0, 6);

/// When the sidecar dials an address with this `SO_PRIORITY`, the rules refuse the application's connections to it for
/// [`REFUSAL_LIFE_MS`]. They refuse this dial too, so it never leaves the pod.
pub const REFUSE_PRIORITY: u8 = 6;

/// A dial with this priority ends that refusal.
pub const ACCEPT_PRIORITY: u8 = 4;

/// A refusal ends by itself, in case its sidecar has ended. The sidecar renews it after each probe.
pub const REFUSAL_LIFE_MS: u64 = 10_000;

/// An annotation of a pod that a container of the mesh gets as an environment variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodSetting {
    /// Name of the annotation.
    pub annotation: &'static str,
    /// Name of the environment variable.
    pub variable: &'static str,
}

/// Ports of other hosts to which the pod connects without its sidecar, such as `25,3000-3100`.
pub const EXCLUDE_OUTBOUND_PORTS: PodSetting = PodSetting {
    annotation: "tombolo.io/exclude-outbound-ports",
    variable: "TOMBOLO_EXCLUDE_OUTBOUND_PORTS",
};

/// Address ranges to which the pod connects without its sidecar, such as `10.1.0.0/16,fd00::/8`.
pub const EXCLUDE_OUTBOUND_RANGES: PodSetting = PodSetting {
    annotation: "tombolo.io/exclude-outbound-ranges",
    variable: "TOMBOLO_EXCLUDE_OUTBOUND_RANGES",
};

/// Ports of the pod that others reach without its sidecar.
pub const EXCLUDE_INBOUND_PORTS: PodSetting = PodSetting {
    annotation: EXCLUDED_PORTS_LABEL,
    variable: "TOMBOLO_EXCLUDE_INBOUND_PORTS",
};

/// The worker threads of the pod's sidecar.
pub const WORKERS: PodSetting = PodSetting {
    annotation: "tombolo.io/sidecar-workers",
    variable: "TOMBOLO_WORKERS",
};

/// CPU request of the pod's sidecar.
pub const CPU_ANNOTATION: &str = "tombolo.io/sidecar-cpu";

/// Memory request of the pod's sidecar.
pub const MEMORY_ANNOTATION: &str = "tombolo.io/sidecar-memory";

/// CPU limit of the pod's sidecar.
pub const CPU_LIMIT_ANNOTATION: &str = "tombolo.io/sidecar-cpu-limit";

/// Memory limit of the pod's sidecar.
pub const MEMORY_LIMIT_ANNOTATION: &str = "tombolo.io/sidecar-memory-limit";

/// Environment variable with the requests that the kubelet sends to the pod: one `PORT`, `PORT PATH` or `PORT/https PATH` per
/// line. They come from probes and lifecycle hooks, and have no mTLS even where callers must use it.
pub const PROBES_VARIABLE: &str = "TOMBOLO_PROBES";

/// Start of the paths at [`SIDECAR_ADMIN_PORT`] that replace probes of type `tcpSocket`. The port follows. On kernels without the module
/// `nft_socket`, the sidecar accepts connections to closed ports too, so the original probes would always succeed.
pub const TCP_PROBE_PATH: &str = "/tcp/";

/// Annotation of a pod. The value `false` keeps its probes of type `tcpSocket`: see [`TCP_PROBE_PATH`].
pub const REWRITE_TCP_PROBES_ANNOTATION: &str = "tombolo.io/rewrite-tcp-probes";

impl Endpoint {
    /// Whether `port` is behind a sidecar and must be called with mTLS. The agent adds [`EXCLUDE_INBOUND_PORTS`] to the labels.
    #[must_use]
    pub fn needs_mtls(&self, port: u16) -> bool {
        let excluded = self.labels.get(EXCLUDE_INBOUND_PORTS.annotation);
        self.labels.contains_key(SIDECAR_LABEL)
            && port != SIDECAR_ADMIN_PORT
            && !excluded.is_some_and(|list| contains_port(list, port))
    }
}

/// Whether a list such as `25,3000-3100` contains `port`.
#[must_use]
pub fn contains_port(list: &str, port: u16) -> bool {
    list.split(',').any(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let number = |text: &str| text.trim().parse::<u16>().ok();
        number(first)
            .zip(number(last))
            .is_some_and(|(first, last)| (first..=last).contains(&port))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixtures::endpoint;

    #[test]
    fn excluded_ports_and_pods_without_a_sidecar_are_called_in_plain_text() {
        let mut pod = endpoint("10.1.0.7", "");
        assert!(!pod.needs_mtls(80));
        Arc::make_mut(&mut pod.labels).insert(SIDECAR_LABEL.to_owned(), "0.8.0".to_owned());
        assert!(pod.needs_mtls(80));
        assert!(
            !pod.needs_mtls(SIDECAR_ADMIN_PORT),
            "metrics are read without mTLS"
        );
        Arc::make_mut(&mut pod.labels).insert(
            EXCLUDE_INBOUND_PORTS.annotation.to_owned(),
            "25, 3000-3100".to_owned(),
        );
        for (port, expected) in [
            (25, false),
            (26, true),
            (3000, false),
            (3100, false),
            (3101, true),
        ] {
            assert_eq!(pod.needs_mtls(port), expected, "{port}");
        }
    }
}
