//! The protocol that a Service declares for a port.

use crate::model::endpoint::Protocol;
use crate::model::export::ServicePort;

/// What the Service says about a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppProtocol {
    /// HTTP/1, HTTP/2 or gRPC without TLS.
    Http,
    /// Any other protocol.
    Other,
    /// The port declares no known protocol.
    Unknown,
}

/// Reads `appProtocol`, or else the beginning of the port's name, as Istio and Gateway API do.
fn declared(port: &ServicePort) -> String {
    let word = match port.app_protocol.as_str() {
        "" => port.name.split('-').next().unwrap_or_default(),
        declared => declared,
    };
    word.to_ascii_lowercase()
}

/// Whether the port is declared as HTTP or gRPC.
#[must_use]
pub fn is_http(port: &ServicePort) -> bool {
    port.protocol == Protocol::Tcp && app_protocol(port) == AppProtocol::Http
}

/// Whether the port is declared as HTTP/2 or gRPC.
#[must_use]
pub fn is_http2(port: &ServicePort) -> bool {
    matches!(declared(port).as_str(), "http2" | "grpc" | "kubernetes.io/h2c")
}

/// The declared protocol of `port`.
#[must_use]
pub fn app_protocol(port: &ServicePort) -> AppProtocol {
    match declared(port).as_str() {
        "http" | "http2" | "grpc" | "kubernetes.io/h2c" | "kubernetes.io/ws" => AppProtocol::Http,
        "tcp" | "tls" | "https" | "kubernetes.io/wss" | "linkerd.io/opaque" | "linkerd.io/tcp" | "mongo"
        | "mysql" | "redis" | "postgres" | "postgresql" => AppProtocol::Other,
        _ => AppProtocol::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_tells_its_protocol() {
        let port = |name: &str, app_protocol: &str| ServicePort {
            name: name.to_owned(),
            protocol: crate::model::endpoint::Protocol::Tcp,
            port: 80,
            app_protocol: app_protocol.to_owned(),
        };
        let table = [
            ("http", "", AppProtocol::Http),
            ("grpc-web", "", AppProtocol::Http),
            ("tcp-db", "", AppProtocol::Other),
            ("web", "", AppProtocol::Unknown),
            ("", "", AppProtocol::Unknown),
            ("tcp", "http", AppProtocol::Http),
            ("http", "kubernetes.io/wss", AppProtocol::Other),
        ];
        for (name, app_protocol, expected) in table {
            assert_eq!(
                super::app_protocol(&port(name, app_protocol)),
                expected,
                "{name} {app_protocol}"
            );
        }
    }
}
