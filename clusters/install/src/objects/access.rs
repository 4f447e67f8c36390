//! ServiceAccounts and RBAC roles, built from the permission tables.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding, RoleRef, Subject};
use tombolo_clusterset::mesh::node_mode::OBJECT_NAME;
use tombolo_kubernetes::api::well_known::EDGE_CONTROLLER;

use super::{NAME, Object, meta};
use crate::options::InstallOptions;
use crate::permissions::{
    AGENT, BROKER_CHART, CAPTURE_PROBE, EDGE, EDGE_INSTALLER, INSTALLER, MESH_INSTALLER,
    NODE_AGENT_INSTALLER, NODE_MODE, NODE_MODE_INSTALLER, NODE_MODE_PRIORITY_CLASS, PRIORITY_CLASS,
    Permission, Scope, WEBHOOK_KEY, WRITE_EXPORTS,
};

/// ServiceAccount of the pods.
pub(crate) const AGENT_ACCOUNT: &str = "tombolo-agent";
/// ServiceAccount for installing without administrator rights.
const INSTALLER_ACCOUNT: &str = "tombolo-installer";
/// ServiceAccount and Deployment that make the key of the webhook.
pub(super) const WEBHOOK_KEY_ACCOUNT: &str = "tombolo-webhook-key";
const RBAC: &str = "rbac.authorization.k8s.io";

/// ServiceAccount, roles and bindings of the agent.
pub(super) fn agent(namespace: &str, write_exports: bool) -> Vec<Object> {
    let permissions = AGENT
        .iter()
        .copied()
        .chain(write_exports.then_some(WRITE_EXPORTS));
    account_with_permissions(namespace, AGENT_ACCOUNT, &Vec::from_iter(permissions))
}

/// The same for the edge controller.
pub(super) fn edge(namespace: &str) -> Vec<Object> {
    account_with_permissions(namespace, EDGE_CONTROLLER, EDGE)
}

/// The same for the pod that makes the key of the webhook.
pub(super) fn webhook_key(namespace: &str) -> Vec<Object> {
    account_with_permissions(namespace, WEBHOOK_KEY_ACCOUNT, WEBHOOK_KEY)
}

/// The same for the Job of the brokers' chart. Its name has the namespace, so that a cluster can have several groups.
pub(super) fn broker_chart(namespace: &str) -> Vec<Object> {
    account_with_permissions(
        namespace,
        &format!("tombolo-broker-chart-{namespace}"),
        BROKER_CHART,
    )
}

/// The ServiceAccount of scheduled drills. It has no permissions.
pub(super) fn scheduled_drills(namespace: &str) -> Vec<Object> {
    account_with_permissions(namespace, "tombolo-drills", &[])
}

/// The further roles and bindings of the agent in node mode.
pub(super) fn node_mode(namespace: &str) -> Vec<Object> {
    roles(namespace, OBJECT_NAME, AGENT_ACCOUNT, NODE_MODE)
}

/// A ServiceAccount that may run `join`, `upgrade` and `leave`. An administrator applies it once.
#[must_use]
pub fn installer_objects(options: &InstallOptions) -> Vec<Object> {
    let mut all = vec![super::namespace(options)];
    let mesh = MESH_INSTALLER
        .iter()
        .chain(CAPTURE_PROBE)
        .filter(|_| options.mesh);
    let node_agent = NODE_AGENT_INSTALLER
        .iter()
        .filter(|_| options.node_agent.is_some());
    let permissions: Vec<Permission> = INSTALLER
        .iter()
        .chain(AGENT)
        .chain(options.write_exports.then_some(&WRITE_EXPORTS))
        .chain((options.priority_class.as_deref() == Some(NAME)).then_some(&PRIORITY_CLASS))
        .chain(
            (options.node_mode && options.priority_class.as_deref() == Some(NAME))
                .then_some(&NODE_MODE_PRIORITY_CLASS),
        )
        .chain(mesh)
        .chain(node_agent)
        .chain(
            NODE_MODE
                .iter()
                .chain(NODE_MODE_INSTALLER)
                .filter(|_| options.node_mode),
        )
        .chain(EDGE.iter().chain(EDGE_INSTALLER).filter(|_| options.edge))
        .copied()
        .collect();
    all.extend(account_with_permissions(
        options.namespace.as_str(),
        INSTALLER_ACCOUNT,
        &permissions,
    ));
    all
}

/// A ServiceAccount with roles and bindings for each scope in `permissions`.
fn account_with_permissions(namespace: &str, account: &str, permissions: &[Permission]) -> Vec<Object> {
    let mut all = vec![Object::new(&ServiceAccount {
        metadata: meta(Some(namespace), account, None),
        // The token is mounted explicitly, only into the containers that need it.
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    })];
    all.extend(roles(namespace, account, account, permissions));
    all
}

/// Roles and bindings with this `name`, which give `permissions` to `account`.
fn roles(namespace: &str, name: &str, account: &str, permissions: &[Permission]) -> Vec<Object> {
    let mut all = Vec::new();
    let subjects = Some(vec![Subject {
        kind: "ServiceAccount".to_owned(),
        name: account.to_owned(),
        namespace: Some(namespace.to_owned()),
        ..Subject::default()
    }]);
    let role_ref = |kind: &str| RoleRef {
        api_group: RBAC.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    let rules = |scope: Scope| {
        let in_scope = permissions
            .iter()
            .filter(move |permission| permission.scope == scope);
        Some(in_scope.map(Permission::rule).collect::<Vec<_>>()).filter(|rules| !rules.is_empty())
    };
    if let Some(rules) = rules(Scope::Cluster) {
        all.push(Object::new(&ClusterRole {
            metadata: meta(None, name, None),
            rules: Some(rules),
            ..ClusterRole::default()
        }));
        all.push(Object::new(&ClusterRoleBinding {
            metadata: meta(None, name, None),
            role_ref: role_ref("ClusterRole"),
            subjects: subjects.clone(),
        }));
    }
    for (scope, role_namespace) in [(Scope::Own, namespace), (Scope::KubeSystem, "kube-system")] {
        if let Some(rules) = rules(scope) {
            all.push(Object::new(&Role {
                metadata: meta(Some(role_namespace), name, None),
                rules: Some(rules),
            }));
            all.push(Object::new(&RoleBinding {
                metadata: meta(Some(role_namespace), name, None),
                role_ref: role_ref("Role"),
                subjects: subjects.clone(),
            }));
        }
    }
    all
}
