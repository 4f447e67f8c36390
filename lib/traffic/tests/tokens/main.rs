//! The test vectors of Wycheproof for signed tokens and their keys.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Value, json};
use tombolo_traffic::token::Keys;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Vectors {
    number_of_tests: usize,
    test_groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    public: Option<Value>,
    private: Value,
    tests: Vec<Vector>,
}

#[derive(Deserialize)]
struct Vector {
    #[serde(rename = "tcId")]
    id: u32,
    comment: String,
    jws: String,
    result: String,
}

/// Invalid vectors with the same text as a valid one (357). They lost their difference when the file was converted.
const CONTRADICTORY: [u32; 2] = [367, 370];

/// Checks all vectors of a file. `refused` are valid ones that are refused on purpose.
fn check(file: &str, refused: &[u32]) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tokens");
    let module = tombolo_test_support::go::module(&folder, "github.com/c2sp/wycheproof").unwrap();
    let text = std::fs::read_to_string(module.join("testvectors_v1").join(file)).unwrap();
    let vectors: Vectors = serde_json::from_str(&text).unwrap();
    let mut tested = 0;
    let mut wrong = Vec::new();
    let mut missed = BTreeSet::new();
    for group in vectors.test_groups {
        let key = group.public.unwrap_or(group.private);
        let set = if key.get("keys").is_some() {
            key
        } else {
            json!({ "keys": [key] })
        };
        let keys = Keys::parse(&set.to_string());
        for vector in group.tests {
            tested += 1;
            let is_accepted = keys
                .as_ref()
                .is_ok_and(|keys| keys.verified(&vector.jws).is_some());
            match (vector.result.as_str(), is_accepted) {
                ("valid", true) | ("invalid", false) => {}
                ("valid", false) if refused.contains(&vector.id) => drop(missed.insert(vector.id)),
                ("invalid", true) if CONTRADICTORY.contains(&vector.id) => {}
                (expected, _) => {
                    wrong.push(format!("{} {}: {expected}; {keys:?}", vector.id, vector.comment))
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{file}: {wrong:#?}");
    assert_eq!(tested, vectors.number_of_tests, "{file}");
    assert_eq!(missed, refused.iter().copied().collect(), "{file}");
}

#[test]
#[ignore = "needs Go; `make system` runs it"]
fn signatures() {
    let refused = [
        // The key is for PS256, and the token uses PS384.
        346, 350, // The key names the algorithm ES521, which does not exist.
        347, 351, // They contain a `?`, which does not occur in base64url (RFC 4648 §5).
        372, 373,
    ];
    check("json_web_signature_test.json", &refused);
}

#[test]
#[ignore = "needs Go; `make system` runs it"]
fn keys() {
    check("json_web_key_test.json", &[]);
}
