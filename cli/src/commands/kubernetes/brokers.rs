//! `tombolo install broker --context`: installs or upgrades a broker group in a Kubernetes cluster.

mod addresses;
mod chart;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};
use tombolo_daemon::Seams;
use tombolo_daemon::address::HostPort;
use tombolo_install::brokers::{
    Addresses, BrokerOptions, BrokerPlan, BrokerValues, GroupMembers, IdentitySource, Installed, NAME, Seed,
    ValuesFile,
};
use tombolo_install::preflight::{Verdict, verdict};
use tombolo_install::shell::brokers::{
    UnreadyReason, api_addresses, apply_broker, awaits_seed, credential, delete_broker, disable_bootstrap,
    installed, preflight, prepare, seed_broker, start_broker, unready_reason,
};
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::platform;
use tombolo_install::shell::progress::Progress as _;
use tombolo_trust::shell::files::IdentityDir;

use self::restore::{Backup, check_no_brokers};
use super::credential::{Runner, read_folder, read_text, store_credential};
use super::outdated;
use super::progress::ProgressLines;
use crate::args::{GlobalOptions, InstallBroker};
use crate::commands::broker_add;
use crate::commands::broker_group::LOST_RESTRICTIONS;
use crate::commands::status::group_status;
use crate::operator::known_brokers::address_of;
use crate::operator::{BrokerConnector, CALL_TIMEOUT};
use crate::output::print;

/// Time for a load balancer to forward traffic. Usually one or two minutes; AWS needs up to five for a new
/// target.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(360);
/// Brokers that restart, for example after a node outage, elect a leader within seconds. After this time,
/// they are restarted by this command.
const RESTART_AFTER: Duration = Duration::from_secs(30);
/// Pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The result in the format of `-o json`.
#[derive(Debug, Serialize)]
struct InstalledBrokers {
    clusterset: String,
    context: String,
    brokers: Vec<String>,
    identity: PathBuf,
}

/// A connection to the broker group and its members.
#[derive(Debug)]
struct AnsweringGroup {
    connector: BrokerConnector,
    group: GroupMembers,
    trust_domain: String,
}

/// The folder for the operator's identity and the key-encryption key.
#[derive(Debug, Clone, Copy)]
struct Folder<'a> {
    path: &'a Path,
    runner: Runner,
}

pub(crate) async fn run(target: &GlobalOptions, args: InstallBroker) -> Result<()> {
    let InstallBroker {
        kube,
        values,
        as_chart,
        clusterset,
        brokers,
        image,
        pull_secrets,
        storage,
        storage_class,
        profile,
        annotations,
        load_balancer_class,
        source_ranges,
        restore,
        out,
    } = args;
    let backup = match restore {
        Some(file) => Some(Backup::open(file, &out).await?),
        None => None,
    };

    let flags = BrokerValues {
        clusterset,
        brokers,
        image,
        pull_secrets,
        storage,
        storage_class,
        profile,
        annotations: annotations.into_iter().collect(),
        load_balancer_class,
        source_ranges,
        ..BrokerValues::default()
    };
    let file = values.as_deref().map(chart::read_values).transpose()?;
    let runner = if as_chart { Runner::Chart } else { Runner::Person };
    let out = Folder { path: &out, runner };

    let cluster = Cluster::connect(&kube.context, kube.kubeconfig.as_deref()).await?;
    let existing = installed(&cluster, kube.namespace.as_str()).await?;

    let mut given = match (existing.chart_values().filter(|_| !as_chart), file) {
        (None, file) => file.unwrap_or_default(),
        (Some(text), None) if backup.is_some() => {
            chart::parse_values("the values of the chart", text.as_bytes())?
        }
        (Some(_), None) if flags == BrokerValues::default() => {
            return fetch_folder(target, &cluster, kube.namespace.as_str(), &existing, out).await;
        }
        (Some(_), _) => bail!(
            "the brokers' chart owns this installation, so change its values instead. Without options, this command fetches the operator's folder"
        ),
    };
    given.values = given.values.over(flags);

    let trust_domain = given.trust_domain.clone();
    if let Some(backup) = &backup {
        check_no_brokers(&cluster, &kube.namespace, &existing)?;
        given.values.clusterset = backup.clusterset(given.values.clusterset)?;
    } else if let Some(trust_domain) = &trust_domain {
        chart::check_exists(trust_domain, &existing)?;
    }

    let platform = platform::detect(&cluster).await?;
    let mut progress = ProgressLines { dry_run: false };
    if as_chart {
        chart::report_kept_options(&given, &existing, &mut progress)?;
    }

    let reached = match &backup {
        Some(_) => None,
        None => reach_and_check(&cluster, kube.namespace.as_str(), &existing, out, &mut progress).await?,
    };

    let options = existing.options(kube.namespace, platform, given)?;
    let existing = preflight(&cluster, platform, &options, existing, &mut progress).await?;
    let answering = match (&backup, reached) {
        (Some(backup), _) => restore_group(&cluster, &options, &existing, backup, out, &mut progress).await?,
        (None, Some(answering)) => answering,
        (None, None) => create_or_restart(&cluster, &options, &existing, out, &mut progress).await?,
    };
    chart::check_trust_domain(trust_domain.as_deref(), &answering.trust_domain)?;

    let all = start_all(&cluster, &options, &answering, out.path, &mut progress).await?;
    let connector = BrokerConnector {
        brokers: all
            .iter()
            .map(|(_, addresses)| addresses.api.into())
            .chain(answering.connector.brokers)
            .collect(),
        identity: answering.connector.identity,
    };
    let host_names = installed(&cluster, options.namespace.as_str())
        .await?
        .host_names();
    addresses::update(&connector, &all, &host_names, &mut progress).await?;
    chart::publish(&cluster, &options, &connector, &mut progress).await?;

    if as_chart && trust_domain.is_none() {
        progress.action_required(&format!(
            "add `trustDomain: {}` to the values. Otherwise a rebuilt hub would begin a new clusterset",
            answering.trust_domain
        ));
    }

    if let Some(backup) = &backup {
        progress.action_required(LOST_RESTRICTIONS);
        if !all
            .iter()
            .any(|(id, addresses)| backup.has_broker(*id) && existing.api_address(*id) == Some(addresses.api))
        {
            progress.action_required(&addresses::advice_for_members(&all));
        }
    }

    let brokers: BTreeMap<u64, SocketAddr> = all.iter().map(|(id, addresses)| (*id, addresses.api)).collect();
    let outcome = InstalledBrokers {
        clusterset: options.clusterset.to_string(),
        context: cluster.context().to_owned(),
        brokers: brokers.values().map(ToString::to_string).collect(),
        identity: connector.identity,
    };
    print(target.output, "brokers", &outcome, |outcome| match runner {
        Runner::Person => summary(outcome),
        Runner::Chart => format!(
            "clusterset {} has the brokers {}",
            outcome.clusterset,
            outcome.brokers.join(", ")
        ),
    })
}

/// On an installation of the chart, the command changes nothing.
async fn fetch_folder(
    target: &GlobalOptions,
    cluster: &Cluster,
    namespace: &str,
    existing: &Installed,
    out: Folder<'_>,
) -> Result<()> {
    let values: ValuesFile = chart::parse_values(
        "the values of the chart",
        existing.chart_values().unwrap_or_default().as_bytes(),
    )?;
    let identity = identity(cluster, namespace, out).await?;

    // This lets the folder remember all brokers. It is of use even if none answers.
    reach(cluster, namespace, existing, out).await;

    let outcome = InstalledBrokers {
        clusterset: values.values.clusterset.map(String::from).unwrap_or_default(),
        context: cluster.context().to_owned(),
        brokers: api_addresses(existing)
            .await
            .iter()
            .map(ToString::to_string)
            .collect(),
        identity,
    };
    print(target.output, "brokers", &outcome, summary)
}

/// Adds missing brokers, upgrades the others one by one, and deletes removed ones. Returns those that run.
async fn start_all(
    cluster: &Cluster,
    options: &BrokerOptions,
    answering: &AnsweringGroup,
    out: &Path,
    progress: &mut ProgressLines,
) -> Result<Vec<(u64, Addresses)>> {
    let AnsweringGroup { connector, group, .. } = answering;

    // Read again: the first broker may have been created since.
    let after = installed(cluster, options.namespace.as_str()).await?;
    let started = after.started_ids();
    let plan = BrokerPlan::new(options.count, group, &after.installed_ids(), &started);
    if plan.to_run.len() > usize::from(options.count) {
        progress.action_required(&format!(
            "{} brokers keep running instead of {}; remove the others with `tombolo broker remove`, and run this again",
            plan.to_run.len(),
            options.count
        ));
    }
    let mut all = prepare(cluster, options, &plan.to_run, progress).await?;

    // Start stopped brokers first. Taking down another one for its upgrade could cost the group its quorum.
    let down = unready_brokers(cluster, options, &plan.to_run).await?;
    all.sort_by_key(|(id, _)| (started.contains(id), !down.contains_key(id)));

    for (id, addresses) in &all {
        let one = connector.for_broker(addresses.api);
        let was_reachable = started.contains(id) && one.connect().await.is_ok();

        let result = if started.contains(id) && !awaits_seed(cluster, options, *id).await? {
            start_broker(cluster, options, *id, *addresses, IdentitySource::Disk, progress).await
        } else {
            let seed = seed(connector, *id, addresses.api, addresses.peer, out).await?;
            seed_broker(cluster, options, *id, *addresses, &seed, progress).await
        };
        result.with_context(|| {
            if started.contains(id) && all.len() > 1 {
                format!("broker {id} did not become ready, so the other brokers were not changed and keep running. If its disk or node is permanently lost, run `tombolo broker remove --id {id}`, then run this command again")
            } else {
                format!("broker {id} did not become ready; run this command again")
            }
        })?;
        delete_seed(out, *id)?;

        // Otherwise, a slow load balancer could make all brokers unreachable at the same time.
        if was_reachable {
            wait_until_reachable(&one, *id, progress).await?;
        }
    }

    for id in &plan.to_delete {
        delete_broker(cluster, options, *id, progress).await?;
    }
    Ok(all)
}

async fn restore_group(
    cluster: &Cluster,
    options: &BrokerOptions,
    existing: &Installed,
    backup: &Backup,
    out: Folder<'_>,
    progress: &mut ProgressLines,
) -> Result<AnsweringGroup> {
    let (id, addresses) = backup
        .restore(cluster, options, existing, out.path, progress)
        .await?;
    let connector = BrokerConnector {
        brokers: vec![addresses.api.into()],
        identity: identity(cluster, options.namespace.as_str(), out).await?,
    };

    wait_until_reachable(&connector, id, progress).await?;
    ask(connector)
        .await
        .context("the restored broker does not return the members of its group; run this command again without --from-backup")
}

/// Like [`reach`], but fails if a broker, member or sidecar is too old for this release. A new clusterset has none.
async fn reach_and_check(
    cluster: &Cluster,
    namespace: &str,
    existing: &Installed,
    out: Folder<'_>,
    progress: &mut ProgressLines,
) -> Result<Option<AnsweringGroup>> {
    let reached = reach(cluster, namespace, existing, out).await;
    if !existing.clusterset_exists() {
        return Ok(reached);
    }

    let connector = reached.as_ref().map(|answering| &answering.connector);
    let findings = outdated::check_for_brokers(cluster, existing, connector).await?;
    progress.checked(&findings);
    ensure!(
        verdict(&findings) != Verdict::Fail,
        "the brokers cannot be upgraded while a release runs that is too old; nothing changed"
    );
    Ok(reached)
}

/// The group, if it answers without changes. In that case, a lost broker does not block the others.
async fn reach(
    cluster: &Cluster,
    namespace: &str,
    existing: &Installed,
    out: Folder<'_>,
) -> Option<AnsweringGroup> {
    let brokers: Vec<HostPort> = api_addresses(existing)
        .await
        .into_iter()
        .map(Into::into)
        .collect();
    if brokers.is_empty() {
        return None;
    }
    let identity = identity(cluster, namespace, out).await.ok()?;
    ask(BrokerConnector { brokers, identity }).await
}

/// Creates the group. If it exists but does not answer, starts its brokers.
async fn create_or_restart(
    cluster: &Cluster,
    options: &BrokerOptions,
    existing: &Installed,
    out: Folder<'_>,
    progress: &mut ProgressLines,
) -> Result<AnsweringGroup> {
    let connector = if existing.clusterset_exists() {
        restart_group(cluster, options, existing, out, progress).await?
    } else {
        let is_used = ["operator", "kek"]
            .iter()
            .any(|name| out.path.join(name).exists());
        if existing.started_ids().is_empty() && is_used {
            bail!(
                "{} contains the operator identity or the `kek` of another clusterset; choose another folder with --out",
                out.path.display()
            );
        }
        create_group(cluster, options, out, progress).await?
    };
    ask(connector)
        .await
        .context("the brokers run, but do not return the members of their group; run this command again")
}

async fn create_group(
    cluster: &Cluster,
    options: &BrokerOptions,
    out: Folder<'_>,
    progress: &mut ProgressLines,
) -> Result<BrokerConnector> {
    // Create all load balancers at once, because each takes a while.
    let ids: Vec<u64> = (1..=u64::from(options.count)).collect();
    let all = prepare(cluster, options, &ids, progress).await?;
    let (first, addresses) = *all.first().context("the number of brokers is 0")?;
    start_broker(
        cluster,
        options,
        first,
        addresses,
        IdentitySource::FirstBroker,
        progress,
    )
    .await?;
    let connector = BrokerConnector {
        brokers: vec![addresses.api.into()],
        identity: identity(cluster, options.namespace.as_str(), out).await?,
    };
    wait_until_reachable(&connector, first, progress).await?;
    disable_bootstrap(cluster, options, first, addresses, progress).await?;
    Ok(connector)
}

/// Waits until broker `id` answers at its public address. A load balancer forwards to a new pod only some time after it is ready.
async fn wait_until_reachable(
    connector: &BrokerConnector,
    id: u64,
    progress: &mut ProgressLines,
) -> Result<()> {
    let deadline = Instant::now() + REACHABLE_TIMEOUT;
    let mut reported = String::new();
    while let Err(error) = connector.connect().await {
        if Instant::now() >= deadline {
            return Err(error.context(unreachable_message()));
        }

        let cause = error.to_string();
        if cause != reported {
            let seconds = REACHABLE_TIMEOUT.as_secs();
            progress.waiting(&format!(
                "up to {seconds} s for the load balancer of broker {id} to forward connections; {cause}"
            ));
            reported = cause;
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Waits for an existing group to answer. If none of its brokers is ready, the group has no leader, and this
/// function restarts all brokers that cannot recover on their own. It restarts them together, because one
/// broker alone has no quorum. Running brokers are not touched; they are upgraded later.
async fn restart_group(
    cluster: &Cluster,
    options: &BrokerOptions,
    existing: &Installed,
    out: Folder<'_>,
    progress: &mut ProgressLines,
) -> Result<BrokerConnector> {
    let ids: Vec<u64> = existing.started_ids().into_iter().collect();
    let all = prepare(cluster, options, &ids, progress).await?;
    let brokers: Vec<HostPort> = all.iter().map(|(_, addresses)| addresses.api.into()).collect();
    progress.waiting("for a broker to answer");
    let started = Instant::now();
    let mut deadline = started + REACHABLE_TIMEOUT;
    let mut restarted = BTreeSet::new();
    let mut reported = String::new();
    loop {
        let unready_brokers = unready_brokers(cluster, options, &ids).await?;
        let identity = identity(cluster, options.namespace.as_str(), out).await;
        let is_needed =
            unready_brokers.len() == ids.len() || identity.is_err() && !unready_brokers.is_empty();
        let needs_restart = |id| {
            let unready_reason: Option<&UnreadyReason> = unready_brokers.get(id);
            unready_reason.is_some_and(|unready_reason| {
                !unready_reason.may_recover || started.elapsed() >= RESTART_AFTER
            })
        };
        if is_needed {
            for (id, addresses) in all.iter().filter(|(id, _)| needs_restart(id)) {
                if restarted.insert(*id) {
                    apply_broker(cluster, options, *id, *addresses, IdentitySource::Disk, progress).await?;
                    deadline = Instant::now() + REACHABLE_TIMEOUT;
                }
            }
        }
        let error = match identity {
            Ok(identity) => {
                let connector = BrokerConnector {
                    brokers: brokers.clone(),
                    identity,
                };
                match connector.connect().await {
                    Ok(_) => return Ok(connector),
                    Err(error) => error,
                }
            }
            Err(error) if restarted.is_empty() && unready_brokers.is_empty() => return Err(error),
            // Once the first broker runs, it can provide an identity.
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(error.context(if unready_brokers.is_empty() {
                unreachable_message()
            } else {
                let unready_brokers: Vec<String> = unready_brokers
                    .iter()
                    .map(|(id, unready_reason)| format!("broker {id}: {}", unready_reason.why))
                    .collect();
                format!("the brokers are not running; {}", unready_brokers.join("; "))
            }));
        }

        let cause = format!("{error:#}");
        if unready_brokers.is_empty() && cause != reported {
            progress.waiting(&format!(
                "for a broker to accept the identity in {}; {cause}",
                out.path.display()
            ));
            reported = cause;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The brokers that are not ready, with the reason.
async fn unready_brokers(
    cluster: &Cluster,
    options: &BrokerOptions,
    ids: &[u64],
) -> Result<BTreeMap<u64, UnreadyReason>> {
    let mut unready_brokers = BTreeMap::new();
    for &id in ids {
        let unready_reason = unready_reason(cluster, options, id).await?;
        unready_brokers.extend(unready_reason.map(|unready_reason| (id, unready_reason)));
    }
    Ok(unready_brokers)
}

fn unreachable_message() -> String {
    format!(
        "the brokers run, but this machine could not connect to them within {} s; check --source-range, firewalls, and that --out is the folder of this clusterset, then run this command again",
        REACHABLE_TIMEOUT.as_secs()
    )
}

/// The group status, from the broker with the latest state.
async fn ask(mut connector: BrokerConnector) -> Option<AnsweringGroup> {
    let mut replies = Vec::new();
    for broker in &connector.brokers {
        let one = connector.for_broker(broker.clone());
        replies.extend(
            timeout(CALL_TIMEOUT, group_status(&one))
                .await
                .ok()
                .and_then(Result::ok),
        );
    }
    // A first broker that is still starting reports no members.
    let reply = replies
        .into_iter()
        .filter(|reply| !reply.brokers.is_empty())
        .max_by_key(|reply| (reply.incarnation, reply.applied))?;

    // The group may still have former addresses, so those of the load balancers come first.
    for address in reply.brokers.iter().filter_map(address_of) {
        if !connector.brokers.contains(&address) {
            connector.brokers.push(address);
        }
    }
    Some(AnsweringGroup {
        trust_domain: reply.trust_domain,
        group: GroupMembers {
            members: reply.brokers.iter().map(|broker| broker.id).collect(),
            removed: reply.removed.iter().copied().collect(),
        },
        connector,
    })
}

fn summary(outcome: &InstalledBrokers) -> String {
    // The variable must also work in other folders. The shell expands `$PWD`, even if it has spaces.
    let identity = Path::new("$PWD").join(&outcome.identity);
    format!(
        "clusterset {} has {} brokers in {}\nTo use it: export TOMBOLO_IDENTITY={}\nTo join a cluster: TOMBOLO_TOKEN=$(tombolo token create --cluster ID) tombolo join --context CONTEXT --image …\nKeep {} safe: it contains the operator's identity and the key-encryption key, which is needed to restore backups",
        outcome.clusterset,
        outcome.brokers.len(),
        outcome.context,
        identity.display(),
        outcome.identity.parent().unwrap_or(Path::new(".")).display()
    )
}

/// The operator's identity in `out`. If there is no valid one, copies one from a broker.
async fn identity(cluster: &Cluster, namespace: &str, out: Folder<'_>) -> Result<PathBuf> {
    let folder = out.path.join("operator");
    let known = IdentityDir::new(&folder).load();
    let is_valid = known.is_ok_and(|known| !known.validity().is_expired(Seams::host().clock.wall()));
    if is_valid && out.path.join("kek").exists() {
        return Ok(folder);
    }
    let text = credential(cluster, namespace).await.with_context(|| {
        format!(
            "{} contains no valid operator identity, and no broker provided one; pass the folder with the operator's identity and the brokers' `kek` file with --out",
            out.path.display()
        )
    })?;
    store_credential(&text, out.runner, out.path)
}

/// Deletes the local copy of a new broker's key. The key is on the broker's disk now.
fn delete_seed(out: &Path, id: u64) -> Result<()> {
    let folder = out.join(format!("{NAME}-{id}"));
    match std::fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error)
            .with_context(|| format!("cannot delete {}, which contains a private key", folder.display())),
        _ => Ok(()),
    }
}

/// Adds broker `id` to the group and returns the files that its pod needs to start.
async fn seed(
    connector: &BrokerConnector,
    id: u64,
    api: SocketAddr,
    peer: SocketAddr,
    out: &Path,
) -> Result<Seed> {
    let folder = out.join(format!("{NAME}-{id}"));
    let request = broker_add::Request {
        id,
        api,
        peer,
        // Not used: the pod has its own configuration.
        admin: ([127, 0, 0, 1], 0).into(),
        kek: out.join("kek"),
        out: folder.clone(),
    };
    if !folder.join("broker.toml").exists() {
        broker_add::add(connector, &request).await?;
    }

    let data = folder.join("data");
    Ok(Seed {
        kek: read_text(&data.join("kek"))?,
        identity: read_folder(&data.join("identity"))?,
        backup: Vec::new(),
    })
}
