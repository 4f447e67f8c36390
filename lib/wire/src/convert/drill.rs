//! Conversions of drills.

use std::time::Duration;

use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::operations::drill::{
    DELAY_MAX, DRILL_MAX, Drill, DrillId, DrillKind, FaultTally, HttpFault,
};

use super::{InvalidField, cluster_id, port, required, service_key, text};
use crate::v1;

/// Maximum number of requests per second of a drill. A drill is a measurement, not a load test.
pub const MAX_DRILL_RATE: u32 = 1_000;

/// The kind of a drill, with its parameters.
fn kind(drill: &v1::Drill) -> Result<DrillKind, InvalidField> {
    let unknown = |_| InvalidField::new("kind", format!("{} is not known to this version", drill.kind));
    Ok(match v1::DrillKind::try_from(drill.kind).map_err(unknown)? {
        v1::DrillKind::Unspecified => return Err(InvalidField::new("kind", "is not set")),
        v1::DrillKind::ClusterDown => DrillKind::ClusterDown,
        v1::DrillKind::ServiceDown => DrillKind::ServiceDown,
        v1::DrillKind::GatewayKill => DrillKind::GatewayKill,
        v1::DrillKind::LinkCut => DrillKind::LinkCut,
        v1::DrillKind::BrokerLeaderKill => DrillKind::BrokerLeaderKill,
        v1::DrillKind::DnsKill => DrillKind::DnsKill,
        v1::DrillKind::HttpFault => {
            if drill.target != drill.from {
                let reason = format!("must be {}, whose sidecars inject the faults", drill.from);
                return Err(InvalidField::new("target", reason));
            }
            let fault = required("http_fault", drill.http_fault.as_ref())?;
            DrillKind::HttpFault(
                fault
                    .try_into()
                    .map_err(|invalid: InvalidField| invalid.within("http_fault"))?,
            )
        }
    })
}

impl From<DrillKind> for v1::DrillKind {
    fn from(kind: DrillKind) -> Self {
        match kind {
            DrillKind::ClusterDown => Self::ClusterDown,
            DrillKind::ServiceDown => Self::ServiceDown,
            DrillKind::GatewayKill => Self::GatewayKill,
            DrillKind::LinkCut => Self::LinkCut,
            DrillKind::BrokerLeaderKill => Self::BrokerLeaderKill,
            DrillKind::DnsKill => Self::DnsKill,
            DrillKind::HttpFault(_) => Self::HttpFault,
        }
    }
}

impl TryFrom<&v1::HttpFault> for HttpFault {
    type Error = InvalidField;
    fn try_from(fault: &v1::HttpFault) -> Result<Self, InvalidField> {
        let status = match u16::try_from(fault.status) {
            Ok(0) => None,
            Ok(status @ 400..=599) => Some(status),
            _ => {
                let reason = format!("{} is not the status of an error; use 400 to 599", fault.status);
                return Err(InvalidField::new("status", reason));
            }
        };
        let delay = Duration::from_millis(fault.delay_ms);
        if delay > DELAY_MAX {
            let reason = format!("{} ms is longer than {} s", fault.delay_ms, DELAY_MAX.as_secs());
            return Err(InvalidField::new("delay_ms", reason));
        }
        if status.is_none() && delay.is_zero() {
            return Err(InvalidField::new(
                "status",
                "is not set, and neither is delay_ms; set one of them",
            ));
        }
        let share = |field: &str, steps: u32| {
            let reason = format!("{steps} is more than 10000, which is 100 %");
            Share::of_steps(steps).ok_or_else(|| InvalidField::new(field, reason))
        };
        Ok(Self {
            status,
            delay,
            share: share("share", fault.share)?,
            error_budget: share("error_budget", fault.error_budget)?,
        })
    }
}

impl From<HttpFault> for v1::HttpFault {
    fn from(fault: HttpFault) -> Self {
        Self {
            status: fault.status.map_or(0, u32::from),
            delay_ms: milliseconds(fault.delay),
            share: fault.share.steps(),
            error_budget: fault.error_budget.steps(),
        }
    }
}

impl From<&v1::HttpFaultTally> for FaultTally {
    fn from(tally: &v1::HttpFaultTally) -> Self {
        Self {
            requests: tally.requests,
            delayed: tally.delayed,
            with_error: tally.with_error,
            hidden: tally.hidden,
            failed: tally.failed,
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl TryFrom<&v1::Drill> for Drill {
    type Error = InvalidField;
    fn try_from(drill: &v1::Drill) -> Result<Self, InvalidField> {
        if drill.rate_per_second == 0 || drill.rate_per_second > MAX_DRILL_RATE {
            let reason = format!(
                "{} is out of range; use 1 to {MAX_DRILL_RATE}",
                drill.rate_per_second
            );
            return Err(InvalidField::new("rate_per_second", reason));
        }
        let drill = Self {
            id: DrillId(drill.id),
            kind: kind(drill)?,
            target: cluster_id("target", &drill.target)?,
            from: cluster_id("from", &drill.from)?,
            service: service_key("service", drill.service.as_ref())?,
            port: if drill.port == 0 {
                None
            } else {
                Some(port("port", drill.port)?)
            },
            http_get: if drill.http_get.is_empty() {
                None
            } else {
                Some(http_path(&drill.http_get)?)
            },
            rate_per_second: drill.rate_per_second,
            baseline: phase("baseline_ms", drill.baseline_ms)?,
            duration: phase("duration_ms", drill.duration_ms)?,
            recovery: phase("recovery_ms", drill.recovery_ms)?,
            real: drill.real,
        };
        if drill.total() > DRILL_MAX {
            let reason = format!(
                "the drill would last {} s; at most {} s are allowed",
                drill.total().as_secs(),
                DRILL_MAX.as_secs()
            );
            return Err(InvalidField::new("duration_ms", reason));
        }
        Ok(drill)
    }
}

/// Parses the duration of one phase. Each is limited, so that their sum cannot overflow.
fn phase(field: &str, ms: u64) -> Result<Duration, InvalidField> {
    let phase = Duration::from_millis(ms);
    if phase > DRILL_MAX {
        return Err(InvalidField::new(
            field,
            format!("{ms} ms is longer than {} s", DRILL_MAX.as_secs()),
        ));
    }
    Ok(phase)
}

fn http_path(path: &str) -> Result<String, InvalidField> {
    let path = text("http_get", path)?;
    if !path.starts_with('/') || path.bytes().any(|byte| !byte.is_ascii_graphic()) {
        return Err(InvalidField::new(
            "http_get",
            format!("{path:?} is not a valid path; it must begin with '/' and have no spaces"),
        ));
    }
    Ok(path)
}

impl From<&Drill> for v1::Drill {
    fn from(drill: &Drill) -> Self {
        let http_fault = match drill.kind {
            DrillKind::HttpFault(fault) => Some(fault.into()),
            _ => None,
        };
        Self {
            id: drill.id.0,
            kind: v1::DrillKind::from(drill.kind).into(),
            target: drill.target.to_string(),
            from: drill.from.to_string(),
            service: Some((&drill.service).into()),
            port: drill.port.map_or(0, u32::from),
            http_get: drill.http_get.clone().unwrap_or_default(),
            rate_per_second: drill.rate_per_second,
            baseline_ms: milliseconds(drill.baseline),
            duration_ms: milliseconds(drill.duration),
            recovery_ms: milliseconds(drill.recovery),
            real: drill.real,
            started_unix_ms: 0,
            http_fault,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drill(fault: v1::HttpFault) -> v1::Drill {
        v1::Drill {
            id: 1,
            kind: v1::DrillKind::HttpFault.into(),
            target: "east".to_owned(),
            from: "east".to_owned(),
            service: Some(v1::ServiceKey {
                namespace: "shop".to_owned(),
                name: "checkout".to_owned(),
            }),
            rate_per_second: 10,
            http_fault: Some(fault),
            ..v1::Drill::default()
        }
    }

    #[test]
    fn http_faults_keep_their_parameters() {
        let valid = v1::HttpFault {
            status: 503,
            delay_ms: 100,
            share: 2_000,
            error_budget: 100,
        };
        let wire = drill(valid);
        let converted = Drill::try_from(&wire).expect("a valid drill");
        assert_eq!(v1::Drill::from(&converted), wire);

        let with = |change: fn(&mut v1::HttpFault)| {
            let mut fault = valid;
            change(&mut fault);
            drill(fault)
        };
        let elsewhere = v1::Drill {
            target: "west".to_owned(),
            ..wire.clone()
        };
        let without = v1::Drill {
            http_fault: None,
            ..wire
        };
        for (invalid, field) in [
            (with(|fault| fault.status = 200), "http_fault.status"),
            (with(|fault| fault.status = u32::MAX), "http_fault.status"),
            (with(|fault| fault.delay_ms = 60_001), "http_fault.delay_ms"),
            (
                with(|fault| (fault.status, fault.delay_ms) = (0, 0)),
                "http_fault.status",
            ),
            (with(|fault| fault.share = 10_001), "http_fault.share"),
            (
                with(|fault| fault.error_budget = u32::MAX),
                "http_fault.error_budget",
            ),
            (elsewhere, "target"),
            (without, "http_fault"),
        ] {
            let refused = Drill::try_from(&invalid).expect_err("an invalid drill");
            assert_eq!(refused.field, field, "{refused}");
        }
    }
}
