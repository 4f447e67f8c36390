//! The versions and ciphers of TLS that a listener offers, as Istio's Gateway names them.

use rustls::{CipherSuite, ProtocolVersion};

/// The ciphers of TLS 1.2 that the TLS library has, by OpenSSL's names.
const CIPHERS: [(&str, CipherSuite); 6] = [
    (
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    (
        "ECDHE-RSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ),
    (
        "ECDHE-RSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    ),
    (
        "ECDHE-RSA-CHACHA20-POLY1305",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
];

/// What a listener offers. The default is all that the TLS library has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TlsOffer {
    lacks_tls12: bool,
    lacks_tls13: bool,
    /// The ciphers for TLS 1.2, also those that the library lacks. Empty: all.
    ciphers: Vec<String>,
}

impl TlsOffer {
    /// Reads `minProtocolVersion`, `maxProtocolVersion` and `cipherSuites`. An error says why no client could connect.
    pub(crate) fn read(min: Option<&str>, max: Option<&str>, ciphers: &[String]) -> Result<Self, String> {
        let min = minor_version(min, "minProtocolVersion")?.unwrap_or(2);
        let max = minor_version(max, "maxProtocolVersion")?.unwrap_or(3);

        // `[A|B]` gives two ciphers the same rank.
        let names = ciphers
            .iter()
            .flat_map(|group| group.trim_matches(['[', ']']).split('|'));
        let offer = Self {
            lacks_tls12: !(min..=max).contains(&2),
            lacks_tls13: !(min..=max).contains(&3),
            ciphers: names.map(str::to_owned).collect(),
        };

        let has_tls12 = CIPHERS
            .iter()
            .any(|(_, cipher)| offer.includes(ProtocolVersion::TLSv1_2, *cipher));
        match has_tls12 || !offer.lacks_tls13 {
            true => Ok(offer),
            false => Err("its versions and ciphers leave nothing that the edge has: TLS 1.3, or TLS 1.2 with ECDHE and without CBC".to_owned()),
        }
    }

    /// Whether the listener offers `cipher`, which belongs to `version`. As in Istio, those of TLS 1.3 cannot be chosen.
    #[must_use]
    pub fn includes(&self, version: ProtocolVersion, cipher: CipherSuite) -> bool {
        if version == ProtocolVersion::TLSv1_3 {
            return !self.lacks_tls13;
        }

        let is_named = || self.ciphers.iter().any(|name| CIPHERS.contains(&(name, cipher)));
        !self.lacks_tls12 && (self.ciphers.is_empty() || is_named())
    }

    /// The named ciphers that the TLS library lacks.
    pub(crate) fn missing_ciphers(&self) -> Vec<&str> {
        let names = self.ciphers.iter().map(String::as_str);
        names
            .filter(|name| CIPHERS.iter().all(|(known, _)| known != name))
            .collect()
    }
}

/// The `n` of TLS 1.n. None: the default.
fn minor_version(written: Option<&str>, field: &str) -> Result<Option<u8>, String> {
    match written {
        None | Some("TLS_AUTO") => Ok(None),
        Some("TLSV1_0") => Ok(Some(0)),
        Some("TLSV1_1") => Ok(Some(1)),
        Some("TLSV1_2") => Ok(Some(2)),
        Some("TLSV1_3") => Ok(Some(3)),
        Some(_) => Err(format!("tls.{field} is not known; write TLSV1_2 or TLSV1_3")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GCM: &str = "ECDHE-RSA-AES128-GCM-SHA256";
    const CBC: &str = "ECDHE-RSA-AES128-SHA";

    #[test]
    fn a_listener_offers_only_what_its_options_name() {
        let table = [
            (None, None, vec![], Some((6, true))),
            (Some("TLSV1_0"), Some("TLSV1_3"), vec![], Some((6, true))),
            (Some("TLSV1_3"), None, vec![GCM], Some((0, true))),
            (None, Some("TLSV1_2"), vec![GCM, CBC], Some((1, false))),
            (
                None,
                None,
                vec!["[ECDHE-RSA-AES128-GCM-SHA256|ECDHE-RSA-CHACHA20-POLY1305]"],
                Some((2, true)),
            ),
            (None, None, vec![CBC], Some((0, true))),
            (None, Some("TLSV1_2"), vec![CBC], None),
            (None, Some("TLSV1_1"), vec![], None),
            (Some("TLSv1.3"), None, vec![], None),
        ];

        for (min, max, ciphers, expected) in table {
            let ciphers: Vec<String> = ciphers.into_iter().map(str::to_owned).collect();
            let found = TlsOffer::read(min, max, &ciphers).ok().map(|offer| {
                assert_eq!(
                    offer.missing_ciphers().contains(&CBC),
                    ciphers.contains(&CBC.to_owned())
                );

                let of_tls12 = CIPHERS
                    .iter()
                    .filter(|(_, cipher)| offer.includes(ProtocolVersion::TLSv1_2, *cipher));
                (
                    of_tls12.count(),
                    offer.includes(ProtocolVersion::TLSv1_3, CipherSuite::TLS13_AES_128_GCM_SHA256),
                )
            });
            assert_eq!(found, expected, "{min:?} {max:?} {ciphers:?}");
        }
    }
}
