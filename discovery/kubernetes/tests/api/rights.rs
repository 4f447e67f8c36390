//! A permission that is missing is named where an operator looks. All other tests run with the rights of an installation.

use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use tombolo_bed::Options;

use super::Stage;
use super::member::{ACCOUNT, Member};

/// Takes `verb` on `resource` from the agent. Gives the role as it was.
fn forbid(member: &Member, resource: &str, verb: &str) -> ClusterRole {
    let roles: Api<ClusterRole> = Api::all(member.client.clone());
    let before = member.runtime.block_on(roles.get(ACCOUNT)).unwrap();
    let mut role = before.clone();
    for rule in role.rules.iter_mut().flatten() {
        if rule.resources.iter().flatten().any(|name| name == resource) {
            rule.verbs.retain(|known| known != verb);
        }
    }
    assert_ne!(role.rules, before.rules, "nothing was taken away");
    member
        .runtime
        .block_on(roles.replace(ACCOUNT, &PostParams::default(), &role))
        .unwrap();
    before
}

fn restore(member: &Member, role: &ClusterRole) {
    let roles: Api<ClusterRole> = Api::all(member.client.clone());
    let params = PatchParams::default();
    let patch = Patch::Merge(json!({"rules": role.rules}));
    member
        .runtime
        .block_on(roles.patch(ACCOUNT, &params, &patch))
        .unwrap();
}

#[test]
#[ignore = "needs an API server; `make api-servers` runs it"]
fn a_missing_permission_is_named() {
    let mut stage = Stage::set(Options::default());
    let Stage {
        east, far, replica, ..
    } = &mut stage;
    far.export("shop/first", 80, &["10.2.0.1"]);
    east.until("an import", &1, |east| east.addresses("shop/first", "far").len());

    // To make Services.
    let role = forbid(east, "services", "create");
    far.export("shop/web", 80, &["10.2.0.1"]);
    east.until("the permission in the condition", &(true, true), |east| {
        let (word, message) = east.import_condition("shop/web").unwrap_or_default();
        (
            word == "False Pending",
            message.contains("cannot create resource \"services\""),
        )
    });
    restore(east, &role);
    east.until("the import after all", &1, |east| {
        east.addresses("shop/web", "far").len()
    });
    east.until("its condition", &Some("True Ready".to_owned()), |east| {
        east.import_condition("shop/web").map(|(word, _)| word)
    });

    // To see slices, from the start.
    replica.stop_agent();
    let role = forbid(east, "endpointslices", "list");
    replica.start_agent();
    east.until("the permission in the readiness", &(true, true), |_| {
        let said = replica.readiness();
        (
            said.contains("503"),
            said.contains("cannot watch endpointslices") && said.contains("cannot list resource"),
        )
    });
    restore(east, &role);
    far.export("shop/more", 80, &["10.2.0.1"]);
    east.until("work goes on", &1, |east| {
        east.addresses("shop/more", "far").len()
    });
    east.until("readiness", &true, |_| replica.readiness().contains("200 OK"));
    replica.stop_agent();
}
