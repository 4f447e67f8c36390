//! `tombolo up`: starts a complete clusterset on one machine, with real processes.

mod background;
mod overview;
mod suggestions;
mod traffic;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;
use tombolo_clusterset::ClusterId;
use tombolo_dashboard::Page;
use tombolo_discovery::shell::identity::IDENTITY_DIR;
use tombolo_discovery::shell::identity::MachineTie;
use tombolo_trust::cert;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_wire::v1;

use super::{broker_add, dashboard};
use crate::args::{GlobalOptions, Up};
use crate::layout::{ClusterAddresses, Layout};
use crate::local::directory::{check_addresses, check_settings, lock};
use crate::local::progress::{Progress, STALL_LIMIT};
use crate::local::requests::{answer_stopping, answer_while_starting, run_until_shutdown};
use crate::local::supervisor::{POLL_INTERVAL, Supervisor};
use crate::local::{control, demo, plan};
use crate::operator::counting::{self, ClusterAccess};
use crate::operator::local::ObservedCluster;
use crate::operator::{BrokerConnector, members, status_error};
use crate::output::print_line;
use crate::sample;
use crate::site::Site;
use overview::warning;
use traffic::Traffic;

pub(crate) use background::down;

/// The token is used immediately.
const TOKEN_TTL_MS: u64 = 5 * 60 * 1000;

/// Last line of a start in the foreground.
const FOREGROUND_HINT: &str = "Ctrl-C stops everything.";

/// Starts the clusterset and runs until Ctrl-C, SIGTERM or `tombolo down`.
pub(crate) async fn up(target: &GlobalOptions, args: &Up) -> Result<ExitCode> {
    if args.brokers.is_multiple_of(2) {
        bail!(
            "--brokers {} tolerates no more failures than {}; use 1, 3 or 5",
            args.brokers,
            args.brokers - 1
        );
    }
    let layout = Layout::new(&target.data_dir);
    if args.detach {
        return background::detach(target, args, &layout).await;
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let _lock = lock(&layout)?;
    let mut clusters = demo::clusters(args.clusters.as_deref(), Path::new(""), &layout)?;
    if args.clusters.is_none() {
        clusters = with_free_ports(clusters, &layout)?;
    }
    let sites = Site::load_all(&clusters, &layout.cluster_root())?;
    check_addresses(&layout, &sites, u64::from(args.brokers))?;
    check_settings(&layout, &sites, u64::from(args.brokers))?;
    let mut requests = control::serve(&layout.root).await?;
    let mut supervisor = Supervisor::new(layout.logs());
    announce(&format!("Starting the clusters in {}", clusters.display()));

    let started = {
        let start = start(&layout, &sites, args, &mut supervisor, target);
        tokio::select! {
            started = start => started,
            _ = interrupt.recv() => Err(anyhow::anyhow!("interrupted while starting")),
            _ = terminate.recv() => Err(anyhow::anyhow!("terminated while starting")),
            () = answer_while_starting(&mut requests) => Err(anyhow::anyhow!("stopped by `tombolo down` while starting")),
        }
    };
    let (page, traffic) = match started {
        Ok(started) => started,
        Err(error) => {
            supervisor.stop().await;
            return Err(error);
        }
    };
    let serve_page = async {
        if let Err(error) = page.serve().await {
            announce(&format!(
                "the dashboard has failed: {error}; `tombolo dashboard` serves it again"
            ));
        }
        std::future::pending().await
    };
    tokio::select! {
        () = run_until_shutdown(&mut supervisor, &mut requests, &mut interrupt, &mut terminate) => {}
        () = serve_page => {}
        () = traffic.send() => {}
    }
    announce("Stopping");
    tokio::select! {
        () = supervisor.stop() => {}
        () = answer_stopping(&mut requests) => {}
    }
    announce("Stopped; the identities stay in the data directory");
    Ok(ExitCode::SUCCESS)
}

/// The folder `demo`, or a copy of it without the ports that other programs have taken.
fn with_free_ports(demo: PathBuf, layout: &Layout) -> Result<PathBuf> {
    let ports = demo::replacements_of_ports();
    if ports.is_empty() {
        return Ok(demo);
    }

    let copy = layout.root.join("demo-with-free-ports");
    demo::copy_with_ports(&demo, &copy, &ports)
        .with_context(|| format!("cannot copy {} to {}", demo.display(), copy.display()))?;
    for (taken, free) in ports {
        announce(&warning(&format!(
            "another program listens at port {taken}, so the demo uses {free}; write that in the manual's commands"
        )));
    }
    Ok(copy)
}

/// Starts the brokers, joins the clusters, starts them, then waits until all clusters are connected. Returns the dashboard, and
/// the traffic to send.
async fn start(
    layout: &Layout,
    sites: &[Site],
    args: &Up,
    supervisor: &mut Supervisor,
    target: &GlobalOptions,
) -> Result<(Page, Traffic)> {
    let began = Instant::now();

    write_bootstrap_config(layout)?;
    let ids: Vec<u64> = (1..=u64::from(args.brokers))
        .filter(|id| !layout.removed(*id).exists())
        .collect();
    // An earlier start may have been interrupted. The existing brokers then form the quorum that adds the
    // missing ones.
    let (existing, missing): (Vec<u64>, Vec<u64>) = ids
        .iter()
        .copied()
        .partition(|id| *id == 1 || layout.broker(*id).join("broker.toml").is_file());
    for id in &existing {
        supervisor.start(plan::broker(layout, *id))?;
    }
    if !missing.is_empty() {
        supervisor.wait_ready().await?;
    }
    let connector = BrokerConnector {
        brokers: vec![layout.api(1).into()],
        identity: layout.operator(),
    };
    for id in missing {
        let request = broker_add::Request {
            id,
            api: layout.api(id),
            peer: layout.peer(id),
            admin: layout.admin(id),
            kek: layout.kek(),
            out: layout.broker(id),
        };
        broker_add::add(&connector, &request).await?;
        supervisor.start(plan::broker(layout, id))?;
    }
    supervisor.wait_ready().await?;

    let connector = BrokerConnector {
        brokers: layout.broker_apis(),
        identity: layout.operator(),
    };
    wait_for_operator(&layout.operator()).await?;
    let members = members(&connector).await?;
    // All clusters join before any of them starts. On a slow machine, starting processes would keep the brokers from answering.
    let mut running = Vec::new();
    for site in sites {
        if join(&connector, site, &members).await? {
            site.addresses().save(&site.site.data_dir)?;
            // The folder has its own brokers, so a copy on another machine is another clusterset.
            MachineTie::on_host(&site.site.data_dir).replace()?;
            running.push(site.clone());
        }
    }

    for site in &running {
        if let Some(served_by_others) = sample::served_by_others(site) {
            announce(&warning(&served_by_others));
        }
        for spec in plan::cluster(site) {
            supervisor.start(spec)?;
        }
    }
    let sites = &running[..];
    if sites.is_empty() {
        bail!(
            "every cluster in {} was evicted or has left",
            layout.root.display()
        );
    }
    supervisor.wait_ready().await?;
    let observed = wait_for_clusters(sites, supervisor).await?;

    print_line(&overview::text(&observed, began.elapsed()))?;

    let is_running = |cluster: &ClusterAccess| {
        sites
            .iter()
            .any(|site| site.site.cluster.as_str() == cluster.name())
    };
    let clusters = counting::local(target).into_iter().filter(is_running).collect();
    let page = dashboard::bind(
        target.clone(),
        clusters,
        SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    )
    .await?;
    print_line(&format!("\nDashboard: {}", page.url()))?;

    let mut traffic = Traffic::default();
    if args.traffic {
        traffic = Traffic::of(sites).await;
        print_line(&traffic.describe())?;
    }

    print_line(&suggestions::text(target, sites, &observed))?;
    print_line(FOREGROUND_HINT)?;
    Ok((page, traffic))
}

/// Joins the cluster unless it is a member already. Returns false for a cluster that was evicted or has left:
/// a restart must not undo that.
async fn join(connector: &BrokerConnector, site: &Site, members: &BTreeSet<ClusterId>) -> Result<bool> {
    let cluster = &site.site.cluster;
    let data_dir = &site.site.data_dir;
    let is_member = members.contains(cluster);
    // A join writes the certificate last, and `leave` deletes it. After a `leave`, only the file of an
    // earlier start shows that the cluster was a member.
    let identity = IdentityDir::new(data_dir.join(IDENTITY_DIR));
    let has_identity = identity.load_chain_and_key().is_ok();
    if is_member && has_identity {
        if is_valid(&identity) {
            return Ok(true);
        }
        // A running agent renews it. This one was stopped for longer than the certificate is valid.
        announce(&warning(&format!(
            "the certificate of {cluster} has expired, so it joins again"
        )));
    }
    if !is_member && (has_identity || ClusterAddresses::load(data_dir).is_some()) {
        announce(&warning(&format!(
            "{cluster} was evicted or has left, so it is not started; to join it again, delete {} and restart",
            data_dir.display()
        )));
        return Ok(false);
    }
    let mut client = connector.connect().await?;
    let request = v1::CreateTokenRequest {
        cluster: cluster.to_string(),
        ttl_ms: TOKEN_TTL_MS,
    };
    let token = client
        .create_token(request)
        .await
        .map_err(|status| status_error(&status))?
        .into_inner()
        .token;
    // A member without an identity was interrupted during its join, or its directory was deleted.
    super::join::join(site, &token, connector.brokers.clone(), is_member).await?;
    Ok(true)
}

/// Whether the certificate in `identity` is valid now.
fn is_valid(identity: &IdentityDir) -> bool {
    let now = SystemTime::now();
    let Ok((chain, _)) = identity.load_chain_and_key() else {
        return false;
    };
    let validity = chain.first().and_then(|first| cert::validity(first).ok());
    validity.is_some_and(|validity| !validity.remaining(now).is_zero())
}

/// Waits until the operator's certificate is valid. If it has expired, the first broker renews it at its start.
async fn wait_for_operator(folder: &Path) -> Result<()> {
    let identity = IdentityDir::new(folder);
    let until = Instant::now() + STALL_LIMIT;
    while !is_valid(&identity) {
        if Instant::now() >= until {
            bail!(
                "the operator's certificate in {} has expired, and broker 1 has not renewed it; see its log",
                folder.display()
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the links between all clusters are up, and the exports have arrived. Returns what the clusters have reported then.
async fn wait_for_clusters(sites: &[Site], supervisor: &mut Supervisor) -> Result<Vec<ObservedCluster>> {
    let mut progress = Progress::new(Instant::now());
    loop {
        supervisor.fail_if_any_exited()?;

        let observed = overview::observe_sites(sites).await;
        let missing = overview::missing_links(sites, &observed);
        let observed: Vec<_> = observed.into_iter().flatten().collect();
        let awaited = missing.len() + overview::exports_on_their_way(&observed);
        let has_stalled = progress.has_stalled(awaited, Instant::now());

        // An export that stays pending gets only a warning.
        if awaited == 0 || (has_stalled && missing.is_empty()) {
            return Ok(observed);
        }
        if has_stalled {
            bail!(
                "no further link has come up for {} s; these are missing:\n  {}",
                STALL_LIMIT.as_secs(),
                missing.join("\n  ")
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn write_bootstrap_config(layout: &Layout) -> Result<()> {
    let folder = layout.broker(1);
    let file = folder.join("broker.toml");
    if file.is_file() {
        return Ok(());
    }
    std::fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let text = broker_add::config_text(
        1,
        layout.api(1),
        layout.peer(1),
        layout.admin(1),
        true,
        tombolo_broker::Profile::Lan,
    );
    std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
}

/// Prints a line. It ignores errors, because a closed terminal must not stop the clusterset.
fn announce(text: &str) {
    let _ = print_line(text);
}
