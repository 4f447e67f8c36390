//! Single situations that the scripts do not have. Those of a test share one clusterset.

mod balancing;
mod channels;
mod connections;
mod dead_hosts;
mod earlier;
mod limits;
mod peer;
mod protocols;
mod routes;
mod stalls;
mod suites;
mod targets;
mod versions;

use super::lab::{Lab, Running};

/// What a case checks once its services run.
type Check = Box<dyn FnOnce(&Running)>;

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn unusual_clients_and_servers_work_and_get_round_no_rule() {
    run(&[protocols::CASES, connections::CASES, balancing::CASES].concat());
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn policies_choose_endpoints_connections_and_versions() {
    run(&[routes::CASES, versions::CASES].concat());
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_client_keeps_its_connection_to_the_server() {
    run(channels::CASES);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn a_keepalive_notices_a_frozen_server() {
    run(&[
        stalls::a_ping_is_answered_only_while_the_server_runs,
        stalls::a_frozen_pod_loses_only_its_own_streams,
    ]);
}

#[test]
#[ignore = "needs other programs and a network namespace; `make e2e` runs it"]
fn stalled_uploads_stay_within_the_memory_of_gateways() {
    run(&[
        stalls::a_stalled_upload_stops_no_other_call,
        stalls::gateways_bound_and_return_their_memory,
    ]);
}

fn run(cases: &[fn(&mut Lab) -> Check]) {
    let mut lab = Lab::new();
    let checks: Vec<Check> = cases.iter().map(|prepare| prepare(&mut lab)).collect();
    let lab = lab.start();
    checks.into_iter().for_each(|check| check(&lab));
}
