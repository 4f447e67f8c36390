//! Chains from CAs that OpenSSL has made. `openssl verify` decides whether a chain works.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::{Duration, SystemTime};

use tombolo_test_support::openssl::{AUTHORITY, Authority, P384, RSA, verify};
use tombolo_trust::bundle::{certs_to_pem, keys_from_pem, request_to_pem};
use tombolo_trust::issue::{INTERMEDIATE_TTL, LEAF_TTL, certify};
use tombolo_trust::{Intermediate, Root, Serial, SpiffeId, chain, new_key_and_csr, saved};

const SERIAL: Serial = Serial::from_random([7; 16]);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A clusterset, and a workload whose certificate is older than any chain.
struct Clusterset {
    root: Root,
    request: String,
    workload: String,
}

impl Clusterset {
    fn new() -> Self {
        let now = SystemTime::now();
        let root = Root::create("demo", SERIAL, now).unwrap();
        let (key, csr) = new_key_and_csr().unwrap();
        let cluster = root.issue_intermediate(&csr, &"west".parse().unwrap(), SERIAL, now, INTERMEDIATE_TTL);
        let cluster = Intermediate::load(cluster.unwrap(), &key).unwrap();
        let id = SpiffeId::parse(&format!(
            "spiffe://{}/cluster/west/ns/shop/sa/web",
            root.trust_domain()
        ))
        .unwrap();
        let leaf = cluster
            .issue_leaf(&new_key_and_csr().unwrap().1, &id, SERIAL, now, LEAF_TTL)
            .unwrap();
        Self {
            request: request_to_pem(&root.request().unwrap()),
            workload: certs_to_pem([&leaf, cluster.cert()]),
            root,
        }
    }

    /// The bundle, or the reason of the refusal.
    fn install(&self, file: &str, now: SystemTime) -> Result<String, String> {
        let given = saved::certificates(file.as_bytes()).unwrap();
        let chain = chain::complete(&self.root, &given, SERIAL, now);
        chain
            .map(|chain| certs_to_pem(&chain))
            .map_err(|error| error.to_string())
    }
}

fn length(limit: u8) -> String {
    format!("basicConstraints = critical, CA:TRUE, pathlen:{limit}")
}

#[test]
#[ignore = "needs openssl; `make system` runs it"]
fn a_chain_is_accepted_only_if_openssl_verifies_a_workload_with_it() {
    let clusterset = Clusterset::new();
    let domain = clusterset.root.trust_domain();
    let with = |extension: &str| format!("{AUTHORITY}\n{extension}");
    let names = |names: &str| with(&format!("nameConstraints = critical, {names}"));
    let free = || AUTHORITY.to_owned();
    // The extensions of the root, of the issuer and of the signed certificate, and the options of the signature.
    let table = [
        (free(), free(), free(), "", ""),
        (length(3), length(2), length(1), "", ""),
        (
            free(),
            free(),
            free(),
            "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest",
            "",
        ),
        (free(), free(), with("subjectKeyIdentifier = none"), "", ""),
        (free(), free(), length(2), "-subj /DC=org/DC=example/CN=Mesh", ""),
        (free(), names(&format!("permitted;URI:{domain}")), free(), "", ""),
        (free(), names("permitted;DNS:example.org"), free(), "", ""),
        (
            free(),
            with("extendedKeyUsage = serverAuth, clientAuth"),
            free(),
            "",
            "",
        ),
        (
            free(),
            free(),
            length(0),
            "",
            "has the path length 0 and needs at least 1",
        ),
        (
            free(),
            length(0),
            free(),
            "",
            "CN=issuer' has the path length 0 and needs at least 2",
        ),
        (
            free(),
            length(1),
            free(),
            "",
            "CN=issuer' has the path length 1 and needs at least 2",
        ),
        (
            length(2),
            free(),
            free(),
            "",
            "CN=root' has the path length 2 and needs at least 3",
        ),
        (
            free(),
            free(),
            length(1),
            "-subj /CN=Mesh",
            "has changed the subject",
        ),
        (
            free(),
            free(),
            "basicConstraints = CA:FALSE".to_owned(),
            "",
            "needs CA:TRUE",
        ),
        (
            free(),
            free(),
            format!("{}\nkeyUsage = digitalSignature", length(1)),
            "",
            "keyCertSign",
        ),
        (free(), free(), free(), "-sha1", "not supported: SHA-1"),
        (
            free(),
            with("extendedKeyUsage = serverAuth"),
            free(),
            "",
            "lacks serverAuth or clientAuth",
        ),
        (
            names("permitted;URI:.example.org"),
            free(),
            free(),
            "",
            "do not permit URIs",
        ),
        (
            free(),
            names(&format!("excluded;URI:{domain}")),
            free(),
            "",
            "do not permit URIs",
        ),
        (
            free(),
            names("permitted;dirName:name\n[name]\nO = Example"),
            free(),
            "",
            "only some subjects",
        ),
        (
            free(),
            with("1.2.3.4 = critical, ASN1:NULL"),
            free(),
            "",
            "unknown critical extension 1.2.3.4",
        ),
    ];
    for (at, (of_root, of_issuer, extensions, options, refusal)) in table.iter().enumerate() {
        let root = Authority::new("root", P384, of_root, None);
        let key = if at < 3 { RSA } else { P384 };
        let issuer = Authority::new("issuer", key, of_issuer, Some(&root));
        let signed = issuer.sign(&clusterset.request, extensions, options);
        let file = [&*issuer.certificate, &root.certificate, &signed].concat();
        match clusterset.install(&file, SystemTime::now()) {
            Ok(bundle) => {
                assert_eq!(*refusal, "", "case {at} was accepted");
                assert_eq!(
                    verify(&root.certificate, &bundle, &clusterset.workload),
                    Ok(()),
                    "case {at}"
                );
                assert_eq!(verify(&bundle, "", &clusterset.workload), Ok(()), "case {at}");
                let again = clusterset.install(&bundle, SystemTime::now()).unwrap();
                assert_eq!(
                    again.matches("BEGIN").count(),
                    bundle.matches("BEGIN").count(),
                    "case {at}"
                );
            }
            Err(error) => {
                assert!(
                    !refusal.is_empty() && error.contains(refusal),
                    "case {at}: {error}"
                );
                // With the right key identifier, only the limit can be the cause.
                let copied = issuer.sign(
                    &clusterset.request,
                    &format!("subjectKeyIdentifier = none\n{extensions}"),
                    options,
                );
                let verified = verify(
                    &root.certificate,
                    &(copied + &issuer.certificate),
                    &clusterset.workload,
                );
                assert!(verified.is_err(), "case {at} works with OpenSSL");
            }
        }
    }
}

#[test]
#[ignore = "needs openssl; `make system` runs it"]
fn a_chain_must_be_whole_current_and_for_this_key() {
    let clusterset = Clusterset::new();
    let now = SystemTime::now();
    let [root, namesake] = [(); 2].map(|()| Authority::new("root", P384, AUTHORITY, None));
    let signed = root.sign(&clusterset.request, AUTHORITY, "-days 30");
    let of_other = root.sign(&Clusterset::new().request, AUTHORITY, "");
    let whole = signed.clone() + &root.certificate;
    let own = certs_to_pem([clusterset.root.cert()]);
    for (file, at, expected) in [
        (
            signed.clone(),
            now + DAY,
            "the chain lacks 'DC=org, DC=example, CN=root'",
        ),
        (signed + &namesake.certificate, now + DAY, "has not signed"),
        (
            of_other + &root.certificate,
            now + DAY,
            "no certificate of the chain is for the key",
        ),
        (
            own.clone(),
            now + DAY,
            "no certificate of the chain is for the key",
        ),
        (whole.clone(), now + 31 * DAY, "expired on"),
        (whole.clone(), now + 4000 * DAY, "CN=root' expired on"),
        (whole.clone(), now - DAY, "is not valid before"),
    ] {
        let error = clusterset.install(&file, at).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let bundle = clusterset
        .install(
            &[own, namesake.certificate.clone(), whole].concat(),
            now - Duration::from_secs(60),
        )
        .unwrap();
    assert!(bundle.ends_with(&root.certificate) && !bundle.contains(&namesake.certificate));
    let summary = chain::summary(&saved::certificates(bundle.as_bytes()).unwrap()).unwrap();
    assert_eq!(summary.authority, "DC=org, DC=example, CN=root");
    assert!((now + 29 * DAY..now + 31 * DAY).contains(&summary.not_after));
}

#[test]
#[ignore = "needs openssl; `make system` runs it"]
fn the_key_of_a_ca_certifies_the_root_without_a_link() {
    let clusterset = Clusterset::new();
    let root = Authority::new("root", RSA, AUTHORITY, None);
    for key in [RSA, P384] {
        let issuer = Authority::new("issuer", key, AUTHORITY, Some(&root));
        let parents = [&*root.certificate, &issuer.certificate].concat();
        let certs = saved::certificates(parents.as_bytes()).unwrap();
        let key = keys_from_pem(issuer.key().as_bytes()).unwrap().remove(0);
        let sign = |certs| {
            certify(
                clusterset.root.cert(),
                certs,
                &key,
                SERIAL,
                SystemTime::now(),
                DAY,
            )
        };
        let file = certs_to_pem([&sign(&certs).unwrap()]) + &parents;
        let bundle = clusterset.install(&file, SystemTime::now()).unwrap();
        assert_eq!(bundle.matches("BEGIN").count(), 3);
        assert_eq!(verify(&root.certificate, &bundle, &clusterset.workload), Ok(()));
        assert!(
            sign(&certs[..1])
                .unwrap_err()
                .to_string()
                .contains("belongs to another certificate")
        );
    }
}

#[test]
#[ignore = "needs openssl; `make system` runs it"]
fn an_issuer_with_the_subject_of_its_root_does_not_end_the_chain() {
    let clusterset = Clusterset::new();
    let root = Authority::new("company", P384, AUTHORITY, None);
    let issuer = Authority::new("company", P384, AUTHORITY, Some(&root));
    let signed = issuer.sign(&clusterset.request, AUTHORITY, "");

    let file = [&*signed, &issuer.certificate, &root.certificate].concat();
    let bundle = clusterset.install(&file, SystemTime::now()).unwrap();
    assert!(bundle.ends_with(&root.certificate), "{bundle}");
}
