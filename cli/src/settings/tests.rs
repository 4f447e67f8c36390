use serde_json::Value;

use super::*;

const EXAMPLE: &str = "\
clusterset: prod
clusters:
  east: {labels: {country: no, version: 1.10}, weight: 200, cost: 0.0416}
  \"007\":
  north:
    joinHash: 1234567890123456789012345678901234567890123456789012345678901e23
namespaces:
  pay: {exporters: &both [east, 007], confineBy: country}
services:
  pay/ledger: {importers: *both}
  pay/vault: {importers: []}
";

fn read(text: &str) -> Result<Settings, Fault> {
    let file = SettingsFile::parse(text.as_bytes())?;
    let member = Setting::Cluster(ClusterId::parse("member").expect("an id"));

    file.check("prod", &Settings::from_iter([member]))?;
    Ok(file.settings)
}

#[test]
fn printed_settings_are_read_again() {
    let settings = read(EXAMPLE).expect("valid");
    let yaml = settings.to_yaml();

    assert!(
        yaml.contains("labels: {country: \"no\", version: \"1.10\"}"),
        "{yaml}"
    );
    assert!(
        yaml.contains("pay/ledger: {importers: [\"007\", east]}"),
        "{yaml}"
    );
    assert_eq!(read(&format!("clusterset: prod\n{yaml}")), Ok(settings));
}

#[test]
fn a_restriction_is_lifted_only_by_a_value_that_says_so() {
    let lifted = "clusterset: prod\nclusters: {east: {labels: {}, cost: '', joinHash: ''}}\n\
        namespaces: {pay: {exporters: all, confineBy: \"\"}}\nservices: {pay/ledger: {importers: all}}";
    let lifted = read(lifted).expect("valid");
    assert_eq!(lifted.iter().count(), 7);
    assert!(lifted.iter().all(|setting| *setting == setting.with_default()));

    for text in [
        "",
        "# nothing\n",
        "---\n",
        "clusterset: prod\nnamespaces:\n  pay: {confineBy: }\nservices:\n",
    ] {
        assert_eq!(read(text), Ok(Settings::default()), "{text:?}");
    }
}

#[test]
fn a_file_is_read_as_people_save_it() {
    let utf_16 = [0xfeff].into_iter().chain(EXAMPLE.encode_utf16());
    let variants = [
        format!("\u{feff}{EXAMPLE}").into_bytes(),
        EXAMPLE.replace('\n', "\r\n").into_bytes(),
        format!("---\n{EXAMPLE}---\n").into_bytes(),
        EXAMPLE.replace("200", "\"200\"").into_bytes(),
        utf_16.flat_map(u16::to_le_bytes).collect(),
    ];

    for bytes in variants {
        assert_eq!(
            SettingsFile::parse(&bytes).map(|file| file.settings),
            read(EXAMPLE)
        );
    }
}

#[test]
fn an_error_names_its_line() {
    let hash = "a".repeat(64);
    let same_hash = format!("clusters:\n  a: {{joinHash: {hash}}}\n  b: {{joinHash: {hash}}}");
    // The file after its first line; the line of the error; a part of its message.
    let table = [
        ("clusters:\n  east: {wieght: 2}", 3, "wieght"),
        ("clusters:\n  east:\n    weight: 0", 4, "1 to 10000"),
        ("clusters:\n  east: {}\n  East: {}", 4, "'East'"),
        ("clusters:\n  east: {}\n  east: {}", 4, "east"),
        ("clusters:\n  east: {cost: cheap}", 3, "not a cost"),
        ("clusters:\n  east: {labels: {a: 'b c'}}", 3, "'b c'"),
        ("clusters:\n  east: {joinHash: my-secret}", 3, "64 hexadecimal"),
        (
            "clusters:\n  east: {joinHash: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855}",
            3,
            "an empty text",
        ),
        (&same_hash, 4, "a has the same"),
        ("clusters:\n\u{a0} east: {}", 3, "no-break"),
        ("namespaces:\n  pay: {exporters: []}", 3, "at least one"),
        (
            "namespaces:\n  pay:\n    confineBy: law",
            4,
            "no cluster has the label law",
        ),
        ("services:\n  ledger: {importers: all}", 3, "NAMESPACE/NAME"),
        ("services:\n  pay/ledger: {}", 3, "no `importers`"),
        ("services:\n  pay/ledger:\n    importers:", 3, "`[]` for none"),
        ("services:\n  pay/ledger: {importers: member}", 3, "`[member]`"),
        (
            "services:\n  pay/ledger:\n    importers:\n    - member\n    - mebmer",
            6,
            "no cluster mebmer",
        ),
    ];

    for (rest, line, part) in table {
        let fault = read(&format!("clusterset: prod\n{rest}")).expect_err(rest);
        assert!(
            fault.line == line && fault.message.contains(part),
            "{rest}: {fault:?}"
        );
        assert!(!fault.message.contains("my-secret"));
    }
    for (text, part) in [
        ("clusterset: test", "those of prod"),
        ("clusters: {a: {}}", "names no clusterset"),
    ] {
        assert!(read(text).expect_err(text).message.contains(part), "{text}");
    }
}

#[test]
fn a_confinement_cannot_lose_its_label() {
    let renamed = EXAMPLE.replace("{country: no", "{land: no");
    let file = SettingsFile::parse(renamed.as_bytes()).expect("valid");

    let fault = file
        .check("prod", &read(EXAMPLE).expect("valid"))
        .expect_err("refused");
    assert!(
        fault.line == 8 && fault.message.contains("the label country"),
        "{fault:?}"
    );
    assert_eq!(
        file.check("prod", &file.settings),
        Ok(()),
        "an earlier fault blocks no file"
    );
}

#[test]
fn the_schemas_have_exactly_the_keys_of_the_file() {
    let json = |text| serde_json::from_str::<Value>(text).expect("JSON");
    let mut schema = json(include_str!("../../../clusters/clusterset.schema.json"));
    let chart = json(include_str!("../../../clusters/broker-chart/values.schema.json"));

    let fields = BTreeSet::from_iter(read(EXAMPLE).expect("valid").iter().map(|setting| {
        let path = setting.path();
        (path.section.to_owned(), path.field.to_owned())
    }));
    let mut listed = BTreeSet::from([("clusters".to_owned(), String::new())]);
    for section in ["clusters", "namespaces", "services"] {
        let entry = &schema["properties"][section]["additionalProperties"]["properties"];
        let keys = entry.as_object().expect("an object").keys();
        listed.extend(keys.map(|key| (section.to_owned(), key.clone())));
    }
    assert_eq!(listed, fields);

    schema["properties"]
        .as_object_mut()
        .expect("an object")
        .remove("clusterset");
    assert_eq!(
        chart["properties"]["settings"]["properties"],
        schema["properties"]
    );
    assert_eq!(chart["definitions"], schema["definitions"]);
}
