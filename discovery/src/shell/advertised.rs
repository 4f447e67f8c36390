//! Reports a `gateway.advertise` whose names give no address.

use std::net::SocketAddr;

use tokio::sync::watch;
use tombolo_clusterset::shortened_list;
use tombolo_daemon::address::HostPort;

use crate::platform::ClusterProblem;

/// Most names in the message.
const NAMED_MAX: usize = 3;

/// Runs until the sender of `resolved` is dropped.
pub(super) async fn report_unresolved(
    configured: Vec<HostPort>,
    mut resolved: watch::Receiver<Vec<SocketAddr>>,
    problems: watch::Sender<Vec<ClusterProblem>>,
) {
    loop {
        let has_none = resolved.borrow_and_update().is_empty() && !configured.is_empty();
        let problem = has_none.then(|| ClusterProblem {
            message: format!(
                "other clusters cannot dial its gateway, because {} does not resolve",
                shortened_list(&configured, NAMED_MAX)
            ),
            advice: "correct `gateway.advertise`, or create the DNS record".to_owned(),
            is_warning: true,
        });
        problems.send_replace(Vec::from_iter(problem));

        if resolved.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_is_reported_until_it_resolves() {
        let (addresses, resolved) = watch::channel(Vec::new());
        let (sender, mut problems) = watch::channel(Vec::new());
        tokio::spawn(report_unresolved(
            vec!["east.example:7443".parse().unwrap()],
            resolved,
            sender,
        ));

        problems.changed().await.unwrap();
        assert!(
            problems.borrow()[0]
                .message
                .contains("east.example:7443 does not resolve")
        );

        addresses.send_replace(vec!["192.0.2.1:7443".parse().unwrap()]);
        problems.changed().await.unwrap();
        assert!(problems.borrow().is_empty());
    }
}
