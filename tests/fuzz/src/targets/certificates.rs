//! Certificates, chains, PEM files, signing requests and wrapped keys, from other processes and from disks.
//!
//! - Only chains from the clusterset's own issuers prove an identity. They are in `fixtures/`.
//! - A request gets a certificate for the requested ID, whatever the request itself contains.
//! - PEM data is read, written and read to the same value.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use tombolo_trust::bundle::{certs_from_pem, certs_to_pem, keys_from_pem};
use tombolo_trust::foreign::{self, Bundle};
use tombolo_trust::wrap::{KEK_LEN, Kek, unwrap};
use tombolo_trust::{
    CertificateDer, Fingerprint, Intermediate, Root, Serial, SpiffeId, TrustState, Usage, cert,
    denied_in_chain, new_key_and_csr, peer_identity, verify_chain,
};

use super::REASON_MAX;
use crate::{Target, world};

/// A chain of a few certificates, and the parsed chain.
pub const TARGET: Target = Target {
    name: "certificates",
    run,
    input_max: 16 * 1024,
    memory_max: 4 << 20,
};

/// Certificates in DER format, created by `examples/seeds`. Their keys were deleted.
pub mod fixtures {
    /// The root certificate.
    pub const ROOT: &[u8] = include_bytes!("../../fixtures/root.der");
    /// The intermediate certificate of aks-west.
    pub const INTERMEDIATE: &[u8] = include_bytes!("../../fixtures/intermediate.der");
    /// The certificate of its gateway.
    pub const GATEWAY: &[u8] = include_bytes!("../../fixtures/gateway.der");
    /// The certificate of one of its workloads.
    pub const WORKLOAD: &[u8] = include_bytes!("../../fixtures/workload.der");
    /// The certificate of a broker.
    pub const BROKER: &[u8] = include_bytes!("../../fixtures/broker.der");
    /// The certificate of an operator.
    pub const OPERATOR: &[u8] = include_bytes!("../../fixtures/operator.der");
    /// The intermediate certificate of an evicted cluster, and a leaf certificate under it.
    pub const EVICTED: [&[u8]; 2] = [
        include_bytes!("../../fixtures/evicted-leaf.der"),
        include_bytes!("../../fixtures/evicted-intermediate.der"),
    ];
}

fn run(input: &[u8]) {
    let Some((what, bytes)) = input.split_first() else {
        return;
    };
    match what % 5 {
        0 => chain(&certificates(bytes)),
        1 => pem(bytes),
        2 => request(bytes),
        3 => one(&CertificateDer::from(bytes)),
        _ => wrapped(bytes),
    }
}

/// Splits the input into certificates. Each has a prefix with its length: 2 bytes, big endian.
fn certificates(mut bytes: &[u8]) -> Vec<CertificateDer<'_>> {
    let mut found = Vec::new();
    while let Some((len, rest)) = bytes.split_first_chunk() {
        let len = usize::from(u16::from_be_bytes(*len)).min(rest.len());
        let (der, rest) = rest.split_at(len);
        found.push(CertificateDer::from(der));
        bytes = rest;
    }
    found
}

/// The valid certificates.
struct Known {
    trust: TrustState,
    now: SystemTime,
    /// Identities that may be proven, with their keys.
    identities: BTreeSet<(String, Fingerprint)>,
}

static KNOWN: LazyLock<Known> = LazyLock::new(|| {
    let der = |bytes: &'static [u8]| CertificateDer::from(bytes);
    let leaves = [
        fixtures::GATEWAY,
        fixtures::WORKLOAD,
        fixtures::BROKER,
        fixtures::OPERATOR,
    ]
    .map(der);
    let identity = |leaf: &CertificateDer<'_>| {
        let id = cert::spiffe_id(leaf).expect("a leaf").to_string();
        (id, cert::fingerprint(leaf).expect("a leaf"))
    };
    let gateway = cert::spiffe_id(&leaves[0]).expect("a leaf");
    let evicted = cert::fingerprint(&der(fixtures::EVICTED[1])).expect("an intermediate");
    let trust = TrustState::new(
        gateway.trust_domain().clone(),
        vec![der(fixtures::ROOT)],
        BTreeSet::from([evicted]),
        1,
    );
    let validity = cert::validity(&leaves[0]).expect("a leaf");
    Known {
        trust: trust.expect("a root"),
        now: validity.not_before + Duration::from_secs(3600),
        identities: leaves.iter().map(identity).collect(),
    }
});

fn chain(certs: &[CertificateDer<'_>]) {
    let known = &*KNOWN;
    let claimed = peer_identity(certs);
    let Some((leaf, extra)) = certs.split_first() else {
        return assert!(claimed.is_err());
    };
    let domain = known
        .trust
        .trust_domain()
        .as_str()
        .parse()
        .expect("a trust domain");
    let bundles = Arc::new([(domain, vec![fixtures::ROOT.to_vec()])].into());
    // Another clusterset does not know the evictions of this one.
    if let Ok(proof) = foreign::verify(leaf, extra, &bundles, known.now, Usage::Client) {
        let identity = (
            proof.id.to_string(),
            cert::fingerprint(leaf).expect("the certificate is valid"),
        );
        assert!(
            known.identities.contains(&identity) || leaf.as_ref() == fixtures::EVICTED[0],
            "{identity:?} must not be proven"
        );
    }
    for usage in [Usage::Client, Usage::Server] {
        match verify_chain(leaf, extra, known.now, &known.trust, usage) {
            Ok(id) => {
                let key = cert::fingerprint(leaf).expect("the certificate is valid");
                assert!(
                    known.identities.contains(&(id.to_string(), key)),
                    "{id} must not be proven"
                );
                assert_eq!(claimed.as_ref(), Ok(&id));
                denied_in_chain(certs, &known.trust).expect("the verified key is denied");
            }
            Err(error) => {
                let length = error.to_string().len();
                assert!(length <= REASON_MAX, "the message has {length} bytes");
            }
        }
    }
}

fn one(der: &CertificateDer<'_>) {
    if let Ok(id) = cert::spiffe_id(der) {
        assert_eq!(SpiffeId::parse(&id.to_string()).as_ref(), Ok(&id));
    }
    if let (Ok(validity), Ok(_)) = (cert::validity(der), cert::fingerprint(der)) {
        let _renewal = validity.renew_at(0);
    }
}

fn pem(text: &[u8]) {
    if let Err(error) = Bundle::parse(text, std::time::UNIX_EPOCH) {
        let length = error.to_string().len();
        assert!(length <= REASON_MAX, "the message has {length} bytes");
    }
    if let Ok(certs) = certs_from_pem(text) {
        assert_eq!(
            certs_from_pem(certs_to_pem(&certs).as_bytes()).as_ref(),
            Ok(&certs)
        );
    }
    if let Err(error) = keys_from_pem(text) {
        let length = error.to_string().len();
        assert!(length <= REASON_MAX, "the message has {length} bytes");
    }
}

static ISSUER: LazyLock<Intermediate> = LazyLock::new(|| {
    let serial = Serial::from_random([7; 16]);
    let root = Root::create("demo", serial, KNOWN.now).expect("a root");
    let (key, csr) = new_key_and_csr().expect("a key");
    let cert = root.issue_intermediate(
        &csr,
        &world::cluster(0),
        serial,
        KNOWN.now,
        Duration::from_secs(86_400),
    );
    Intermediate::load(cert.expect("an intermediate"), &key).expect("an intermediate")
});

fn request(csr: &[u8]) {
    let issuer = &*ISSUER;
    let text = format!(
        "spiffe://{}/cluster/{}/ns/shop/sa/web",
        issuer.trust_domain(),
        world::cluster(0)
    );
    let id = SpiffeId::parse(&text).expect("a SPIFFE id");
    let serial = Serial::from_random([9; 16]);
    match issuer.issue_leaf(csr, &id, serial, KNOWN.now, Duration::from_secs(3600)) {
        Ok(leaf) => {
            assert_eq!(cert::spiffe_id(&leaf), Ok(id));
            let validity = cert::validity(&leaf).expect("its own certificate");
            assert!(validity.not_after <= KNOWN.now + Duration::from_secs(3600));
        }
        Err(error) => {
            let length = error.to_string().len();
            assert!(length <= REASON_MAX, "the message has {length} bytes");
        }
    }
}

fn wrapped(bytes: &[u8]) {
    let kek = Kek::new(&[7; KEK_LEN]).expect("a key");
    assert!(unwrap(bytes, &kek).is_err(), "a forged key was unwrapped");
    // 64 hexadecimal digits are a valid key.
    let _kek = Kek::from_file_contents(bytes);
}
