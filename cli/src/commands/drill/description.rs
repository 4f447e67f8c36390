//! Describes the failure of each kind of drill.

use tombolo_clusterset::operations::drill::HttpFault;
use tombolo_clusterset::{Drill, DrillKind};

/// The effect on real traffic, for the confirmation prompt. Continues a sentence that starts with "This".
pub(super) fn effect_on_traffic(drill: &Drill) -> String {
    let Drill { target, from, .. } = drill;
    let seconds = drill.duration.as_secs_f64();
    let isolation = format!("drops all traffic between {target} and all other clusters for {seconds} s");

    match drill.kind {
        DrillKind::ClusterDown => {
            format!("{isolation}; pods in {target} also cannot resolve clusterset.local")
        }
        DrillKind::GatewayKill => isolation,
        DrillKind::BrokerLeaderKill => "kills the leader of the brokers".to_owned(),
        DrillKind::DnsKill => format!("kills the DNS server of {target}"),
        DrillKind::ServiceDown => format!(
            "resets all connections to {} in {target}, and keeps its calls away for {seconds} s",
            drill.service
        ),
        DrillKind::LinkCut => format!("drops all traffic between {from} and {target} for {seconds} s"),
        DrillKind::HttpFault(fault) => format!(
            "{} for {seconds} s, or until more than {} of them have failed",
            what_requests_get(drill, &fault),
            fault.error_budget
        ),
    }
}

/// The failure in one line.
pub(super) fn what_fails(drill: &Drill) -> String {
    let Drill { target, from, .. } = drill;
    match (drill.kind, drill.real) {
        (DrillKind::ClusterDown, false) => format!("{target} drops all packets; connections are not closed"),
        (DrillKind::ClusterDown, true) => format!("all processes of {target} are killed"),
        (DrillKind::ServiceDown, _) => format!("the pods of {} in {target} get no calls", drill.service),
        (DrillKind::GatewayKill, false) => format!("the gateway of {target} drops all packets"),
        (DrillKind::GatewayKill, true) => format!("the gateway of {target} is killed"),
        (DrillKind::LinkCut, _) => format!("all packets between {from} and {target} are dropped"),
        (DrillKind::BrokerLeaderKill, _) => "the leader of the brokers is killed".to_owned(),
        (DrillKind::DnsKill, _) => format!("the DNS server of {target} is killed"),
        (DrillKind::HttpFault(fault), _) => {
            format!("each sidecar of {from} {}", what_requests_get(drill, &fault))
        }
    }
}

/// What happens to the requests, as the end of a sentence about a sidecar or a drill.
fn what_requests_get(drill: &Drill, fault: &HttpFault) -> String {
    let requests = format!(
        "{} of the HTTP requests from {} to {}",
        fault.share, drill.from, drill.service
    );
    let delay = fault.delay.as_millis();
    match (fault.status, delay) {
        (Some(status), 0) => format!("answers {requests} with {status}"),
        (Some(status), _) => format!("delays {requests} by {delay} ms and answers them with {status}"),
        (None, _) => format!("delays {requests} by {delay} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::drill::plan;

    #[test]
    fn confirmation_describes_the_effect_on_real_traffic() {
        for (kind, expected) in [
            (
                DrillKind::ClusterDown,
                "drops all traffic between east and all other clusters for 2 s; pods in east also cannot resolve clusterset.local",
            ),
            (
                DrillKind::GatewayKill,
                "drops all traffic between east and all other clusters for 2 s",
            ),
            (
                DrillKind::LinkCut,
                "drops all traffic between west and east for 2 s",
            ),
            (
                plan::tests::http_fault(),
                "delays 20 % of the HTTP requests from west to shop/checkout by 100 ms and answers them with 503 for 2 s, \
                 or until more than 1 % of them have failed",
            ),
        ] {
            assert_eq!(effect_on_traffic(&plan::tests::drill(kind)), expected);
        }
    }
}
