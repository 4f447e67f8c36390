//! Measures how long the standby clusters need for their pods. A real loss comes without warning, so a drill prepares nothing.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until};
use tombolo_clusterset::model::steering::ALL_PERCENT;
use tombolo_clusterset::operations::drain::{Exporters, Requirement, Wait};
use tombolo_clusterset::operations::drill::Cut;
use tombolo_clusterset::{Drill, shortened_list};

use crate::operator::view::from_brokers;
use crate::operator::{BrokerConnector, BrokerRecords};
use crate::output::{eprint_line, warn};

const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Most services in the result's text.
const NAMED_MAX: usize = 3;

/// The pods of one service in one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Standby {
    service: String,
    cluster: String,
    wanted: u32,
    /// Time from the failure until they were ready; null if they were not seen ready during the failure.
    ready_after_ms: Option<u64>,
    #[serde(skip)]
    wait: Wait,
}

/// The pods that the failure of `drill` calls for.
pub(super) fn expected(records: &BrokerRecords, drill: &Drill) -> Vec<Standby> {
    let members = records.member_views();
    let is_concerned = |wait: &Wait| match drill.kind.properties().cuts {
        Some(Cut::Link) => wait.cluster == drill.from,
        _ => drill.kind.moves_calls() && drill.takes_away(&wait.service),
    };

    let waits = records.services().into_iter().flat_map(|(key, exports)| {
        let exporters = Exporters::new(&members, &exports, |by, to| {
            records.grants.may_import(key, by, to)
        });
        Requirement::of_loss(exporters, &drill.target, ALL_PERCENT).pods
    });
    let standby = |wait: Wait| Standby {
        service: wait.service.to_string(),
        cluster: wait.cluster.to_string(),
        wanted: wait.wanted,
        ready_after_ms: (wait.ready >= wait.wanted).then_some(0),
        wait,
    };
    waits.filter(is_concerned).map(standby).collect()
}

/// Shows the pods until they are ready, or the failure ends.
pub(super) async fn watch(all: &mut [Standby], connector: &BrokerConnector, drill: &Drill, started: Instant) {
    let failed = started + drill.baseline;
    let tell =
        |one: &Standby| eprint_line(&format!("{:6.1}s  {}", started.elapsed().as_secs_f64(), one.wait));
    sleep_until(failed).await;
    all.iter().for_each(tell);

    while failed.elapsed() < drill.duration && all.iter().any(|one| one.ready_after_ms.is_none()) {
        sleep(POLL_PAUSE).await;
        match from_brokers(connector).await {
            Ok((_, records)) => {
                for one in all.iter_mut() {
                    if one.update(&records, failed.elapsed()) {
                        tell(one);
                    }
                }
            }
            Err(error) => warn(&format!("cannot count the standby's pods: {error:#}")),
        }
    }
}

/// The result in one line. None if no pods had to be added.
pub(super) fn summary(all: &[Standby]) -> Option<String> {
    let late: Vec<&Wait> = all
        .iter()
        .filter(|one| one.ready_after_ms.is_none())
        .map(|one| &one.wait)
        .collect();
    if !late.is_empty() {
        return Some(format!(
            "not ready: {}; try a longer --duration",
            shortened_list(&late, NAMED_MAX)
        ));
    }

    Some(match all.iter().filter_map(|one| one.ready_after_ms).max()? {
        0 => "ready before the failure".to_owned(),
        ms => format!("ready after {} s", ms.div_ceil(1_000)),
    })
}

impl Standby {
    /// Returns whether the number of ready pods has changed.
    fn update(&mut self, records: &BrokerRecords, since_failure: Duration) -> bool {
        let record = records
            .exports
            .get(&(self.wait.service.clone(), self.wait.cluster.clone()));
        let ready = record.map_or(0, |record| record.export.ready_replicas());
        if ready >= self.wanted {
            self.ready_after_ms
                .get_or_insert(u64::try_from(since_failure.as_millis()).unwrap_or(u64::MAX));
        }
        std::mem::replace(&mut self.wait.ready, ready) != ready
    }
}
