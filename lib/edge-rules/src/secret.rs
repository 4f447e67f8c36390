//! Certificates and keys in Secrets and ConfigMaps.

use std::cmp::Reverse;
use std::sync::Arc;

use data_encoding::BASE64;
use jiff::Timestamp;
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tombolo_traffic::keys::{Authorities, KeyPair};
use tombolo_traffic::model::HostKeys;
use x509_parser::x509::X509Version;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::document::{Document, SECRET_KEYS};
use crate::references::{Reference, References};
use crate::review::Fault;

/// Reads a Secret of type `kubernetes.io/tls`. An error says why it cannot be used.
pub(crate) fn read_key_pair(secret: &Document) -> Result<KeyPair, String> {
    Arc::unwrap_or_clone(secret.derived(check_key_pair))
}

fn check_key_pair(secret: &Document) -> Result<KeyPair, String> {
    let name = format!("the Secret {}/{}", secret.namespace, secret.name);
    let chain = certificates(secret, "tls.crt")?;
    let key = PrivateKeyDer::from_pem_slice(&entry(secret, "tls.key")?)
        .map_err(|_| format!("tls.key of {name} is not a private key in PEM without a password"))?;
    let first = chain.first().and_then(|first| parse_x509_certificate(first).ok());
    if first
        .as_ref()
        .is_some_and(|(_, first)| first.version() != X509Version::V3)
    {
        return Err(format!(
            "tls.crt of {name} has an X.509 version before 3; issue it again with an extension such as subjectAltName"
        ));
    }
    let expires =
        first.and_then(|(_, first)| Timestamp::from_second(first.validity().not_after.timestamp()).ok());
    let certified = CertifiedKey::from_der(chain, key, &default_provider()).map_err(|error| {
        format!("{name} cannot be used ({error}); its key must belong to its first certificate")
    })?;
    Ok(KeyPair {
        certified: Arc::new(certified),
        expires,
    })
}

/// The pair that `owner` names. `invalid` is the reason of all faults but a missing grant.
pub(crate) fn resolve_key_pair(
    owner: &Document,
    reference: &Reference,
    references: &References<'_>,
    invalid: &'static str,
) -> Result<KeyPair, Fault> {
    if !reference.is_of("Secret") {
        return Err(Fault::new(invalid, "a certificate must be in a Secret"));
    }
    let secret = references.resolve(owner, "Secret", reference, invalid)?;
    read_key_pair(secret).map_err(|text| Fault::new(invalid, text))
}

/// Reads `ca.crt` and `ca.crl` of each of `documents`.
pub(crate) fn read_authorities(documents: &[&Document]) -> Result<Authorities, String> {
    let mut all = Vec::new();
    for document in documents {
        for certificate in certificates(document, "ca.crt")? {
            all.push(certificate.to_vec());
            let added = RootCertStore::empty().add(certificate);
            added.map_err(|error| format!("ca.crt of {document} cannot be used: {error}"))?;
        }
    }
    if all.is_empty() {
        return Err("caCertificateRefs names no ConfigMap".to_owned());
    }

    let authorities = Authorities {
        certificates: all.into(),
        revocation_lists: Arc::default(),
    };
    documents.iter().try_fold(authorities, |authorities, document| {
        add_revocation_lists(authorities, document)
    })
}

/// Adds the revocation lists of `document`. One that cannot be applied is an error, because revoked peers would get in.
pub(crate) fn add_revocation_lists(
    mut authorities: Authorities,
    document: &Document,
) -> Result<Authorities, String> {
    let mut lists = revocation_lists(document)?;
    if lists.is_empty() {
        return Ok(authorities);
    }

    lists.extend_from_slice(&authorities.revocation_lists);
    lists.sort_by_cached_key(|der| {
        let (_, list) = parse_x509_crl(der).ok()?;
        Some(Reverse((
            list.last_update().timestamp(),
            list.crl_number().cloned(),
        )))
    });
    lists.dedup();
    authorities.revocation_lists = lists.into();

    authorities.client_verifiers(None).map_err(|error| {
            format!(
                "a revocation list of {} cannot be used ({error}); it must be a full list of version 2, with a CRL number",
                described(document)
            )
        })?;
    Ok(authorities)
}

/// The authorities that `owner` names. `other_kind` is the reason if one is not in a ConfigMap.
pub(crate) fn resolve_authorities(
    owner: &Document,
    named: &[Reference],
    references: &References<'_>,
    other_kind: &'static str,
) -> Result<Authorities, Fault> {
    const INVALID: &str = "InvalidCACertificateRef";
    let found = named.iter().map(|reference| match reference.is_of("ConfigMap") {
        true => references.resolve(owner, "ConfigMap", reference, INVALID),
        false => Err(Fault::new(
            other_kind,
            "caCertificateRefs may name only ConfigMaps",
        )),
    });
    read_authorities(&found.collect::<Result<Vec<_>, _>>()?).map_err(|text| Fault::new(INVALID, text))
}

/// Reads the Secret of a DestinationRule. Only one for mutual TLS without `ca.crl` may lack `ca.crt`.
pub(crate) fn read_host_keys(secret: &Document, is_mutual: bool) -> Result<HostKeys, String> {
    let has_authorities = has_entry(secret, "ca.crt") || !revocation_lists(secret)?.is_empty();
    Ok(HostKeys {
        client: is_mutual.then(|| read_key_pair(secret)).transpose()?,
        authorities: (has_authorities || !is_mutual)
            .then(|| read_authorities(&[secret]))
            .transpose()?,
    })
}

fn certificates(document: &Document, key: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&entry(document, key)?).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| format!("{key} of {} is not a certificate in PEM", described(document)))
}

/// The lists in `ca.crl`, and those between the certificates of `ca.crt`, each in DER.
fn revocation_lists(document: &Document) -> Result<Vec<Vec<u8>>, String> {
    let mut all = Vec::new();
    for key in ["ca.crl", "ca.crt"]
        .into_iter()
        .filter(|key| has_entry(document, key))
    {
        let text = entry(document, key)?;
        if parse_x509_crl(&text).is_ok() {
            all.push(text);
            continue;
        }

        let must_have_list = key == "ca.crl" && !text.trim_ascii().is_empty();

        match CertificateRevocationListDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>() {
            Ok(lists) if !lists.is_empty() || !must_have_list => {
                all.extend(lists.iter().map(|list| list.to_vec()))
            }
            _ => {
                return Err(format!(
                    "{key} of {} is not a revocation list in PEM or DER",
                    described(document)
                ));
            }
        }
    }

    Ok(all)
}

fn has_entry(document: &Document, key: &str) -> bool {
    written_key(document, key).is_some()
}

/// The name under which `document` has the entry `key`.
fn written_key(document: &Document, key: &str) -> Option<&'static str> {
    let value = document.parse();
    let has = |key: &&str| {
        ["data", "stringData", "binaryData"]
            .iter()
            .any(|field| value[field].get(key).is_some())
    };

    let [usual, older] = SECRET_KEYS.into_iter().find(|[usual, _]| *usual == key)?;
    Some(usual)
        .filter(has)
        .or(Some(older).filter(|older| document.kind == "Secret" && has(older)))
}

fn entry(document: &Document, key: &str) -> Result<Vec<u8>, String> {
    let key = written_key(document, key).unwrap_or(key);
    let value = document.parse();
    let name = described(document);
    let (plain, encoded) = match document.kind {
        "ConfigMap" => ("data", "binaryData"),
        _ => ("stringData", "data"),
    };

    let text = value["stringData"][key].as_str().or(value[plain][key].as_str());
    match (text, value[encoded][key].as_str()) {
        (Some(text), _) => Ok(text.into()),
        (None, Some(text)) => {
            // `base64` breaks its output into lines.
            let text: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
            let decoded = BASE64.decode(&text);
            decoded.map_err(|_| format!("{key} of {name} is not base64; put PEM text under `stringData`"))
        }
        (None, None) => Err(format!("{name} has no {key}")),
    }
}

fn described(document: &Document) -> String {
    format!("the {} {}/{}", document.kind, document.namespace, document.name)
}
