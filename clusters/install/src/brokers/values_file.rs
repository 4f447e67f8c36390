//! The file of `install broker --values`, which is also the values of the brokers' chart.
//!
//! An omitted option keeps its value, and an empty one is removed. So a lost line cannot make an internal load balancer public.

use serde_json::{Map, Value};

use super::BrokerValues;
use super::values::default_requests;
use crate::values::ValuesError;

/// The option for which an empty text is a value: no class.
const PRIORITY_CLASS: &str = "priorityClassName";

/// The mapping that is replaced as a whole.
const RESOURCES: &str = "resources";

/// The options that every group has, or that cannot change. [`ValuesFile::kept`] does not report them.
const PERMANENT: [&str; 6] = [
    "clusterset",
    "brokers",
    "image",
    "storage",
    "storageClass",
    "loadBalancerClass",
];

/// The keys that only the chart can carry out, each with the refusal of the command.
const ONLY_IN_CHART: [(&str, &str); 2] = [
    (
        "settings",
        "only the chart applies `settings`; move them to a file for `tombolo apply`",
    ),
    (
        "drills",
        "only the chart schedules `drills`; let your own scheduler run `tombolo drill run --scheduled`",
    ),
];

/// The options of one run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ValuesFile {
    /// The options that get a value.
    pub values: BrokerValues,
    /// The clusterset that must exist already.
    pub trust_domain: Option<String>,
    /// The options, and single entries of their mappings, that are removed.
    removed: Vec<(String, Option<String>)>,
}

impl ValuesFile {
    /// Reads the `keys` of a file.
    ///
    /// # Errors
    /// If a key is unknown, or a value has the wrong type.
    pub fn new(mut keys: Map<String, Value>) -> Result<Self, ValuesError> {
        keys.retain(|_, value| !value.is_null());
        for (key, refusal) in ONLY_IN_CHART {
            if keys.remove(key).is_some_and(|value| !is_empty(&value)) {
                return Err(ValuesError::BrokerShape(refusal.to_owned()));
            }
        }
        let trust_domain = keys.remove("trustDomain").filter(|domain| !is_empty(domain));

        let mut removed = Vec::new();
        for (option, value) in &mut keys {
            if is_empty(value) && option != PRIORITY_CLASS {
                removed.push((option.clone(), None));
                // The key stays, so that a misspelt one is refused. Lists and mappings may be empty, but other options may not.
                if value.is_string() || option == RESOURCES {
                    *value = Value::Null;
                }
            } else if let Some(entries) = value.as_object_mut().filter(|_| option != RESOURCES) {
                let empty = entries.iter().filter(|(_, value)| **value == "");
                removed.extend(empty.map(|(key, _)| (option.clone(), Some(key.clone()))));
                entries.retain(|_, value| *value != "");
            }
        }

        if let Some(resources) = keys.get_mut(RESOURCES).and_then(Value::as_object_mut) {
            let defaults = default_requests();
            resources.entry("cpu").or_insert(defaults.cpu.into());
            resources.entry("memory").or_insert(defaults.memory.into());
        }

        Ok(Self {
            values: serde_json::from_value(keys.into()).map_err(shape)?,
            trust_domain: trust_domain
                .map(serde_json::from_value)
                .transpose()
                .map_err(shape)?,
            removed,
        })
    }

    /// `known` without what this file removes, and with its values.
    ///
    /// # Errors
    /// Never: every option can be left out.
    pub fn over(self, known: &BrokerValues) -> Result<BrokerValues, ValuesError> {
        let mut known = serde_json::to_value(known).map_err(shape)?;

        for (option, entry) in &self.removed {
            let (mapping, key) = match entry {
                Some(entry) => (known.get_mut(option), entry),
                None => (Some(&mut known), option),
            };
            if let Some(mapping) = mapping.and_then(Value::as_object_mut) {
                mapping.remove(key);
            }
        }
        Ok(serde_json::from_value::<BrokerValues>(known)
            .map_err(shape)?
            .over(self.values))
    }

    /// The options of `known` that stay only because this file omits them, such as `sourceRanges: ["10.0.0.0/8"]`. A revert in Git
    /// leaves such options behind.
    ///
    /// # Errors
    /// Never: options are always JSON.
    pub fn kept(&self, known: &BrokerValues) -> Result<Vec<String>, ValuesError> {
        let given = serde_json::to_value(&self.values).map_err(shape)?;
        let result = serde_json::to_value(self.clone().over(known)?).map_err(shape)?;

        let options = result.as_object().into_iter().flatten();
        let kept = options
            .filter(|(option, value)| given[option] != **value && !PERMANENT.contains(&option.as_str()));
        Ok(kept.map(|(option, value)| format!("{option}: {value}")).collect())
    }
}

impl From<BrokerValues> for ValuesFile {
    fn from(values: BrokerValues) -> Self {
        Self {
            values,
            ..Self::default()
        }
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes the error by value"
)]
fn shape(error: serde_json::Error) -> ValuesError {
    ValuesError::BrokerShape(error.to_string())
}

fn is_empty(value: &Value) -> bool {
    *value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const KNOWN: &str = "{clusterset: prod, profile: wan, sourceRanges: [10.0.0.0/8], annotations: {internal: 'true', team: a}}";

    fn file(text: &str) -> Result<ValuesFile, ValuesError> {
        ValuesFile::new(serde_saphyr::from_str(text).unwrap())
    }

    #[test]
    fn an_omitted_option_stays_and_an_empty_one_is_removed() {
        let known: BrokerValues = serde_saphyr::from_str(KNOWN).unwrap();
        let table = [
            ("{trustDomain: prod-1, settings: {}, sourceRanges: null}", KNOWN),
            (
                "{profile: '', sourceRanges: [], annotations: {}, priorityClassName: ''}",
                "{clusterset: prod, priorityClassName: ''}",
            ),
            (
                "{resources: {cpu: 1}}",
                &KNOWN.replace("profile", "resources: {cpu: 1, memory: 128Mi}, profile"),
            ),
            (
                "{annotations: {team: '', zone: b}}",
                &KNOWN.replace("team: a", "zone: b"),
            ),
        ];

        for (text, expected) in table {
            let expected: BrokerValues = serde_saphyr::from_str(expected).unwrap();
            assert_eq!(file(text).unwrap().over(&known).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn options_that_a_revert_leaves_behind_are_named() {
        let known: BrokerValues = serde_saphyr::from_str(KNOWN).unwrap();
        let kept = |text: &str| file(text).unwrap().kept(&known).unwrap();

        assert_eq!(
            kept("{profile: lan, annotations: {}}"),
            [r#"sourceRanges: ["10.0.0.0/8"]"#]
        );
        assert_eq!(kept(&KNOWN.replace(", team: a", "")).len(), 1);
        assert!(kept(KNOWN).is_empty());
    }

    #[test]
    fn nothing_is_ignored() {
        for (text, part) in [
            ("{sourceRange: []}", "sourceRange"),
            ("{settings: {clusters: {}}}", "tombolo apply"),
            ("{drills: {shop: {}}}", "--scheduled"),
        ] {
            assert!(file(text).unwrap_err().to_string().contains(part), "{text}");
        }
    }

    #[test]
    fn the_chart_has_exactly_these_options() {
        let schema: Value =
            serde_json::from_str(include_str!("../../../broker-chart/values.schema.json")).unwrap();
        let in_schema = BTreeSet::from_iter(
            schema["properties"]
                .as_object()
                .unwrap()
                .keys()
                .map(String::as_str),
        );

        let unknown = file("{unknown: 1}").unwrap_err().to_string();
        let in_code = unknown.split('`').skip(3).step_by(2).chain([
            "trustDomain",
            "settings",
            "drills",
            "global",
            "enabled",
        ]);
        assert_eq!(in_schema, in_code.collect());
    }
}
