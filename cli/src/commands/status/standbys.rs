//! Finds the services whose remaining pods are fewer than those that have failed. Only a stated cap protects their own callers.

use tombolo_clusterset::model::remote_calls::cap_advice;
use tombolo_clusterset::{Export, Lease, shortened_list};

use super::services::limited;
use crate::finding::Finding;
use crate::operator::BrokerRecords;

/// Most clusters in one finding.
const NAMED_MAX: usize = 3;

/// One warning for each such service.
pub(super) fn small_standbys(records: &BrokerRecords) -> Vec<Finding> {
    let has_failed = |export: &&Export| {
        let member = records.members.get(&export.cluster);
        export.ready_replicas() == 0 || member.is_some_and(|member| member.view.lease == Lease::Lost)
    };
    let names = |exports: &[&Export]| {
        shortened_list(&Vec::from_iter(exports.iter().map(|one| &one.cluster)), NAMED_MAX)
    };

    let findings = records.services().into_iter().filter_map(|(service, exports)| {
        let (mut failed, serving): (Vec<&Export>, Vec<&Export>) = exports.into_iter().partition(has_failed);
        failed.retain(|export| pods(export) > 0);

        let lost: usize = failed.iter().copied().map(pods).sum();
        let ready: usize = serving
            .iter()
            .map(|export| export.ready_replicas() as usize)
            .sum();
        (ready > 0 && lost > ready).then(|| {
            let failed = names(&failed);
            let serving = names(&serving);
            let message = format!(
                "{lost} pods have failed in {failed}, and their calls go to only {ready} in {serving}"
            );
            Finding::warning(
                service.to_string(),
                message,
                format!("{}, unless it has that cap", cap_advice(&serving)),
            )
        })
    });
    limited(findings.collect(), "see `tombolo get exports`")
}

/// The listed pods of `export`. A pod of a dual-stack Service has an endpoint in each family.
fn pods(export: &Export) -> usize {
    let family = export.slices.first().map(|slice| slice.family);
    let slices = export.slices.iter().filter(|slice| Some(slice.family) == family);

    slices.map(|slice| slice.endpoints.len()).sum()
}

#[cfg(test)]
mod tests {
    use tombolo_clusterset::Readiness;

    use super::*;
    use crate::commands::get::fixtures;

    /// The findings if `east` has so many pods in this state. `west` has one ready pod.
    fn lines(pods: usize, readiness: Readiness, lease: Lease) -> Vec<String> {
        let observed = fixtures::west();
        let mut records = BrokerRecords::from_agent(&observed.snapshot, &observed.inspect.records);

        for record in records.exports.values_mut() {
            let export = &mut record.export;
            let (count, readiness) = if export.cluster.as_str() == "east" {
                (pods, readiness)
            } else {
                (1, Readiness::Ready)
            };

            export.slices.truncate(1);
            let mut pod = export.slices[0].endpoints[0].clone();
            pod.readiness = readiness;
            export.slices[0].endpoints = vec![pod; count];
        }
        for (cluster, member) in &mut records.members {
            member.view.lease = if cluster.as_str() == "east" {
                lease
            } else {
                Lease::Alive
            };
        }

        small_standbys(&records).iter().map(Finding::line).collect()
    }

    #[test]
    fn a_cap_is_advised_only_while_a_larger_cluster_has_failed() {
        let expected = [
            "warning: shop/checkout: 8 pods have failed in east, and their calls go to only 1 in west; if west is \
             overloaded, add pods there, or set `tombolo.io/remote-calls-per-pod` of its ServiceExport to two thirds of a pod's workers, unless it has that cap",
        ];

        assert_eq!(lines(8, Readiness::NotReady, Lease::Alive), expected);
        assert_eq!(lines(8, Readiness::Ready, Lease::Lost), expected);
        assert_eq!(lines(8, Readiness::Ready, Lease::Alive), [""; 0]);
        assert_eq!(lines(1, Readiness::NotReady, Lease::Alive), [""; 0]);
        assert_eq!(lines(0, Readiness::NotReady, Lease::Alive), [""; 0]);
    }
}
