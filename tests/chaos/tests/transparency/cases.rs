//! Single situations that the scripts do not have. All share one clusterset.

mod balancing;
mod connections;
mod earlier;
mod peer;
mod protocols;
mod routes;
mod versions;

use super::lab::{Lab, Running};

/// What a case checks once its services run.
type Check = Box<dyn FnOnce(&Running)>;

#[test]
fn unusual_clients_and_servers_work_and_get_round_no_rule() {
    let mut lab = Lab::new();
    let cases = [
        protocols::CASES,
        connections::CASES,
        balancing::CASES,
        routes::CASES,
        versions::CASES,
    ]
    .concat();
    let checks: Vec<Check> = cases.into_iter().map(|prepare| prepare(&mut lab)).collect();
    let lab = lab.start();
    checks.into_iter().for_each(|check| check(&lab));
}
