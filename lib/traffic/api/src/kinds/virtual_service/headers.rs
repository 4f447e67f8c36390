//! The changes of headers in a VirtualService.

use std::collections::BTreeMap;
use std::sync::Arc;

use tombolo_traffic::model::HeaderChanges;
use tombolo_traffic::template::{self, HeaderTemplate, Part};

use crate::finding::Findings;
use crate::kinds::gateway_api::check_headers;
use crate::schema::declare_fields;

declare_fields! {
    #[derive(Default)]
    #[serde(default)]
    pub(super) struct HeaderOperations {
        request: Operations,
        response: Operations,
    }

    #[derive(Default)]
    #[serde(default)]
    struct Operations {
        set: BTreeMap<String, String>,
        add: BTreeMap<String, String>,
        remove: Vec<String>,
    }
}

/// The changes of a rule or of a destination.
#[derive(Debug)]
pub(super) struct Changes {
    pub(super) request: HeaderChanges,
    pub(super) authority: Option<Arc<str>>,
    pub(super) response: HeaderChanges,
}

impl HeaderOperations {
    pub(super) fn parse(&self, path: &str, findings: &mut Findings) -> Changes {
        let path = format!("{path}.headers");
        let mut request = self.request.parse(&path, findings);
        unify(&mut request);
        let mut response = self.response.parse(&path, findings);
        for HeaderTemplate { name, .. } in response.templates.drain(..) {
            findings.warning(
                &path,
                format!("does not set the response header {name}, because only requests can have variables"),
            );
        }
        if self
            .response
            .set
            .keys()
            .chain(self.response.add.keys())
            .any(|name| is_authority(name))
        {
            findings.warning(&path, "does not set the header Host in responses");
        }
        let hosts = self.request.set.keys().chain(self.request.add.keys());
        if hosts.filter(|name| is_authority(name)).count() > 1 {
            findings.warning(
                &path,
                "sets the header Host several times; the first value takes precedence",
            );
        }
        let mut written = self.request.set.iter().chain(&self.request.add);
        let authority = written.find(|(name, value)| is_authority(name) && !value.is_empty());
        let authority = authority.filter(|(_, value)| {
            let is_valid = value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'%');
            if !is_valid {
                findings.warning(
                    &path,
                    "does not change the header Host, because the value is no host",
                );
            }
            is_valid
        });
        Changes {
            request,
            authority: authority.map(|(_, value)| value.as_str().into()),
            response,
        }
    }
}

impl Operations {
    /// The changes without that of the authority.
    fn parse(&self, path: &str, findings: &mut Findings) -> HeaderChanges {
        let pairs = |map: &BTreeMap<String, String>| -> Vec<(Arc<str>, Arc<str>)> {
            let headers = map.iter().filter(|(name, _)| !is_authority(name));
            headers
                .map(|(name, value)| (name.as_str().into(), value.as_str().into()))
                .collect()
        };
        if self.remove.iter().any(|name| is_authority(name)) {
            findings.warning(path, "cannot remove the header Host");
        }
        let remove = self.remove.iter().filter(|name| !is_authority(name));
        let mut changes = HeaderChanges {
            remove: remove.map(|name| name.as_str().into()).collect(),
            ..HeaderChanges::default()
        };
        let set = pairs(&self.set);
        let add = pairs(&self.add);
        check_headers(&set, &add, &changes.remove, path, findings);
        for (written, list, replaces) in [(set, &mut changes.set, true), (add, &mut changes.add, false)] {
            // In Istio, an empty value changes nothing.
            for (name, value) in written.into_iter().filter(|(_, value)| !value.is_empty()) {
                match template::parts(&value).map(|parts| (template::constant(&parts), parts)) {
                    Ok((Some(text), _)) => list.push((name, text.into())),
                    Ok((None, parts)) => changes.templates.push(HeaderTemplate {
                        name,
                        replaces,
                        parts,
                    }),
                    Err(what) => {
                        findings.warning(
                            path,
                            format!("sends the value of {name} as it is written, because it has {what}"),
                        );
                        list.push((name, value));
                    }
                }
            }
        }
        changes
    }
}

fn is_authority(name: &str) -> bool {
    name.eq_ignore_ascii_case("host") || name.eq_ignore_ascii_case(":authority")
}

impl Changes {
    /// Moves the changes of a single destination to its rule. Istio makes one list of both, in which removals come first and additions last.
    pub(super) fn merge_into(&mut self, rule: &mut Self) {
        for (own, all) in [
            (&mut self.request, &mut rule.request),
            (&mut self.response, &mut rule.response),
        ] {
            if !own.templates.is_empty() {
                to_templates(all);
            }
            all.remove.append(&mut own.remove);
            all.set.append(&mut own.set);
            all.add.append(&mut own.add);
            all.templates.append(&mut own.templates);
            unify(all);
        }
    }
}

/// If one value is a template, all become templates. One list can then keep their order.
fn unify(changes: &mut HeaderChanges) {
    if !changes.templates.is_empty() {
        to_templates(changes);
    }
}

fn to_templates(changes: &mut HeaderChanges) {
    for (constants, replaces) in [(&mut changes.set, true), (&mut changes.add, false)] {
        let templates = constants.drain(..).map(|(name, value)| HeaderTemplate {
            name,
            replaces,
            parts: vec![Part::Text(value)],
        });
        changes.templates.extend(templates);
    }
    changes.templates.sort_by_key(|template| !template.replaces);
}
