//! `tombolo dashboard`: serves the dashboard.

use std::ffi::OsString;
use std::net::SocketAddrV4;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::{BoxFuture, join_all};
use tombolo_dashboard::{Answer, Clusterset, Page, Readiness};
use tombolo_observability::report::{self, Report};

use super::refusals::Refusals;
use super::{proofs, risks};
use crate::args::{Dashboard, GlobalOptions};
use crate::interrupt::interrupted;
use crate::operator::BrokerConnector;
use crate::operator::counting::{ClusterAccess, clusters};
use crate::operator::drill_history::{self, Records};
use crate::operator::view::{from_brokers, now_unix_ms};
use crate::output::{eprint_line, print_line};

/// Processes on this machine tell their counters at once.
const LOCAL_WINDOW: Duration = Duration::from_secs(10);

/// Sidecars in pods report every 10 s.
const KUBERNETES_WINDOW: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct PageAddress {
    clusters: Vec<ClusterAccess>,
    target: GlobalOptions,
}

pub(crate) async fn run(target: &GlobalOptions, args: Dashboard) -> Result<()> {
    let clusters = clusters(target, &args.clusters).await?;
    // A wrong context or a missing permission is best said here. Other clusters may be down, which the page shows.
    if let [only] = clusters.as_slice() {
        only.answers::<Report>(report::PATH).await?;
    }
    let address = SocketAddrV4::new(args.address, args.port.unwrap_or(0));
    let page = bind(target.clone(), clusters, address).await?;
    print_line(&page.url())?;
    eprint_line("Whoever has this address can see the dashboard and start drills. Ctrl-C stops it.");
    if !args.no_browser {
        open_browser(&page.invitation());
    }
    tokio::select! {
        served = page.serve() => served.context("the dashboard has failed"),
        () = interrupted() => Ok(()),
    }
}

/// The page for `clusters`, not served yet.
pub(crate) async fn bind(
    target: GlobalOptions,
    clusters: Vec<ClusterAccess>,
    address: SocketAddrV4,
) -> Result<Page> {
    let page = Page::bind(address, Box::new(PageAddress { clusters, target })).await;
    page.with_context(|| {
        format!(
            "cannot serve the dashboard at port {} of {}; choose another --port, or leave it out",
            address.port(),
            address.ip()
        )
    })
}

fn open_browser(url: &str) {
    let mut command = tokio::process::Command::new("xdg-open");
    let quiet = command
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    if quiet.process_group(0).spawn().is_err() {
        eprint_line("No browser could be started. Open the address yourself.");
    }
}

impl PageAddress {
    fn is_local(&self) -> bool {
        self.clusters
            .iter()
            .all(|cluster| matches!(cluster, ClusterAccess::Local { .. }))
    }

    /// The error is a sentence for the user.
    fn brokers(&self) -> Result<BrokerConnector, String> {
        let mut target = self.target.clone();
        if self.is_local() {
            // The environment may name the brokers of another clusterset.
            target.broker = None;
            target.identity = None;
        } else if target.identity.is_none() {
            return Err("To see this, start `tombolo dashboard` with --identity.".to_owned());
        }

        BrokerConnector::from_target(&target).map_err(unknown)
    }
}

fn unknown(error: anyhow::Error) -> String {
    format!("This is not known: {error:#}")
}

impl Clusterset for PageAddress {
    fn reports(&self) -> BoxFuture<'_, Vec<Answer>> {
        Box::pin(async { join_all(self.clusters.iter().map(reports)).await.concat() })
    }

    fn readiness(&self) -> BoxFuture<'_, Readiness> {
        let ask = async {
            let connector = self.brokers()?;
            let (broker, state) = from_brokers(&connector).await.map_err(unknown)?;
            let history = async {
                let mut client = connector.for_broker(broker).connect().await?;
                drill_history::read(&mut client, Records::Decisive).await
            };

            let records = history.await.map_err(unknown);
            Ok(Readiness {
                risks: Ok(risks::of(&state)),
                proofs: records.map(|records| proofs::of(&state, &records, now_unix_ms())),
            })
        };

        Box::pin(async {
            ask.await.unwrap_or_else(|reason: String| Readiness {
                risks: Err(reason.clone()),
                proofs: Err(reason),
            })
        })
    }

    fn refusals(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async {
            let mut refusals = Refusals::default();
            // `readiness` shows the error.
            if let Ok(connector) = self.brokers() {
                refusals.ask(&connector).await;
            }
            refusals.sentences()
        })
    }

    fn window(&self) -> Duration {
        if self.is_local() {
            LOCAL_WINDOW
        } else {
            KUBERNETES_WINDOW
        }
    }

    fn command(&self) -> Result<Vec<OsString>, String> {
        let program =
            std::env::current_exe().map_err(|error| format!("The program cannot be found: {error}"))?;
        let GlobalOptions {
            data_dir,
            broker,
            identity,
            ..
        } = &self.target;
        match (self.is_local(), broker, identity) {
            // The environment may name the brokers of another clusterset.
            (true, ..) => {
                let without = ["env", "-u", "TOMBOLO_BROKER", "-u", "TOMBOLO_IDENTITY"].map(OsString::from);
                Ok([
                    &without[..],
                    &[program.into(), "--data-dir".into(), data_dir.into()],
                ]
                .concat())
            }
            (false, broker, Some(identity)) => {
                let broker = broker.iter().map(|broker| format!("--broker={broker}").into());
                let words = [program.into(), "--identity".into(), identity.into()];
                Ok(words.into_iter().chain(broker).collect())
            }
            (false, ..) => Err("To run drills here, start `tombolo dashboard` with --identity.".to_owned()),
        }
    }
}

async fn reports(cluster: &ClusterAccess) -> Vec<Answer> {
    let answers = cluster.ask(report::PATH).await;
    let answers =
        answers.unwrap_or_else(|error| vec![(format!("the cluster {}", cluster.name()), Err(error))]);
    let answer = |(source, report): (String, Result<Report>)| Answer {
        source,
        report: report.map_err(|error| format!("{error:#}")),
    };
    answers.into_iter().map(answer).collect()
}
