//! What the gateways do to a call between two clusters because of NetworkPolicies. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tombolo_clusterset::mesh::GATEWAY_PORT;
use tombolo_clusterset::model::endpoint::Protocol;
use tombolo_clusterset::model::pods::{Labels, Pod, PodAccount};
use tombolo_clusterset::network::{Call, Caller, Denial, Entry, Network};
use tombolo_clusterset::{ClusterId, ServiceKey, ServicePort, Snapshot};

/// A Kubernetes cluster whose context was given.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) network: Network,
}

/// One of the pods with the same account and labels. Policies treat all of them alike.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample<'m> {
    pub(crate) address: IpAddr,
    pub(crate) pod: &'m Pod,
}

impl Sample<'_> {
    /// Its account, and its application if that has another name.
    pub(crate) fn name(&self) -> String {
        let Pod { account, labels, .. } = self.pod;
        let application = ["app.kubernetes.io/name", "app"]
            .into_iter()
            .find_map(|name| Some((name, labels.get(name)?)));

        match application.filter(|(_, value)| *value != account.service_account()) {
            Some((name, value)) => format!("{account} ({name}={value})"),
            None => account.to_string(),
        }
    }
}

impl Member {
    pub(crate) fn id(&self) -> &ClusterId {
        &self.snapshot.cluster
    }

    /// One pod for each account and set of labels. Those of Tombolo call nothing on their own.
    pub(crate) fn samples(&self) -> Vec<Sample<'_>> {
        let system = self.network.site.as_ref().map(|site| site.gateway.namespace());
        let mut distinct = BTreeMap::new();

        for (address, pod) in self
            .network
            .pods
            .iter()
            .filter(|(_, pod)| Some(pod.namespace()) != system)
        {
            let address = *address;
            distinct
                .entry((&pod.account, &pod.labels))
                .or_insert(Sample { address, pod });
        }
        distinct.into_values().collect()
    }

    /// The samples of `account`.
    pub(crate) fn samples_of(&self, account: &PodAccount) -> Vec<Sample<'_>> {
        let mut samples = self.samples();
        samples.retain(|sample| *sample.pod.account == *account);
        samples
    }

    /// The endpoints of `port` that this cluster exports, one for each set of labels.
    pub(crate) fn endpoints(&self, service: &ServiceKey, port: &ServicePort) -> Vec<SocketAddr> {
        let Some(export) = self.snapshot.exports.get(service) else {
            return Vec::new();
        };
        let own = export.spec.port(port.protocol, port.port);
        let all = own
            .iter()
            .flat_map(|own| export.slices.iter().flat_map(|slice| own.endpoints_in(slice)));

        let mut seen: BTreeSet<(Option<&Labels>, u16)> = BTreeSet::new();
        all.map(|(endpoint, number)| SocketAddr::new(endpoint.address, number))
            .filter(|to| seen.insert((self.network.pods.get(&to.ip()).map(|pod| &pod.labels), to.port())))
            .collect()
    }

    /// The port of the gateway that the calls of `sample` to `port` of `service` reach.
    pub(crate) fn entry(&self, has_sidecar: bool, service: &ServiceKey, port: &ServicePort) -> Entry {
        let listeners = self
            .snapshot
            .imports
            .get(service)
            .into_iter()
            .flat_map(|import| &import.gateway_ports);
        let mut own = listeners.filter(|(key, _)| (key.protocol, key.port) == (port.protocol, port.port));

        match own.next().filter(|_| !has_sidecar) {
            Some((_, number)) => Entry {
                protocol: port.protocol,
                port: *number,
            },
            None => Entry {
                protocol: Protocol::Tcp,
                port: GATEWAY_PORT,
            },
        }
    }

    /// `sample` as the gateway of this cluster describes it.
    pub(crate) fn caller(
        &self,
        sample: Sample<'_>,
        has_sidecar: bool,
        service: &ServiceKey,
        port: &ServicePort,
    ) -> Caller {
        let entry = self.entry(has_sidecar, service, port);
        self.network
            .caller(sample.address, sample.pod, entry, &service.namespace)
    }

    /// Why the gateway of this cluster connects `caller` of the cluster `from` to no endpoint.
    pub(crate) fn denial(
        &self,
        from: &ClusterId,
        caller: &Caller,
        service: &ServiceKey,
        port: &ServicePort,
    ) -> Option<Denial> {
        let judge = |to| {
            self.network.judge(Call {
                caller,
                shares_network: self.snapshot.shares_network(from),
                namespace: &service.namespace,
                protocol: port.protocol,
                to,
            })
        };

        of_all(self.endpoints(service, port).into_iter().map(judge))
    }

    /// Why the network plugin of this cluster connects its address `from` to no endpoint.
    pub(crate) fn direct_denial(
        &self,
        from: IpAddr,
        service: &ServiceKey,
        port: &ServicePort,
    ) -> Option<Denial> {
        let endpoints = self.endpoints(service, port).into_iter();
        of_all(endpoints.map(|to| self.network.judge_directly(from, port.protocol, to)))
    }

    /// The same for the gateway.
    pub(crate) fn denial_of_gateway(&self, service: &ServiceKey, port: &ServicePort) -> Option<Denial> {
        self.direct_denial(self.gateway()?, service, port)
    }

    /// The same for `sample`, which need not run.
    pub(crate) fn direct_denial_of(
        &self,
        sample: Sample<'_>,
        service: &ServiceKey,
        port: &ServicePort,
    ) -> Option<Denial> {
        let network = self.network_with(sample);
        let endpoints = self.endpoints(service, port).into_iter();
        of_all(endpoints.map(|to| network.judge_directly(sample.address, port.protocol, to)))
    }

    /// Why the network plugins connect `sample` of `importer` to no endpoint of this cluster. Both are on one flat network, so each
    /// plugin knows only the address of the other pod.
    pub(crate) fn flat_denial(
        &self,
        importer: &Self,
        sample: Sample<'_>,
        service: &ServiceKey,
        port: &ServicePort,
    ) -> Option<Denial> {
        let sender = importer.network_with(sample);
        let judge = |to| {
            sender.judge_directly(sample.address, port.protocol, to)?;
            self.network.judge_directly(sample.address, port.protocol, to)
        };

        of_all(self.endpoints(service, port).into_iter().map(judge))
    }

    fn network_with(&self, sample: Sample<'_>) -> Network {
        let mut network = Network::clone(&self.network);
        network.pods.insert(sample.address, sample.pod.clone().into());
        network
    }

    /// The address of the gateway.
    pub(crate) fn gateway(&self) -> Option<IpAddr> {
        self.network.site.as_ref()?.gateway_addresses.first().copied()
    }
}

/// The first denial, if there is nothing else.
pub(crate) fn of_all(verdicts: impl Iterator<Item = Result<(), Denial>>) -> Option<Denial> {
    let denials: Option<Vec<Denial>> = verdicts.map(Result::err).collect();
    denials?.into_iter().next()
}

/// The member `id` among those whose context was given.
pub(crate) fn find<'m>(members: &'m [Member], id: &ClusterId) -> Option<&'m Member> {
    members.iter().find(|member| member.id() == id)
}
