//! `spec.tls` of a Gateway: the check of clients, and its own certificate for backends.

use serde::Deserialize;
use tombolo_traffic::keys::{ClientCheck, KeyPair};

use crate::document::Document;
use crate::references::{Reference, References};
use crate::review::Fault;
use crate::secret::{resolve_authorities, resolve_key_pair};

/// Unknown fields are refused, because a misspelt one would let all clients in.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GatewayTls {
    frontend: Frontend,
    backend: Backend,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Frontend {
    default: Settings,
    per_port: Vec<OfPort>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OfPort {
    port: u16,
    tls: Settings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    validation: Option<Validation>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Validation {
    ca_certificate_refs: Vec<Reference>,
    #[serde(default)]
    mode: Mode,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
enum Mode {
    #[default]
    AllowValidOnly,
    AllowInsecureFallback,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Backend {
    client_certificate_ref: Option<Reference>,
}

impl GatewayTls {
    /// The check of clients at `port`.
    pub(super) fn clients(
        &self,
        port: u16,
        gateway: &Document,
        references: &References<'_>,
    ) -> Result<Option<ClientCheck>, Fault> {
        let own = self.frontend.per_port.iter().find(|one| one.port == port);
        let Some(validation) = &own.map_or(&self.frontend.default, |own| &own.tls).validation else {
            return Ok(None);
        };
        let named = &validation.ca_certificate_refs;
        let authorities = resolve_authorities(gateway, named, references, "InvalidCACertificateKind")?;
        Ok(Some(ClientCheck {
            authorities,
            accepts_any: validation.mode == Mode::AllowInsecureFallback,
        }))
    }

    pub(super) fn accepts_any_client(&self) -> bool {
        let of_ports = self.frontend.per_port.iter().map(|one| &one.tls);
        let all = of_ports.chain([&self.frontend.default]);
        all.filter_map(|settings| settings.validation.as_ref())
            .any(|validation| validation.mode == Mode::AllowInsecureFallback)
    }

    /// The certificate that backends get.
    pub(super) fn client(
        &self,
        gateway: &Document,
        references: &References<'_>,
    ) -> Result<Option<KeyPair>, Fault> {
        let named = self.backend.client_certificate_ref.as_ref();
        let resolve = |named| resolve_key_pair(gateway, named, references, "InvalidClientCertificateRef");
        named.map(resolve).transpose()
    }
}
