use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyUsagePurpose, SanType};
use serde_json::json;

use super::*;
use crate::bundle::certs_to_pem;
use crate::fixtures::{Cluster, forge, new_root, now, trust};
use crate::issue::Root;
use crate::verify_chain;

fn bundles(domains: &[(&str, &Root)]) -> ForeignBundles {
    let bundle = |(name, root): &(&str, &Root)| (name.parse().unwrap(), vec![root.cert().to_vec()]);
    Arc::new(domains.iter().map(bundle).collect())
}

fn parse(file: &[u8]) -> Result<Bundle, BundleError> {
    Bundle::parse(file, now())
}

fn leaf(root: &Root, uris: &[&str], change: fn(&mut CertificateParams)) -> CertificateDer<'static> {
    let mut leaf = forge(root.cert(), &root.key_der(), &[], |params| {
        params.subject_alt_names = uris
            .iter()
            .map(|uri| SanType::URI((*uri).try_into().unwrap()))
            .collect();
        change(params);
    });
    leaf.chain.remove(0)
}

#[test]
fn a_root_counts_only_for_its_own_domain() {
    const ID: &str = "spiffe://a.example/web";
    let a = new_root();
    let b = new_root();
    let both = bundles(&[("a.example", &a), ("b.example", &b)]);
    let proof = verify(&leaf(&a, &[ID], |_| ()), &[], &both, now(), Usage::Client).unwrap();
    assert_eq!(proof.id.as_str(), ID);
    assert!(proof.holds(&both) && !proof.holds(&bundles(&[("a.example", &b), ("b.example", &a)])));
    for (leaf, expected) in [
        (leaf(&b, &[ID], |_| ()), "UnknownIssuer"),
        (
            leaf(&a, &["spiffe://c.example/web"], |_| ()),
            "c.example is not trusted",
        ),
        (
            leaf(&a, &[ID, "spiffe://b.example/web"], |_| ()),
            "has 2 URI names",
        ),
        (
            leaf(&a, &["spiffe://a.example"], |_| ()),
            "no SPIFFE id of a workload",
        ),
        (
            leaf(&a, &[ID], |params| {
                params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)
            }),
            "CaUsedAsEndEntity",
        ),
        (
            leaf(&a, &[ID], |params| {
                params.key_usages = vec![KeyUsagePurpose::KeyCertSign]
            }),
            "may sign",
        ),
        (
            leaf(&a, &[ID], |params| {
                params.not_after = rcgen::date_time_ymd(2001, 1, 1)
            }),
            "CertExpired",
        ),
    ] {
        let error = verify(&leaf, &[], &both, now(), Usage::Client)
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_root_ends_with_its_date_even_if_its_leaf_lasts_longer() {
    let root = new_root();
    let trusted = bundles(&[("a.example", &root)]);
    let leaf = leaf(&root, &["spiffe://a.example/web"], |_| ());
    let end = cert::validity(root.cert()).unwrap().not_after;
    verify(&leaf, &[], &trusted, end, Usage::Client).unwrap();
    let error = verify(&leaf, &[], &trusted, end + Duration::from_secs(1), Usage::Client).unwrap_err();
    assert_eq!(error, ForeignError::NoRoot("a.example".parse().unwrap()));
}

#[test]
#[ignore = "needs openssl; `make system` runs it"]
fn files_of_openssl_that_cannot_work_are_refused_with_the_reason() {
    let folder = tempfile::tempdir().unwrap();
    let openssl = |line: &str| {
        let mut command = std::process::Command::new("openssl");
        let output = command
            .args(line.split(' '))
            .current_dir(folder.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let root = |bits: u32| {
        openssl(&format!(
            "req -x509 -nodes -subj /CN=a -keyout key.pem -newkey rsa:{bits}"
        ))
    };
    let strong = root(2048);
    assert_eq!(parse(&strong).unwrap().roots.len(), 1);
    std::fs::write(folder.path().join("root.pem"), strong).unwrap();
    let many: String = (0..17).map(|_| certs_to_pem([new_root().cert()])).collect();
    for (file, expected) in [
        (root(1024), "less than 2048 bits"),
        (
            openssl("crl2pkcs7 -nocrl -certfile root.pem -outform DER"),
            "-inform DER",
        ),
        (many.into(), "at most 16 certificates"),
    ] {
        let error = parse(&file).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_foreign_root_never_signs_a_member() {
    let own = new_root();
    let other = new_root();
    let trusted = bundles(&[(other.trust_domain().as_str(), &other)]);
    let gateway = Cluster::new(&other, "west")
        .leaf("/cluster/west/role/gateway")
        .chain;
    verify(&gateway[0], &gateway[1..], &trusted, now(), Usage::Client).unwrap();
    verify_chain(&gateway[0], &gateway[1..], now(), &trust(&[&own]), Usage::Client).unwrap_err();
    let broker = leaf(
        &other,
        &[&format!("spiffe://{}/broker/1", own.trust_domain())],
        |_| (),
    );
    verify(&broker, &[], &trusted, now(), Usage::Client).unwrap_err();
    verify_chain(&broker, &[], now(), &trust(&[&own]), Usage::Client).unwrap_err();
}

#[test]
fn a_bundle_is_json_or_certificates() {
    let root = new_root();
    let key = |usage: &str, der: &[u8]| json!({ "use": usage, "x5c": [BASE64.encode(der)] });
    let of_keys =
        |keys| parse(format!("\u{feff}{}", json!({ "keys": keys, "spiffe_refresh_hint": 60 })).as_bytes());
    let bundle = of_keys(vec![key("jwt-svid", b""), key("x509-svid", root.cert())]).unwrap();
    assert_eq!(
        (&bundle.roots, bundle.refresh_hint),
        (&vec![root.cert().clone()], Some(Duration::from_secs(60)))
    );
    assert_eq!(
        parse(certs_to_pem([root.cert()]).as_bytes()).unwrap().roots,
        bundle.roots
    );
    assert_eq!(of_keys(Vec::new()).unwrap().roots, []);
    for (refused, expected) in [
        (
            of_keys(vec![json!({ "use": "x509-svid" })]),
            "no certificate in `x5c`",
        ),
        (
            of_keys(vec![key("x509-svid", b"abc")]),
            "number 1 of the bundle is damaged",
        ),
        (
            of_keys(vec![key("x509-svid", &leaf(&root, &[], |_| ()))]),
            "is not that of a CA",
        ),
        (
            of_keys(vec![key("x509-svid", root.cert()); 17]),
            "at most 16 certificates",
        ),
        (parse(b"<html>"), "neither SPIFFE's JSON nor"),
        (parse(b"{\"keys\": [],\n}"), "line 2, column 1"),
    ] {
        let error = refused.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn expired_roots_take_no_room_in_a_bundle() {
    let old = new_root();
    let later = crate::cert::validity(old.cert()).unwrap().not_after + Duration::from_secs(1);
    let new = Root::create("prod", crate::fixtures::serial(), later).unwrap();

    let key = |root: &Root| json!({ "use": "x509-svid", "x5c": [BASE64.encode(root.cert())] });
    let keys = [vec![key(&old); 16], vec![key(&new)]].concat();
    let bundle = Bundle::parse(json!({ "keys": keys }).to_string().as_bytes(), later).unwrap();
    assert_eq!(bundle.roots, [new.cert().clone()]);
}
