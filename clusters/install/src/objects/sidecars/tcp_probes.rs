//! Replaces probes of type `tcpSocket` with requests to the sidecar, which connects to the port: see [`TCP_PROBE_PATH`].

use tombolo_clusterset::mesh::{ENABLED, REWRITE_TCP_PROBES_ANNOTATION, TCP_PROBE_PATH};
use tombolo_injection::parts::{CONTAINER_LISTS, PROBE_FIELDS, tcp_probe};

use super::cel::{computed, expression};
use crate::istio::{INJECT, INJECTION_LABEL, REVISION_LABEL};

/// The probes to replace, as an expression. Each has the JSON Pointer `probe` and the `port`.
///
/// There are none if the pod keeps its probes, or if Istio may add its sidecar after the policy. Istio would copy the new probes into its own settings, and they would
/// fail once the policy has taken Tombolo's sidecar out again.
pub(super) fn list() -> String {
    let of_field = |list: &str, field: &str| {
        format!(
            "object.spec.?{list}.orValue([]).transformList(i, c, \
             c.?{field}.?tcpSocket.hasValue() && c.{field}.tcpSocket.?host.orValue('') == '',\n  \
             (type(c.{field}.tcpSocket.port) == string\n    \
             ? c.?ports.orValue([]).filter(q, q.?name.orValue('') == c.{field}.tcpSocket.port).map(q, string(q.containerPort))\n    \
             : [string(c.{field}.tcpSocket.port)]\n  \
             ).map(port, {{'probe': '/spec/{list}/' + string(i) + '/{field}', 'port': port}}))"
        )
    };
    let all = CONTAINER_LISTS.map(|list| PROBE_FIELDS.map(|field| of_field(list, field)));
    format!(
        "object.metadata.?annotations[?'{REWRITE_TCP_PROBES_ANNOTATION}'].orValue('') == 'false' ||\n{} ? [] : (\n{}\n).flatten()",
        is_requested_from_istio(),
        all.as_flattened().join(" +\n")
    )
}

/// The JSON Patch that replaces `probes`, the result of [`list`], as an expression.
pub(super) fn patch(probes: &str) -> String {
    let request = tcp_probe(computed(&format!("'{TCP_PROBE_PATH}' + p.port")));
    format!(
        "{probes}.map(p, JSONPatch{{op: 'remove', path: p.probe + '/tcpSocket'}}) +\n\
         {probes}.map(p, JSONPatch{{op: 'add', path: p.probe + '/httpGet', value: {}}})",
        expression(&request)
    )
}

fn is_requested_from_istio() -> String {
    let label = |object: &str, name: &str| format!("{object}.metadata.?labels[?'{name}']");
    format!(
        "{}.orValue('') == '{ENABLED}' || {}.hasValue() ||\n{}.orValue('') == 'true' || {}.hasValue()",
        label("namespaceObject", INJECTION_LABEL),
        label("namespaceObject", REVISION_LABEL),
        label("object", INJECT),
        label("object", REVISION_LABEL),
    )
}
