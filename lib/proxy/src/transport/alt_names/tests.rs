use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DnType, IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use serde_json::{Value, json};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tombolo_edge_rules::{Document, gateways};
use tombolo_traffic::keys::ClientCheck;

use super::*;
use crate::edge::client_verifier::ClientVerifier;

const HOST: &str = "app.example";

/// A day in 2030.
const NOW: Duration = Duration::from_secs(1_900_000_000);

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority(name: &str) -> Authority {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.serial_number = Some(100.into());

    Authority::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issued(by: &Authority, serial: u64) -> Certificate {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.serial_number = Some(serial.into());

    params.signed_by(&KeyPair::generate().unwrap(), by).unwrap()
}

/// A list of `year` in PEM. Its next update is overdue.
fn list(by: &Authority, year: i32, serials: &[u64]) -> String {
    let revoked = serials.iter().map(|serial| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: date_time_ymd(year, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(year, 1, 1),
        next_update: date_time_ymd(year, 2, 1),
        crl_number: u64::from(year.unsigned_abs()).into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };

    params.signed_by(by).unwrap().pem().unwrap()
}

/// What a listener trusts whose Secret has these `entries`, or the problem of that listener.
fn read(mut entries: Value) -> Result<Authorities, String> {
    let own = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    entries["tls.crt"] = own.cert.pem().into();
    entries["tls.key"] = own.signing_key.serialize_pem().into();

    let metadata = json!({ "namespace": "istio-system", "name": "site" });
    let server = json!({
        "port": { "number": 443, "protocol": "HTTPS" }, "hosts": [HOST], "tls": { "mode": "MUTUAL", "credentialName": "site" },
    });
    let gateway = json!({ "metadata": metadata, "spec": { "servers": [server] } });
    let secret = json!({ "metadata": metadata, "stringData": entries });
    let documents = [
        Document::read("networking.istio.io/v1", "Gateway", || Some(gateway)).unwrap(),
        Document::read("v1", "Secret", || Some(secret)).unwrap(),
    ];

    let listener = gateways(&documents).remove(0).listeners.remove(0);
    listener
        .problem
        .map_or_else(|| Ok(listener.tls.clients.unwrap().authorities), Err)
}

/// Whether `certificate` is accepted of a client, of a server with the called name, and of a server with a
/// listed name.
fn accepted(authorities: &Authorities, certificate: &CertificateDer<'_>) -> [bool; 3] {
    let now = UnixTime::since_unix_epoch(NOW);
    let of_server = |called: &str, names| {
        let verifier = Verifier::of_authorities(authorities, names).unwrap();
        let called = ServerName::try_from(called).unwrap();
        verifier
            .verify_server_cert(certificate, &[], &called, &[], now)
            .is_ok()
    };
    let listed = AltName::Hostname {
        hostname: HOST.to_owned(),
    };
    let check = ClientCheck {
        authorities: authorities.clone(),
        accepts_any: false,
    };
    let of_client = ClientVerifier::new(&check)
        .unwrap()
        .verify_client_cert(certificate, &[], now);

    [
        of_client.is_ok(),
        of_server(HOST, Vec::new()),
        of_server("other.example", vec![listed]),
    ]
}

#[test]
fn a_revoked_certificate_is_refused() {
    let listing = authority("listing");
    let silent = authority("silent");
    let bundle = listing.pem() + &silent.pem();
    let old = list(&listing, 2020, &[]);
    let new = list(&listing, 2021, &[2]);

    for entries in [
        json!({ "ca.crt": bundle, "ca.crl": new }),
        json!({ "ca.crt": format!("{bundle}{new}"), "ca.crl": "" }),
        json!({ "ca.crt": bundle, "ca.crl": format!("{old}{new}") }),
    ] {
        let authorities = read(entries).unwrap();
        assert_eq!(accepted(&authorities, issued(&listing, 1).der()), [true; 3]);
        assert_eq!(accepted(&authorities, issued(&listing, 2).der()), [false; 3]);
        assert_eq!(accepted(&authorities, issued(&silent, 2).der()), [true; 3]);
        assert_eq!(
            accepted(&authorities, issued(&authority("stranger"), 1).der()),
            [false; 3]
        );
    }
}

#[test]
fn authorities_of_one_name_each_have_their_own_list() {
    let [old, new] = ["same", "same"].map(authority);
    let lists = list(&old, 2020, &[2]) + &list(&new, 2021, &[3]) + &list(&old, 2019, &[]);
    let authorities = read(json!({ "ca.crt": old.pem() + &new.pem(), "ca.crl": lists })).unwrap();

    for (by, serial, is_accepted) in [
        (&old, 1, true),
        (&old, 2, false),
        (&new, 2, true),
        (&new, 3, false),
    ] {
        assert_eq!(
            accepted(&authorities, issued(by, serial).der()),
            [is_accepted; 3],
            "{serial}"
        );
    }
}

#[test]
fn a_revoked_or_expired_authority_in_the_bundle_lets_no_peer_in() {
    let root = authority("root");
    let intermediate = |serial: u64, last_year| {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, serial.to_string());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(serial.into());
        params.not_after = date_time_ymd(last_year, 1, 1);
        Authority::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap()
    };
    let valid = intermediate(1, 2040);
    let revoked = intermediate(2, 2040);
    let expired = intermediate(3, 2029);
    let bundle = [valid.pem(), revoked.pem(), expired.pem(), root.pem()].concat();
    let authorities = read(json!({ "ca.crt": bundle, "ca.crl": list(&root, 2020, &[2]) })).unwrap();

    assert_eq!(accepted(&authorities, issued(&valid, 7).der()), [true; 3]);
    assert_eq!(accepted(&authorities, issued(&revoked, 7).der()), [false; 3]);
    assert_eq!(accepted(&authorities, issued(&expired, 7).der()), [false; 3]);

    // The only authority expires while the verifier is in use.
    let verifier =
        Verifier::of_authorities(&read(json!({ "ca.crt": expired.pem() })).unwrap(), Vec::new()).unwrap();
    let server = issued(&expired, 7);
    let accepts_at = |time| {
        let now = UnixTime::since_unix_epoch(time);
        verifier
            .verify_server_cert(server.der(), &[], &HOST.try_into().unwrap(), &[], now)
            .is_ok()
    };
    assert_eq!([NOW / 2, NOW].map(accepts_at), [true, false]);
}

#[test]
fn a_list_that_cannot_be_applied_stops_its_listener() {
    let table = [
        (
            "not PEM",
            "ca.crl of the Secret istio-system/site is not a revocation list in PEM",
        ),
        (
            "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n",
            "must be a full list of version 2",
        ),
    ];

    for (text, expected) in table {
        let problem = read(json!({ "ca.crt": authority("a").pem(), "ca.crl": text })).unwrap_err();
        assert!(problem.contains(expected), "{problem}");
    }
}

#[test]
fn a_peer_may_show_the_very_certificate_that_is_trusted() {
    let own = authority("own");
    let trusted = read(json!({ "ca.crt": own.pem() })).unwrap();
    assert_eq!(accepted(&trusted, own.der()), [true; 3]);
    assert_eq!(accepted(&trusted, authority("own").der()), [false; 3]);

    let revoked = read(json!({ "ca.crt": own.pem(), "ca.crl": list(&own, 2020, &[100]) })).unwrap();
    assert_eq!(accepted(&revoked, own.der()), [false; 3]);

    for (name, last_year, expected) in [
        ("wrong.example", 2040, [true, false, false]),
        (HOST, 2020, [false; 3]),
    ] {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 1, 1);

        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let trusted = read(json!({ "ca.crt": certificate.pem() })).unwrap();
        assert_eq!(accepted(&trusted, certificate.der()), expected, "{name}");
    }
}
