//! Notices that node mode was removed without releasing its pods, as by `helm rollback` or a GitOps tool that prunes.
//!
//! The proxies would then keep their last endpoints for a day. But an outage must open no pod, so silence is no evidence. Either the
//! cluster's agent says that it has no node mode, or this agent is being deleted and DNS says that the Service of `mesh` is gone.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout};
use tombolo_clusterset::ServiceKey;
use tombolo_daemon::supervise::TaskError;

/// The evidence must last so long without a list. A rollout has replicas of both kinds, and a tool may create a Service again.
const EVIDENCE_MIN: Duration = Duration::from_secs(20);

const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// Since when all attempts to get a list have shown the removal.
#[derive(Debug, Default)]
pub(super) struct Evidence(Option<Instant>);

impl Evidence {
    /// Takes the result of one attempt. Returns whether node mode is gone.
    pub(super) fn add(&mut self, shows_removal: bool, now: Instant) -> bool {
        self.0 = shows_removal.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now >= since + EVIDENCE_MIN)
    }
}

/// Whether the cluster's DNS denies the name of `service`. The resolver of the C library would not tell that from a failure.
pub(super) async fn is_deleted(service: &ServiceKey) -> Result<bool, TaskError> {
    let resolver = fs::read_to_string("/etc/resolv.conf")?;
    let (server, domain) = server_and_domain(&resolver).ok_or("the pod does not use the cluster's DNS")?;
    let name = Name::from_ascii(format!("{}.{}.{domain}.", service.name, service.namespace))?;
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name, RecordType::A));

    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((server, 53)).await?;
    socket.send(&query.to_vec()?).await?;

    let mut answer = [0; 512];
    let length = timeout(DNS_TIMEOUT, socket.recv(&mut answer)).await??;
    let answer = Message::from_vec(&answer[..length])?;
    Ok(answer.metadata.id == query.metadata.id && answer.metadata.response_code == ResponseCode::NXDomain)
}

/// The first name server, and the domain of Services, such as `svc.cluster.local`.
fn server_and_domain(resolver: &str) -> Option<(IpAddr, &str)> {
    let values = |key| {
        resolver
            .lines()
            .find_map(|line| line.strip_prefix(key))
            .map(str::split_whitespace)
    };
    let server = values("nameserver")?.next()?.parse().ok()?;
    let domain = values("search")?.find(|domain| domain.starts_with("svc."))?;
    Some((server, domain.trim_end_matches('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unbroken_evidence_counts() {
        let start = Instant::now();
        let mut evidence = Evidence::default();

        let results = [
            (0, true),
            (19, true),
            (20, false),
            (21, true),
            (40, true),
            (41, true),
        ]
        .map(|(second, shows_removal)| evidence.add(shows_removal, start + Duration::from_secs(second)));
        assert_eq!(results, [false, false, false, false, false, true]);
    }
}
