//! The TLS settings of a DestinationRule. Requests fail if sidecars cannot give the trust that a rule asks for.

use std::sync::Arc;

use tombolo_clusterset::model::foreign::ForeignId;
use tombolo_traffic::hosts::{Host, external_name};
use tombolo_traffic::model::{Credential, HostKeys, HostTrust, Tls as Origination};

use crate::finding::{Findings, Severity};
use crate::kinds::service_entry::can_check;
use crate::schema::{Shape, declare_fields, ignored};

/// Values of `caCertificates` that mean the public authorities, which sidecars trust.
const PUBLIC_AUTHORITIES: [&str; 3] = ["", "system", "/etc/ssl/certs/ca-certificates.crt"];

/// Longest path of a file, as in Linux.
const PATH_MAX: usize = 4096;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct Tls {
        mode: Option<String> = Shape::Word(&["DISABLE", "SIMPLE", "MUTUAL", "ISTIO_MUTUAL"]),
        sni: Option<String> = Shape::Name,
        subject_alt_names: Vec<String>,
        ca_certificates: String,
        ca_crl: String,
        credential_name: String,
        ca_cert_credential_name: String,
        client_certificate: String => mistakes_are(Severity::Warning),
        private_key: String => mistakes_are(Severity::Warning),
        + ignored("insecureSkipVerify", "sidecars always check the certificate"),
    }
}

/// What a policy is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope<'h> {
    /// Services of a cluster.
    Service,
    /// This host outside the clusterset.
    External(&'h str),
    /// `NAME.NAMESPACE`, which is one or the other.
    Either(&'h str),
    Subset,
}

impl<'h> Scope<'h> {
    /// `written` is the text of `host`.
    pub(super) fn of(host: &Host, written: &'h str) -> Self {
        match (host, external_name(written)) {
            (Host::External(_), _) => Self::External(written),
            (_, Some(_)) => Self::Either(written),
            (_, None) => Self::Service,
        }
    }
}

impl Tls {
    /// TLS to a host outside the clusterset.
    ///
    /// # Errors
    /// The first field that sidecars cannot follow.
    pub(super) fn parse(
        &self,
        path: &str,
        scope: Scope<'_>,
        findings: &mut Findings,
    ) -> Result<Option<Origination>, String> {
        let mode = self.mode.as_deref().unwrap_or("DISABLE");
        let spiffe_ids = self.spiffe_ids(scope);
        let begins_tls = matches!(mode, "SIMPLE" | "MUTUAL") || !spiffe_ids.is_empty();
        if !begins_tls && self.sni.is_some() {
            findings.warning(&format!("{path}.sni"), "has no effect without `mode: SIMPLE`");
        }
        for (field, file) in [
            ("clientCertificate", &self.client_certificate),
            ("privateKey", &self.private_key),
        ] {
            if mode != "MUTUAL" && !file.is_empty() {
                findings.warning(&format!("{path}.{field}"), "has no effect without `mode: MUTUAL`");
            }
        }
        if self.mode.is_none() && !self.credential_name.is_empty() {
            let text = "has no effect without a `mode`, so there is no TLS origination; add `mode: MUTUAL` or `mode: SIMPLE`";
            findings.warning(&format!("{path}.credentialName"), text);
        }
        if mode == "DISABLE" {
            if self.mode.is_some() && !matches!(scope, Scope::External(_)) {
                findings.warning(
                    &format!("{path}.mode"),
                    "has no effect: endpoints with a sidecar are always called over mTLS",
                );
            }
            return Ok(None);
        }
        let unmet = self.unmet(mode, scope);
        for (field, reason) in &unmet {
            findings.unmet(
                &format!("{path}.{field}"),
                format!("is not supported, so the requests fail: {reason}"),
            );
        }
        match unmet.first() {
            Some((field, _)) => Err(format!("{path}.{field}")),
            None => Ok(begins_tls.then(|| Origination {
                trust: Arc::new(self.trust(mode)),
                spiffe_ids: spiffe_ids.into(),
                credential: self.credential(mode),
                name: self.sni.as_deref().map(Into::into),
            })),
        }
    }

    fn credential(&self, mode: &str) -> Option<Credential> {
        (mode != "ISTIO_MUTUAL" && !self.credential_name.is_empty()).then(|| Credential {
            secret: self.credential_name.as_str().into(),
            is_mutual: mode == "MUTUAL",
        })
    }

    /// With ISTIO_MUTUAL or a Secret, Istio does not read the files.
    fn trust(&self, mode: &str) -> HostTrust {
        if mode == "ISTIO_MUTUAL" {
            return HostTrust::default();
        }
        let authorities = self.ca_certificates.as_str();
        let has_files = self.credential_name.is_empty();
        HostTrust {
            authorities: (has_files && !PUBLIC_AUTHORITIES.contains(&authorities))
                .then(|| authorities.into()),
            client: (has_files && mode == "MUTUAL").then(|| {
                (
                    self.client_certificate.as_str().into(),
                    self.private_key.as_str().into(),
                )
            }),
            names: self.subject_alt_names.as_slice().into(),
            keys: HostKeys::default(),
        }
    }

    /// The ids of which a host outside the clusterset must prove one. Empty if the rule asks for anything else.
    fn spiffe_ids(&self, scope: Scope<'_>) -> Vec<ForeignId> {
        let ids = self.subject_alt_names.iter().map(|name| name.parse().ok());
        match (self.mode.as_deref(), scope) {
            (Some("ISTIO_MUTUAL"), Scope::External(_) | Scope::Either(_)) => {
                ids.collect::<Option<_>>().unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// The fields that sidecars cannot follow, each with the reason.
    fn unmet(&self, mode: &str, scope: Scope<'_>) -> Vec<(&'static str, &'static str)> {
        let is_foreign = !self.spiffe_ids(scope).is_empty();
        let of_mode = match (mode, scope) {
            ("SIMPLE" | "MUTUAL", Scope::Service) => Some("services of a cluster need ISTIO_MUTUAL"),
            ("SIMPLE" | "MUTUAL", Scope::Subset) => Some("only `spec.trafficPolicy` can originate TLS"),
            ("ISTIO_MUTUAL", Scope::External(_)) if !is_foreign => {
                Some("hosts outside the clusterset need SIMPLE, or their SPIFFE ids in `subjectAltNames`")
            }
            ("MUTUAL", _) if !self.credential_name.is_empty() => None,
            ("MUTUAL", _) if self.client_certificate.is_empty() || self.private_key.is_empty() => {
                Some("MUTUAL needs `credentialName`, or the files `clientCertificate` and `privateKey`")
            }
            _ => None,
        };
        let is_own = mode != "ISTIO_MUTUAL";
        let has_name = match is_own {
            true => can_check(&self.subject_alt_names),
            false => is_foreign || self.subject_alt_names.is_empty(),
        };
        let has_invalid_sni = (is_own || is_foreign)
            && self
                .sni
                .as_deref()
                .is_some_and(|name| external_name(name).is_none());
        let HostTrust {
            authorities, client, ..
        } = self.trust(mode);
        let (chain, key) = client.unzip();
        let of_file = |path: Option<Arc<str>>| {
            let is_invalid =
                |path: &str| !path.is_empty() && (!path.starts_with('/') || path.len() > PATH_MAX);
            path.is_some_and(|path| is_invalid(&path))
                .then_some("it is not the absolute path of a file")
        };
        let all = [
            ("mode", of_mode),
            ("sni", has_invalid_sni.then_some("it is not the name of a host")),
            (
                "subjectAltNames",
                (!has_name).then_some("sidecars can only check up to 32 names of hosts and IP addresses"),
            ),
            ("caCertificates", of_file(authorities)),
            ("clientCertificate", of_file(chain)),
            ("privateKey", of_file(key)),
            (
                "caCertCredentialName",
                (is_own && !self.ca_cert_credential_name.is_empty()).then_some(
                    "put `ca.crt` into the Secret of `credentialName`, or name a file in `caCertificates`",
                ),
            ),
            (
                "caCrl",
                (is_own && !self.ca_crl.is_empty())
                    .then_some("sidecars read no list of revoked certificates"),
            ),
        ];
        all.into_iter()
            .filter_map(|(field, reason)| Some((field, reason?)))
            .collect()
    }
}
