//! A soak test: a day of changes in twenty minutes.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use tombolo_lab::fleet::{Id, Role};
use tombolo_lab::wide_area::{AKS, BROKERS, CLUSTERS, EKS};

use crate::budget::Budget;
use crate::harness::Harness;
use crate::load::Load;
use crate::propagation::ExportRate;
use crate::story::{BASELINE, Needs, Share, Story};

/// Default length.
pub const LENGTH: Duration = Duration::from_secs(20 * 60);

/// The time by which the wall clocks advance.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Number of temporary exports.
pub const EXPORTS: u32 = 10_000;

/// Interval of gateway restarts. Two gateways are drained or killed in turn. Links that flap more often than once in 12
/// s are damped.
const RESTART_INTERVAL: Duration = Duration::from_secs(30);

/// Interval of changes to the wall clocks. Each change is 72 s, which is less than the clock skew that certificates
/// allow.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of a drain, which may take 25 s. Flows take at most 6 s.
const DRAIN: Duration = Duration::from_secs(26);

pub(super) const SOAK: Story = Story {
    name: "soak",
    title: "a day of changes in 20 minutes: 10,000 temporary exports, gateway restarts and certificate renewals; resource use must not grow",
    share: Share::Soak,
    load: Load {
        gateway: 20.0,
        sidecar: 10.0,
        flows: 2.0,
        datagram_flows: 0.5,
        ..Load::STEADY
    },
    needs: Needs {
        clocks: true,
        // 10,000 exports in 20 minutes. Each exists for 20 s, so there are about 170 at a time.
        export_rate: ExportRate {
            every: Duration::from_millis(LENGTH.as_millis() as u64 / EXPORTS as u64),
            life: Duration::from_secs(20),
            watched: 10,
        },
        ..Needs::USUAL
    },
    budget: Budget {
        interrupted: None,
        datagram_outage_ms: None,
        ..Budget::NOTHING
    },
    run: |harness| Box::pin(soak(harness)),
    ..Story::USUAL
};

/// Sidecars log and trace every request. Nothing listens at the collector's address, so they must drop the spans.
fn telemetry() -> Value {
    json!({
        "apiVersion": "mesh.tombolo.io/v1alpha1",
        "kind": "TelemetryPolicy",
        "metadata": {"name": "all", "namespace": "tombolo-system"},
        "spec": {"accessLog": {}, "tracing": {"collector": "127.0.0.1:4317", "percent": 100}},
    })
}

async fn soak(harness: &mut Harness) -> Result<()> {
    for cluster in CLUSTERS {
        harness
            .lab
            .layout
            .apply(cluster, "telemetry-policy", &[telemetry()])?;
    }
    sleep(BASELINE).await;

    let length = harness.soak_for;
    let restarted = [AKS, EKS];
    harness.measure_resources(&restarted.map(|cluster| (cluster, Role::Gateway)));
    let fleet = harness.lab.fleet.clone();
    let began = Instant::now();
    let mut clock = began;
    // Time passed on the wall clocks. The speed is the same for shorter and longer soaks.
    let mut passed = Duration::ZERO;
    let mut restart = began + RESTART_INTERVAL;
    let mut restarts = 0_usize;
    // The draining gateway and its exit. The clocks continue meanwhile.
    let mut draining = None;
    while began.elapsed() < length {
        tokio::select! {
            () = sleep_until(clock) => {
                clock += CLOCK_INTERVAL;
                passed = DAY.mul_f64(began.elapsed().as_secs_f64() / LENGTH.as_secs_f64());
                for node in CLUSTERS.iter().chain(&BROKERS) {
                    harness.lab.set_clock(*node, &format!("+{}", passed.as_secs()))?;
                }
            }
            () = sleep_until(restart), if draining.is_none() => {
                restart += RESTART_INTERVAL;
                let gateway = (restarted[restarts % 2], Role::Gateway);
                let what = format!("the gateway of {} is restarted", gateway.0.name);
                if restarts % 4 < 2 {
                    harness.kill(what, gateway).await?;
                    harness.start_again(gateway)?;
                } else {
                    harness.mark_failure(what);
                    draining = Some((gateway, Box::pin(fleet.stop(gateway, DRAIN))));
                }
                restarts += 1;
            }
            (gateway, ended) = drained(&mut draining), if draining.is_some() => {
                ended?;
                draining = None;
                harness.start_again(gateway)?;
            }
        }
    }
    if draining.is_some() {
        let (gateway, ended) = drained(&mut draining).await;
        ended?;
        harness.start_again(gateway)?;
    }
    harness.mark(format!("{restarts} gateways were restarted"));
    let part = length.as_secs_f64() / LENGTH.as_secs_f64();
    let wanted = (f64::from(EXPORTS) * part) as u64;
    let exported = harness.propagation.exported();
    // The last few exports may not have been added yet.
    harness.check(
        format!("{wanted} exports were added"),
        exported * 100 >= wanted * 99,
        exported.to_string(),
    );
    harness.check_certificates_renewed(passed)?;
    harness.wait_for_links().await?;
    for cluster in CLUSTERS {
        harness.wait_for_control_plane(cluster).await?;
    }
    Ok(())
}

/// Waits for the exit of the draining gateway. Never resolves if there is none.
async fn drained<T>(draining: &mut Option<(Id, impl Future<Output = T> + Unpin)>) -> (Id, T) {
    match draining {
        Some((gateway, ended)) => (*gateway, ended.await),
        None => std::future::pending().await,
    }
}
