//! Certificates and keys in Secrets.

use std::fmt;

use data_encoding::BASE64;

use super::document::Document;

/// The content of a Secret of type `kubernetes.io/tls`. It is not checked yet.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPair {
    /// The name of the Secret.
    pub secret: String,
    /// The certificate and its issuers, as PEM.
    pub chain: Vec<u8>,
    /// The private key, as PEM.
    pub key: Vec<u8>,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.secret)
    }
}

impl KeyPair {
    /// Reads the Secret `namespace/name`. An error says why it cannot be used.
    pub(super) fn find(documents: &[&Document], namespace: &str, name: &str) -> Result<Self, String> {
        let secret = format!("{namespace}/{name}");
        let is_named = |one: &&&Document| {
            one.is("", "Secret") && one.namespace.as_str() == namespace && one.name == name
        };
        let found = documents.iter().find(is_named);
        let value = &found
            .ok_or_else(|| format!("the Secret {secret} does not exist"))?
            .value;
        let read = |key: &str| match (value["stringData"][key].as_str(), value["data"][key].as_str()) {
            (Some(text), _) => Ok(text.as_bytes().to_vec()),
            (None, Some(text)) => {
                // `base64` breaks its output into lines.
                let text: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
                BASE64.decode(&text).map_err(|_| {
                    format!("{key} of the Secret {secret} is not base64; put PEM text under `stringData`")
                })
            }
            (None, None) => Err(format!("the Secret {secret} has no {key}")),
        };
        let (chain, key) = (read("tls.crt")?, read("tls.key")?);
        Ok(Self { secret, chain, key })
    }
}
