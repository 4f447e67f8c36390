//! The arguments of `tombolo drill`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use tombolo_clusterset::model::share::Share;
use tombolo_clusterset::{ClusterId, DrillKind as Kind, Namespace, ServiceKey};

use super::{Clusters, parse_duration};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DrillKind {
    /// The gateways of the target drop all traffic with other clusters, and its DNS stops answering
    /// clusterset.local
    ClusterDown,
    /// The target's pods of --service get no calls, also from their own cluster, and their connections are reset
    ServiceDown,
    /// The gateways of the target drop all traffic with other clusters
    GatewayKill,
    /// All traffic between --from and the target is dropped
    LinkCut,
    /// Kill the leader of the brokers; needs --real
    BrokerLeaderKill,
    /// Kill the DNS server of the target; needs --real
    DnsKill,
    /// The sidecars of --from delay a share of the HTTP requests to --service, or answer them with an error
    HttpFault,
}

impl DrillKind {
    /// The kind in the model. None for http-fault, which also needs [`HttpFaultOptions`].
    pub(crate) fn without_fault(self) -> Option<Kind> {
        match self {
            Self::ClusterDown => Some(Kind::ClusterDown),
            Self::ServiceDown => Some(Kind::ServiceDown),
            Self::GatewayKill => Some(Kind::GatewayKill),
            Self::LinkCut => Some(Kind::LinkCut),
            Self::BrokerLeaderKill => Some(Kind::BrokerLeaderKill),
            Self::DnsKill => Some(Kind::DnsKill),
            Self::HttpFault => None,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Drill {
    /// Run a drill: steady traffic, a failure, the recovery, a verdict. The failure also affects real traffic
    Run(Box<DrillRun>),
    /// Show the running drill
    Show,
    /// Stop the running drill now
    Stop,
    /// List the past drills, the newest first
    History(DrillHistory),
}

#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct DrillHistory {
    /// Only this service
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub(crate) service: Option<ServiceKey>,
    /// Only the services of this namespace
    #[arg(long, conflicts_with = "service")]
    pub(crate) namespace: Option<Namespace>,
    /// Only the drills of this last period, such as 90d
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) since: Option<Duration>,
    /// Write a printable page with the last proof and the gaps of each export
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
}

#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct DrillRun {
    /// The failure to rehearse
    #[arg(long, value_enum)]
    pub(crate) kind: DrillKind,
    /// The cluster that fails; not for http-fault. Default with --scheduled: the exporter whose last attempt is oldest
    #[arg(long)]
    pub(crate) target: Option<ClusterId>,
    /// The service to call during the drill
    #[arg(long, value_name = "NAMESPACE/NAME", required_unless_present = "namespace")]
    pub(crate) service: Option<ServiceKey>,
    /// With --scheduled: take the services of this namespace in turn, if they have an HTTP or gRPC port; service-down omits headless ones
    #[arg(long, requires = "scheduled", conflicts_with_all = ["service", "port"])]
    pub(crate) namespace: Option<Namespace>,
    /// Run unattended: ask nothing, skip the drill if it is unsafe or has failed before, and stop it on harm
    #[arg(long, conflicts_with_all = ["force", "real"])]
    pub(crate) scheduled: bool,
    /// End the failure as soon as real calls get worse
    #[arg(long)]
    pub(crate) stop_on_harm: bool,
    /// The calling cluster; default: a member with a link to the target, or the target itself for service-down. http-fault needs it
    #[arg(long, required_if_eq("kind", "http-fault"))]
    pub(crate) from: Option<ClusterId>,
    /// Service port; default: the first TCP port
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Duration of the failure
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Duration of the traffic before the failure
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    pub(crate) baseline: Duration,
    /// Duration of the traffic after the failure
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    pub(crate) recovery: Duration,
    /// Requests per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rate: u32,
    /// Send a GET for this path on each connection; default: only connect. http-fault always sends a GET; its
    /// default is /
    #[arg(long, value_name = "PATH")]
    pub(crate) http_get: Option<String>,
    /// Fail when real calls take this much longer, beyond the added round trips; default: as long as in the baseline,
    /// and at least 250ms. Not for http-fault
    #[arg(long, value_parser = parse_duration, value_name = "DURATION")]
    pub(crate) latency_budget: Option<Duration>,
    /// Kill real processes started by `tombolo up` instead of dropping traffic
    #[arg(long)]
    pub(crate) real: bool,
    /// Run even if a service would have no healthy endpoint left
    #[arg(long)]
    pub(crate) force: bool,
    /// Skip the confirmation prompt. There is none for a clusterset of `tombolo up`
    #[arg(long)]
    pub(crate) yes: bool,
    /// Write a self-contained HTML report with the timeline
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) clusters: Clusters,
    // The last one, because its heading is that of all options that follow.
    #[command(flatten)]
    pub(crate) http_fault: HttpFaultOptions,
}

impl DrillRun {
    /// Whether the kind needs --target, which the parser cannot say beside --scheduled.
    pub(super) fn lacks_target(&self) -> bool {
        self.target.is_none() && !self.scheduled && self.kind != DrillKind::HttpFault
    }
}

/// The fault of `--kind http-fault`.
#[derive(Debug, Clone, Default, PartialEq, Eq, ClapArgs)]
#[command(next_help_heading = "Options of http-fault")]
pub(crate) struct HttpFaultOptions {
    /// Status of the injected errors
    #[arg(long, value_name = "CODE", value_parser = clap::value_parser!(u16).range(400..=599))]
    pub(crate) status: Option<u16>,
    /// Delay of the requests, at most 1m
    #[arg(long, value_parser = parse_duration)]
    pub(crate) delay: Option<Duration>,
    /// Share of the requests that get the fault. Each retry counts as another request [default: 10%]
    #[arg(long, value_name = "PERCENT")]
    pub(crate) share: Option<Share>,
    /// End the faults once more requests than this have failed for their callers [default: 1%]
    #[arg(long, value_name = "PERCENT")]
    pub(crate) error_budget: Option<Share>,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Command};

    fn parse(options: &str) -> Result<DrillRun, clap::error::ErrorKind> {
        let start = ["tombolo", "drill", "run", "--service", "shop/checkout"];
        let args = start.into_iter().chain(options.split_whitespace());
        match Args::try_parse_from(args)
            .and_then(Args::checked)
            .map_err(|error| error.kind())?
            .command
        {
            Command::Drill(Drill::Run(run)) => Ok(*run),
            other => panic!("{other:?}"),
        }
    }

    /// Does not compile while a kind of the model has no argument.
    #[test]
    fn each_kind_is_an_argument_with_its_name() {
        for kind in DrillKind::value_variants()
            .iter()
            .filter_map(|kind| kind.without_fault())
        {
            let argument = match kind {
                Kind::ClusterDown => DrillKind::ClusterDown,
                Kind::ServiceDown => DrillKind::ServiceDown,
                Kind::GatewayKill => DrillKind::GatewayKill,
                Kind::LinkCut => DrillKind::LinkCut,
                Kind::BrokerLeaderKill => DrillKind::BrokerLeaderKill,
                Kind::DnsKill => DrillKind::DnsKill,
                Kind::HttpFault(_) => DrillKind::HttpFault,
            };
            assert_eq!(DrillKind::from_str(kind.as_str(), false), Ok(argument));
        }
    }

    #[test]
    fn each_kind_needs_its_cluster() {
        use clap::error::ErrorKind::MissingRequiredArgument;
        for kind in DrillKind::value_variants() {
            let name = kind.to_possible_value().expect("a name");
            let (needed, other) = match kind {
                DrillKind::HttpFault => ("--from", "--target"),
                _ => ("--target", "--from"),
            };
            let with = |option: &str| parse(&format!("--kind {} {option} east", name.get_name()));
            assert!(with(needed).is_ok(), "{kind:?}");
            assert_eq!(with(other).err(), Some(MissingRequiredArgument), "{kind:?}");
        }
    }

    #[test]
    fn a_schedule_needs_no_target_and_cannot_be_forced() {
        assert!(parse("--kind service-down --scheduled").is_ok());
        for other in ["--force", "--real", "--namespace shop"] {
            let parsed = parse(&format!("--kind service-down --scheduled {other}"));
            assert_eq!(
                parsed.err(),
                Some(clap::error::ErrorKind::ArgumentConflict),
                "{other}"
            );
        }
    }

    #[test]
    fn http_faults_are_parsed_with_their_units() {
        let fault =
            "--kind http-fault --from east --status 503 --share 20% --delay 100ms --error-budget 0.5%";
        let expected = HttpFaultOptions {
            status: Some(503),
            delay: Some(Duration::from_millis(100)),
            share: Share::of_steps(2_000),
            error_budget: Share::of_steps(50),
        };
        assert_eq!(parse(fault).expect("valid").http_fault, expected);
        for invalid in ["--status 200", "--share 20", "--share 101%", "--delay 100"] {
            assert!(
                parse(&format!("--kind http-fault --from east {invalid}")).is_err(),
                "{invalid}"
            );
        }
    }
}
