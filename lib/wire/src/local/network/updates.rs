//! The messages that lead from one network to the next.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use tombolo_clusterset::model::pods::{Labels, POD_ADDRESSES_MAX, Pod};
use tombolo_clusterset::model::snapshot::SharedMap;
use tombolo_clusterset::network::{Age, Network, Policy};

use crate::convert::network::{namespace, pod, policy_name};
use crate::convert::{InvalidField, address, address_bytes, check_count};
use crate::v1;

/// Most entries of each kind in one message. Usual pods and policies then take a megabyte.
const CHANGES_PER_UPDATE: usize = 2_000;

/// At least one message.
pub(super) fn updates(old: &Network, new: &Network) -> Vec<v1::PodsUpdate> {
    let account = |pod: Option<&Pod>| pod.map(|pod| pod.account.to_string()).unwrap_or_default();

    let mut pods = changes(&old.pods, &new.pods).map(|(address, pod)| v1::PodAddress {
        address: address_bytes(*address),
        account: account(pod),
        details: pod.map(Into::into),
    });
    let mut starting = changes(&old.starting, &new.starting).map(|(id, pod)| v1::StartingPod {
        id: id.clone(),
        account: account(pod),
        details: pod.map(Into::into),
    });
    let mut namespaces =
        changes(&old.namespaces, &new.namespaces).map(|(name, labels)| v1::NamespaceLabels {
            namespace: name.to_string(),
            labels: labels.map(|labels| labels.as_str().to_owned()),
        });
    let mut policies = changes(&old.policies, &new.policies).map(|(name, policy)| v1::NamedNetworkPolicy {
        name: name.to_string(),
        policy: policy.map(Into::into),
    });
    let mut site = new
        .site
        .as_deref()
        .filter(|_| old.site != new.site)
        .map(Into::into);

    let mut updates = Vec::new();
    loop {
        let mut update = v1::PodsUpdate {
            changes: pods.by_ref().take(CHANGES_PER_UPDATE).collect(),
            starting: starting.by_ref().take(CHANGES_PER_UPDATE).collect(),
            namespaces: namespaces.by_ref().take(CHANGES_PER_UPDATE).collect(),
            policies: policies.by_ref().take(CHANGES_PER_UPDATE).collect(),
            site: site.take(),
            age: age_message(new.age).into(),
            continues: false,
        };

        let lengths = [
            update.changes.len(),
            update.starting.len(),
            update.namespaces.len(),
            update.policies.len(),
        ];
        let continues = lengths.contains(&CHANGES_PER_UPDATE);
        update.continues = continues;
        updates.push(update);
        if !continues {
            return updates;
        }
    }
}

pub(super) fn apply(network: &mut Network, update: &v1::PodsUpdate) -> Result<(), InvalidField> {
    let read = |account: &str, details| (!account.is_empty()).then(|| pod(account, details)).transpose();

    for change in &update.changes {
        let address = address("changes.address", &change.address)?;
        set(
            &mut network.pods,
            address,
            read(&change.account, change.details.as_ref())?,
        );
    }
    for change in &update.starting {
        set(
            &mut network.starting,
            change.id.clone(),
            read(&change.account, change.details.as_ref())?,
        );
    }
    for change in &update.namespaces {
        let labels = change.labels.as_deref().map(Labels::from);
        set(&mut network.namespaces, namespace(&change.namespace)?, labels);
    }
    for change in &update.policies {
        let policy = change.policy.as_ref().map(Policy::try_from).transpose()?;
        set(&mut network.policies, policy_name(&change.name)?, policy);
    }
    if let Some(site) = &update.site {
        network.site = Some(Arc::new(site.try_into()?));
    }

    network.age = match update.age() {
        v1::pods_update::Age::Current => Age::Current,
        v1::pods_update::Age::Interrupted => Age::Interrupted,
        v1::pods_update::Age::Expired => Age::Expired,
    };
    // A change may add all new addresses before it removes the old ones.
    check_count("changes", network.pods.len(), 2 * POD_ADDRESSES_MAX)
}

fn age_message(age: Age) -> v1::pods_update::Age {
    match age {
        Age::Current => v1::pods_update::Age::Current,
        Age::Interrupted => v1::pods_update::Age::Interrupted,
        Age::Expired => v1::pods_update::Age::Expired,
    }
}

/// The keys that differ in `new`, each with its value there.
fn changes<'m, K: Ord, V: PartialEq>(
    old: &'m SharedMap<K, V>,
    new: &'m SharedMap<K, V>,
) -> impl Iterator<Item = (&'m K, Option<&'m V>)> {
    let changes = old.diff(new).map(|change| match change {
        DiffItem::Add(key, value)
        | DiffItem::Update {
            new: (key, value), ..
        } => (key, Some(&**value)),
        DiffItem::Remove(key, _) => (key, None),
    });
    changes.fuse()
}

fn set<K: Ord + Clone, V>(map: &mut SharedMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, Arc::new(value)),
        None => map.remove(&key),
    };
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::ops::Range;

    use tombolo_clusterset::model::endpoint::Protocol;
    use tombolo_clusterset::model::pods::NamedPort;
    use tombolo_clusterset::network::{Block, Peer, PortRule, Ports, Requirement, Rule, Selector, Site};

    use super::*;

    /// It uses every field, with names from `account`.
    pub(in crate::local::network) fn network(numbers: Range<u32>, account: &str) -> Network {
        let pod = Arc::new(Pod {
            labels: Labels::from("app=web"),
            ports: vec![NamedPort {
                name: "dns".into(),
                protocol: Protocol::Udp,
                number: 53,
            }],
            dual_stack: Some(["10.1.0.7", "fd00::7"].map(|text| text.parse().unwrap())),
            started_unix: Some(7),
            is_disputed: true,
            ..Pod::new(account.parse().unwrap())
        });
        let site = Site {
            gateway: Pod::clone(&pod),
            gateway_addresses: vec!["fd00::1".parse().unwrap()],
            nodes: ["10.0.0.1".parse().unwrap()].into(),
            internal_ips: ["10.0.0.2".parse().unwrap()].into(),
            bridges: [("10.1.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap())].into(),
            pod_ranges: vec!["10.1.0.0/24".parse().unwrap()],
            client_ranges: vec!["10.2.0.0/24".parse().unwrap()],
            public_services: [account.parse().unwrap()].into(),
        };
        let entry = |number| (IpAddr::from(Ipv4Addr::from_bits(number)), Arc::clone(&pod));

        Network {
            pods: numbers.map(entry).collect(),
            starting: SharedMap::unit(account.to_owned(), Arc::clone(&pod)),
            namespaces: SharedMap::unit(pod.namespace().clone(), Arc::default()),
            policies: SharedMap::unit(policy_name(account).unwrap(), Arc::new(policy())),
            site: Some(Arc::new(site)),
            age: Age::Current,
        }
    }

    fn policy() -> Policy {
        let pods = Selector(vec![Requirement {
            name: "app".into(),
            values: vec!["web".into()],
            is_inverted: true,
        }]);
        let of_pods = |namespaces| Peer::Pods {
            namespaces,
            pods: pods.clone(),
        };
        let block = Peer::Block(Block {
            range: "10.0.0.0/8".parse().unwrap(),
            except: vec!["10.1.0.0/16".parse().unwrap()],
            covers_pods: true,
        });
        let port = |ports| PortRule {
            protocol: Protocol::Tcp,
            ports,
        };
        let rule = Rule {
            peers: vec![of_pods(None), of_pods(Some(Selector::default())), block],
            ports: vec![port(Ports::Range(1, 65_535)), port(Ports::Named("http".into()))],
        };

        Policy {
            pods,
            ingress: Some(Vec::new()),
            egress: Some(vec![rule]),
            admits_any_caller: true,
        }
    }

    #[test]
    fn the_updates_between_two_networks_lead_to_the_second() {
        let aged = Network {
            age: Age::Interrupted,
            ..network(1..4_002, "shop/web")
        };
        let mut old = Network::default();
        let mut received = Network::default();

        for (new, messages) in [
            (Network::default(), 1),
            (network(0..4_001, "shop/web"), 3),
            (aged, 1),
            (network(2_001..4_003, "jobs/report"), 3),
        ] {
            let batch = updates(&old, &new);
            assert_eq!(batch.iter().position(|one| !one.continues), Some(messages - 1));
            batch.iter().for_each(|one| apply(&mut received, one).unwrap());
            assert_eq!(received, new);
            old = new;
        }
    }
}
