//! `tombolo broker set-address`, `remove`, `backup` and `restore`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::{sleep, timeout};
use tombolo_daemon::Seams;
use tombolo_daemon::address::{DnsName, HostPort};
use tombolo_wire::v1;

use super::status;
use crate::args::GlobalOptions;
use crate::layout::Layout;
use crate::local::control::{Request, ask};
use crate::operator::known_brokers::remember;
use crate::operator::{BrokerConnector, status_error};
use crate::output::{print_line, relative_time};

/// Enough for a handover and an election between regions.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

const REMOVAL_CHECK_EVERY: Duration = Duration::from_millis(200);

/// The flags of `broker set-address`.
#[derive(Debug)]
pub(crate) struct AddressChange {
    pub(crate) api: Option<SocketAddr>,
    pub(crate) dns_name: Option<DnsName>,
    pub(crate) remove_dns_name: bool,
    pub(crate) force: bool,
}

/// Changes where members and operators reach broker `id`.
pub(crate) async fn set_address(target: &GlobalOptions, id: u64, change: AddressChange) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    let group = status::group_status(&connector).await?;
    let Some(known) = group.brokers.into_iter().find(|broker| broker.id == id) else {
        bail!("there is no broker {id}; see `tombolo status`");
    };

    let api = match change.api {
        Some(api) => api,
        None => known.api_address.parse()?,
    };
    let name = change
        .dns_name
        .clone()
        .map(|name| HostPort::Name(name, api.port()));
    for address in change
        .api
        .map(HostPort::Ip)
        .into_iter()
        .chain(name)
        .filter(|_| !change.force)
    {
        check_answers(&connector, id, address.clone()).await.with_context(|| {
            format!("broker {id} does not answer at {address}, so nothing changed. If only members can reach it there, pass --force")
        })?;
    }

    let request = v1::SetBrokerAddressRequest {
        id,
        api_address: change.api.map_or(known.api_address, |api| api.to_string()),
        dns_name: match change.dns_name {
            Some(name) => name.to_string(),
            None if change.remove_dns_name => String::new(),
            None => known.dns_name,
        },
    };
    print_line(&send_address(&connector, request).await?)
}

/// Members forget the old address, so a mistake could cut them off for good.
async fn check_answers(connector: &BrokerConnector, id: u64, address: HostPort) -> Result<()> {
    // Linux connects such an address to the own host.
    if address.ip().is_some_and(|address| address.ip().is_unspecified()) {
        bail!("it is no address of a host");
    }

    let mut client = connector.for_broker(address).connect().await?;
    let reply = client.group_status(v1::GroupStatusRequest {}).await;
    match reply
        .map_err(|status| status_error(&status))?
        .into_inner()
        .answered_by
    {
        answered_by if answered_by == id => Ok(()),
        other => bail!("broker {other} answers there"),
    }
}

/// Sends the change to the group, and to the operator's folder. Returns what was done.
pub(crate) async fn send_address(
    connector: &BrokerConnector,
    request: v1::SetBrokerAddressRequest,
) -> Result<String> {
    let mut client = connector.connect().await?;
    client
        .set_broker_address(request.clone())
        .await
        .map_err(|status| status_error(&status))?;

    // A follower may not have applied the change yet.
    let reply = client.group_status(v1::GroupStatusRequest {}).await;
    let mut group = reply.map_err(|status| status_error(&status))?.into_inner();
    for broker in group.brokers.iter_mut().filter(|broker| broker.id == request.id) {
        broker.api_address.clone_from(&request.api_address);
        broker.dns_name.clone_from(&request.dns_name);
    }
    remember(&connector.identity, &group);

    let name = match request.dns_name.as_str() {
        "" => String::new(),
        name => format!(", or by the name {name}"),
    };
    Ok(format!(
        "members reach broker {} at {}{name}",
        request.id, request.api_address
    ))
}

/// Removes a broker from the group.
pub(crate) async fn remove(target: &GlobalOptions, id: u64, force: bool) -> Result<()> {
    if !force {
        check_majority(&status::brokers(target).await, id)?;
    }
    let connector = BrokerConnector::from_target(target)?;
    let mut client = connector.connect().await?;
    client
        .remove_broker(v1::RemoveBrokerRequest { id })
        .await
        .map_err(|status| status_error(&status))?;

    if timeout(REMOVAL_TIMEOUT, until_no_voter(&connector, id))
        .await
        .is_err()
    {
        return print_line(&format!(
            "broker {id} is removed, but the group still needs its vote. Keep it running until `tombolo status` shows that all other brokers answer. Its id cannot be reused"
        ));
    }
    if stop_local_process(target, id).await? {
        return print_line(&format!(
            "broker {id} is removed and its process is stopped. Its id cannot be reused"
        ));
    }
    print_line(&format!(
        "broker {id} is removed; stop its process. Its id cannot be reused"
    ))
}

/// The group needs the vote of a removed broker to change its majority. Without it, a group of two stops for good.
async fn until_no_voter(connector: &BrokerConnector, id: u64) {
    while !(status::group_status(connector).await).is_ok_and(|group| !group.voters.contains(&id)) {
        sleep(REMOVAL_CHECK_EVERY).await;
    }
}

/// Refuses the removal if most of the remaining brokers do not answer: without a majority, the group cannot
/// even add a broker. `brokers` contains, for each id, whether the broker answers.
fn check_majority(brokers: &BTreeMap<u64, bool>, id: u64) -> Result<()> {
    let remaining = brokers.iter().filter(|(other, _)| **other != id);
    let (answering, unreachable): (Vec<_>, Vec<_>) = remaining.partition(|(_, answers)| **answers);
    if !brokers.contains_key(&id) || unreachable.is_empty() || answering.len() > unreachable.len() {
        return Ok(());
    }
    let unreachable: Vec<String> = unreachable.iter().map(|(id, _)| id.to_string()).collect();
    bail!(
        "removing broker {id} would leave the group without a majority, because broker {} does not answer. Remove or start that one first, or pass --force",
        unreachable.join(" and ")
    )
}

/// Stops a broker started by `up` and prevents its restart. Returns false if `up` does not run this broker.
async fn stop_local_process(target: &GlobalOptions, id: u64) -> Result<bool> {
    let layout = Layout::new(&target.data_dir);
    if target.is_remote() || !layout.broker(id).is_dir() {
        return Ok(false);
    }
    let marker = layout.removed(id);
    std::fs::write(&marker, "").with_context(|| format!("cannot write {}", marker.display()))?;
    let kill = Request::Kill {
        cluster: format!("broker-{id}"),
        role: None,
        hold_ms: None,
    };
    // If `up` is not running, the marker alone prevents the next start.
    Ok(ask(&layout.root, &kill).await.is_ok())
}

/// Writes a consistent backup. The data goes to a temporary file first, so that `out` is either complete or
/// missing.
pub(crate) async fn backup(target: &GlobalOptions, out: &Path) -> Result<()> {
    let (mut file, temporary) = create_temporary(out)?;
    let written = async {
        let mut client = BrokerConnector::from_target(target)?.connect().await?;
        let stream = client
            .backup(v1::BackupRequest {})
            .await
            .map_err(|status| status_error(&status))?;
        let mut stream = stream.into_inner();
        let mut len: u64 = 0;
        while let Some(chunk) = stream.message().await.map_err(|status| status_error(&status))? {
            file.write_all(&chunk.data)
                .with_context(|| format!("cannot write {}", temporary.display()))?;
            len += chunk.data.len() as u64;
        }
        anyhow::ensure!(len > 0, "the broker sent an empty backup; try again");
        publish(&file, &temporary, out)?;
        Ok(len)
    };
    let written = written.await;
    // After a success, this removes only the temporary name of the file.
    let removed = std::fs::remove_file(&temporary);
    let len = written?;
    removed.with_context(|| format!("cannot remove {}", temporary.display()))?;
    print_line(&format!(
        "wrote {len} bytes to {}. A restore also needs the brokers' key-encryption key (`kek`); store both safely",
        out.display()
    ))
}

fn create_temporary(out: &Path) -> Result<(File, std::path::PathBuf)> {
    if out.symlink_metadata().is_ok() {
        bail!("{} already exists; choose another file", out.display());
    }
    let Some(name) = out.file_name() else {
        bail!("{} is not a file name", out.display())
    };
    let temporary = out.with_file_name(format!(".{}.{}", name.to_string_lossy(), std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary);
    let file = file.with_context(|| {
        format!(
            "cannot create a file in the folder of {}; check the folder",
            out.display()
        )
    })?;
    Ok((file, temporary))
}

/// Moves the file into place. Uses a hard link, because a rename would overwrite an existing file.
fn publish(file: &File, temporary: &Path, out: &Path) -> Result<()> {
    file.sync_all()
        .with_context(|| format!("cannot write {}", temporary.display()))?;
    std::fs::hard_link(temporary, out).with_context(|| format!("cannot write {}", out.display()))?;
    let folder = out
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    File::open(folder)
        .and_then(|folder| folder.sync_all())
        .with_context(|| format!("cannot write the folder {}", folder.display()))
}

/// Members keep some of these, but only those that they have seen. The brokers enforce none.
pub(crate) const LOST_RESTRICTIONS: &str = "\
The brokers have lost every change after the backup. Repeat these restrictions:
  evictions                           `tombolo evict`
  the file of settings                `tombolo apply`
  grants and reserved namespaces      `tombolo grant set`, `tombolo grant reserve`
  confinements and their labels       `tombolo grant confine`, `tombolo cluster set`
  drains                              `tombolo drain`
  revoked operators                   `tombolo operator revoke`
  removed trust domains               `tombolo trust remove`
  steps of a rotation of the root     `tombolo ca rotate`";

/// Restores a backup. This starts a new incarnation of the clusterset.
pub(crate) async fn restore(from: &Path, config: &Path) -> Result<()> {
    let broker = crate::roles::broker_config(config)?;
    let summary = tombolo_broker::restore(from, &broker, &Seams::host()).await?;
    let id = broker.id;
    print_line(&format!(
        "restored the state of {} as incarnation {}; start the broker with `tombolo broker --config {}`",
        relative_time(summary.taken_unix_ms),
        summary.incarnation,
        config.display()
    ))?;
    print_line(&format!("operator identity: {}", summary.operator.display()))?;
    print_line(&format!(
        "join tokens that are no longer valid: {}",
        summary.tokens_voided
    ))?;
    if !summary.brokers_dropped.is_empty() {
        let dropped: Vec<String> = summary.brokers_dropped.iter().map(ToString::to_string).collect();
        print_line(&format!(
            "broker {id} is the only broker of the restored group (removed: {}). Add new brokers, with new ids, with `tombolo broker add`",
            dropped.join(", ")
        ))?;
    }
    if !summary.members.is_empty() {
        let members: Vec<&str> = summary.members.iter().map(AsRef::as_ref).collect();
        print_line(&format!(
            "these clusters are members again: {}",
            members.join(", ")
        ))?;
    }
    print_line(LOST_RESTRICTIONS)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_needed_for_a_majority_is_not_removed() {
        let group = |answers: &[bool]| {
            (1..)
                .zip(answers.iter().copied())
                .collect::<BTreeMap<u64, bool>>()
        };
        let table: [(&[bool], u64, bool); 8] = [
            (&[true, true, true], 2, true),
            (&[true, true, false], 3, true),
            (&[true, true, false], 2, false),
            (&[true, true], 1, true),
            (&[true, false], 1, false),
            (&[true, true, true, true, false], 1, true),
            (&[true, true, true, false, false], 1, false),
            (&[true, true, false], 9, true),
        ];
        for (answers, id, is_fine) in table {
            assert_eq!(
                check_majority(&group(answers), id).is_ok(),
                is_fine,
                "{id} of {answers:?}"
            );
        }
        let error = check_majority(&group(&[true, true, false]), 2).expect_err("refused");
        assert!(
            error.to_string().contains("because broker 3 does not answer"),
            "{error}"
        );
    }

    #[test]
    fn backup_is_complete_or_missing_and_never_overwrites() {
        let folder = tempfile::tempdir().expect("a folder");
        let out = folder.path().join("clusterset.backup");
        let (mut file, temporary) = create_temporary(&out).expect("begun");
        file.write_all(b"state").expect("written");
        assert!(!out.exists(), "the file appears only when it is complete");
        publish(&file, &temporary, &out).expect("finished");
        assert_eq!(std::fs::read(&out).expect("read"), b"state");
        let error = create_temporary(&out).expect_err("refused").to_string();
        assert!(error.contains("already exists"), "{error}");
        // Another process creates the file in the meantime.
        let other = folder.path().join("other");
        let (file, temporary) = create_temporary(&other).expect("begun");
        std::fs::write(&other, b"theirs").expect("written");
        assert!(publish(&file, &temporary, &other).is_err());
        assert_eq!(std::fs::read(&other).expect("read"), b"theirs");
    }
}
