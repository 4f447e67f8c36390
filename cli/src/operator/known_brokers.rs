//! `brokers.json` in the operator's folder: the brokers that commands use without `--broker`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use tombolo_daemon::address::HostPort;
use tombolo_wire::v1;

use crate::output::warn;

const FILE: &str = "brokers.json";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownBrokers {
    #[serde(default)]
    trust_domain: String,
    brokers: Vec<HostPort>,
}

impl KnownBrokers {
    /// The first of these brokers, if `other` has none of them. It may be the trial of a restore.
    fn replaced_by(&self, other: &Self) -> Option<&HostPort> {
        let overlaps = self.brokers.iter().any(|broker| other.brokers.contains(broker));
        self.brokers.first().filter(|_| !overlaps)
    }
}

/// The brokers that the folder `identity` remembers.
pub(crate) fn brokers(identity: &Path) -> Result<Vec<HostPort>> {
    ensure!(
        identity.is_dir(),
        "there is no folder {}; correct --identity or TOMBOLO_IDENTITY",
        identity.display()
    );

    let advice = "pass --broker HOST:PORT; `tombolo status` then stores all brokers in that folder";
    let remembered =
        read(identity).with_context(|| format!("{} names no broker; {advice}", identity.display()))?;

    ensure!(
        !remembered.brokers.is_empty(),
        "{} names no broker; {advice}",
        identity.display()
    );
    Ok(remembered.brokers)
}

/// Stores the brokers of `group` in the folder `identity`. A broker without a leader may have an old list, which is ignored.
pub(crate) fn remember(identity: &Path, group: &v1::GroupStatusReply) {
    // The IP address of a named broker helps while DNS fails.
    let named = group.brokers.iter().filter(|broker| !broker.dns_name.is_empty());
    let addresses = named.filter_map(|broker| broker.api_address.parse().ok().map(HostPort::Ip));
    let current = KnownBrokers {
        trust_domain: group.trust_domain.clone(),
        brokers: group
            .brokers
            .iter()
            .filter_map(address_of)
            .chain(addresses)
            .collect(),
    };
    let before = read(identity).ok();
    if group.leader == 0 || current.brokers.is_empty() || before.as_ref() == Some(&current) {
        return;
    }

    match write(identity, &current) {
        Ok(()) => {
            if let Some(former) = before.as_ref().and_then(|before| before.replaced_by(&current)) {
                warn(&format!(
                    "{} now names other brokers, and further commands go to them. `tombolo status --broker {former}` changes that back",
                    identity.display()
                ));
            }
        }
        // The folder may be a mounted Secret.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            ) => {}
        Err(error) => warn(&format!(
            "cannot write {}: {error}",
            identity.join(FILE).display()
        )),
    }
}

/// The name and the text of a file that names only `broker`. Commands learn the others from it.
pub(crate) fn file_of(broker: std::net::SocketAddr) -> Result<(String, String)> {
    let known = KnownBrokers {
        trust_domain: String::new(),
        brokers: vec![broker.into()],
    };
    Ok((FILE.to_owned(), serde_json::to_string(&known)?))
}

/// Where operators reach `broker`: at its DNS name, if it has one.
pub(crate) fn address_of(broker: &v1::BrokerStatus) -> Option<HostPort> {
    let api: std::net::SocketAddr = broker.api_address.parse().ok()?;

    Some(match broker.dns_name.parse() {
        Ok(name) => HostPort::Name(name, api.port()),
        Err(_) => HostPort::Ip(api),
    })
}

fn read(identity: &Path) -> Result<KnownBrokers> {
    let path = identity.join(FILE);
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("{} is invalid", path.display()))
}

/// Another command may read the file meanwhile, so it is replaced in one step.
fn write(identity: &Path, remembered: &KnownBrokers) -> std::io::Result<()> {
    let temporary = identity.join(format!(".{FILE}.{}", std::process::id()));

    std::fs::write(&temporary, serde_json::to_string_pretty(remembered)? + "\n")?;
    std::fs::rename(&temporary, identity.join(FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_group_without_a_known_broker_is_another_one() {
        let group = |ports: [u16; 2]| KnownBrokers {
            trust_domain: String::new(),
            brokers: ports
                .map(|port| HostPort::Ip(([192, 0, 2, 1], port).into()))
                .into(),
        };
        let known = group([1, 2]);

        assert_eq!(known.replaced_by(&group([2, 3])), None);
        assert_eq!(known.replaced_by(&group([3, 4])), known.brokers.first());
    }

    #[test]
    fn the_folder_remembers_the_brokers_of_a_group_with_a_leader() {
        let folder = tempfile::tempdir().expect("a folder");
        let broker = |api: &str, name: &str| v1::BrokerStatus {
            api_address: api.to_owned(),
            dns_name: name.to_owned(),
            ..v1::BrokerStatus::default()
        };
        let mut group = v1::GroupStatusReply {
            brokers: vec![
                broker("192.0.2.1:7400", ""),
                broker("192.0.2.2:7400", "two.example"),
            ],
            ..v1::GroupStatusReply::default()
        };

        remember(folder.path(), &group);
        let error = brokers(folder.path()).expect_err("the group had no leader");
        assert!(error.to_string().contains("pass --broker"), "{error}");

        group.leader = 1;
        remember(folder.path(), &group);
        let known = brokers(folder.path()).expect("the brokers");
        assert_eq!(
            known.into_iter().map(String::from).collect::<Vec<_>>(),
            ["192.0.2.1:7400", "two.example:7400", "192.0.2.2:7400"]
        );
    }
}
