//! The TLS settings of a server in Istio's Gateway.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use tombolo_traffic::keys::{Authorities, ClientCheck};

use crate::document::Document;
use crate::gateway::ListenerTls;
use crate::secret::{add_revocation_lists, read_authorities, read_key_pair};
use crate::tls_offer::TlsOffer;

/// The files of the two Secrets that Istio mounts into the pods of an ingress gateway.
const MOUNTED_CERTIFICATE: &str = "/etc/istio/ingressgateway-certs/tls.crt";
const MOUNTED_KEY: &str = "/etc/istio/ingressgateway-certs/tls.key";
const MOUNTED_SECRET: &str = "istio-ingressgateway-certs";
const MOUNTED_AUTHORITIES: &str = "/etc/istio/ingressgateway-ca-certs/ca.crt";
const MOUNTED_AUTHORITIES_SECRET: &str = "istio-ingressgateway-ca-certs";

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Tls {
    pub(super) https_redirect: bool,
    pub(super) mode: Option<String>,
    credential_name: Option<String>,
    server_certificate: Option<String>,
    private_key: Option<String>,
    ca_certificates: Option<String>,
    min_protocol_version: Option<String>,
    max_protocol_version: Option<String>,
    cipher_suites: Option<Vec<String>>,
    #[serde(flatten)]
    pub(super) others: BTreeMap<String, Value>,
}

impl Tls {
    /// The settings of the listener. `find` gives a Secret of the ingress gateway by its name.
    pub(super) fn read<'d>(
        &self,
        find: impl Fn(&str) -> Result<&'d Document, String>,
    ) -> Result<ListenerTls, String> {
        if let Some(name) = self.others.keys().next() {
            return Err(format!("the edge cannot apply tls.{name}"));
        }

        let offer = TlsOffer::read(
            self.min_protocol_version.as_deref(),
            self.max_protocol_version.as_deref(),
            self.cipher_suites.as_deref().unwrap_or_default(),
        )?;

        let is_mutual = match self.mode.as_deref() {
            Some("SIMPLE") => false,
            Some("MUTUAL") => true,
            _ => return Err("the edge has only the TLS modes SIMPLE, MUTUAL and PASSTHROUGH".to_owned()),
        };

        let secret = find(self.secret_name()?)?;
        let authorities = is_mutual.then(|| self.authorities(secret, &find)).transpose()?;
        Ok(ListenerTls {
            keys: vec![read_key_pair(secret)?],
            clients: authorities.map(|authorities| ClientCheck {
                authorities,
                accepts_any: false,
            }),
            offer,
        })
    }

    /// Whether a client that completes the handshake of one server would also complete that of the `other`.
    pub(super) fn asks_the_same_as(&self, other: &Self) -> bool {
        let demands = |tls: &Self| {
            let mode = tls.mode.as_deref().unwrap_or("PASSTHROUGH");
            let authorities = (mode != "SIMPLE").then_some([&tls.credential_name, &tls.ca_certificates]);
            let versions = [&tls.min_protocol_version, &tls.max_protocol_version];
            json!([mode, authorities, versions, tls.cipher_suites, tls.others])
        };

        demands(self) == demands(other)
    }

    /// As in Istio, files count only without `credentialName`.
    fn secret_name(&self) -> Result<&str, String> {
        if let Some(name) = &self.credential_name {
            return Ok(name);
        }

        match (self.server_certificate.as_deref(), self.private_key.as_deref()) {
            (Some(MOUNTED_CERTIFICATE), Some(MOUNTED_KEY)) => Ok(MOUNTED_SECRET),
            (None, None) => Err("it has no certificate; name a Secret in tls.credentialName".to_owned()),
            _ => Err(unknown_file("serverCertificate or tls.privateKey")),
        }
    }

    fn authorities<'d>(
        &self,
        secret: &Document,
        find: impl Fn(&str) -> Result<&'d Document, String>,
    ) -> Result<Authorities, String> {
        let Some(name) = &self.credential_name else {
            return match self.ca_certificates.as_deref() {
                Some(MOUNTED_AUTHORITIES) => read_authorities(&[find(MOUNTED_AUTHORITIES_SECRET)?]),
                _ => Err(unknown_file("caCertificates")),
            };
        };

        match find(&format!("{name}-cacert")) {
            Ok(separate) => add_revocation_lists(read_authorities(&[separate])?, secret),
            Err(_) => read_authorities(&[secret]),
        }
    }
}

fn unknown_file(field: &str) -> String {
    format!(
        "the edge does not have the file of tls.{field}; put the files into a Secret as tls.crt, tls.key and ca.crt, and name it in \
         tls.credentialName"
    )
}
