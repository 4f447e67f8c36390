//! Forwards `clusterset.local` from the cluster's own DNS to Tombolo.
//!
//! DNS servers store their configuration in different places, and some managed ones overwrite manual changes.
//! [`detect`] detects the server. [`plan`] and [`revert`] return the changes, or instructions for the user
//! if only the user can change the configuration. The rest of the configuration is never changed.

mod corefile;
mod kube_dns;

use std::net::IpAddr;

pub use corefile::{BLOCK_BEGIN, BLOCK_END};

use crate::cloud::Cloud;
use crate::platform::Platform;

/// The domain of the clusterset.
pub const DOMAIN: &str = "clusterset.local";
/// Namespace of the cluster's DNS.
pub const NAMESPACE: &str = "kube-system";
/// Key in the ConfigMap `coredns-custom`. Keys with the suffix `.server` are server blocks.
pub const CUSTOM_KEY: &str = "tombolo.server";

/// The current DNS configuration in `kube-system`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsState {
    /// The platform of the cluster.
    pub platform: Platform,
    /// `Corefile` in ConfigMap `coredns`.
    pub corefile: Option<String>,
    /// Field managers of that ConfigMap.
    pub corefile_managers: Vec<String>,
    /// Whether Deployment `coredns` exists.
    pub has_coredns: bool,
    /// Tombolo's key in ConfigMap `coredns-custom`.
    pub coredns_custom: Option<String>,
    /// Whether Deployment `kube-dns` exists.
    pub has_kube_dns: bool,
    /// `stubDomains` in ConfigMap `kube-dns`.
    pub stub_domains: Option<String>,
    /// `Corefile` in ConfigMap `node-local-dns`.
    pub node_local: Option<String>,
}

/// Kinds of cluster DNS, by how they are configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterDns {
    /// CoreDNS with an editable ConfigMap: kubeadm, Kind and most others.
    CoreDns,
    /// CoreDNS with a separate ConfigMap for additions: AKS and k3s. They restore the Corefile itself.
    CoreDnsCustom,
    /// kube-dns with stub domains: GKE without Cloud DNS.
    KubeDns,
    /// Cloud DNS on GKE.
    CloudDns,
    /// CoreDNS as a managed add-on of EKS, which overwrites its ConfigMap.
    EksAddon,
    /// EKS Auto Mode: CoreDNS on each node, which a NodeClass configures.
    EksAuto,
    /// Any other DNS server.
    Unknown,
}

/// The addresses of Tombolo's DNS servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Servers {
    /// The Service of the ready pods.
    pub ready: IpAddr,
    /// The Service of all pods, for the time in which none is ready. Only a resolver that keeps the order of its servers gets it,
    /// because it also leads to pods of lost nodes. None if the installation does not have it.
    pub fallback: Option<IpAddr>,
    /// The internal load balancers, for a resolver outside the cluster. None if the installation does not have them.
    pub internal: Option<IpAddr>,
}

/// A change of one key in a ConfigMap in [`NAMESPACE`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// Name of the ConfigMap.
    pub config_map: &'static str,
    /// The key.
    pub key: &'static str,
    /// The new value; `None` deletes the key.
    pub value: Option<String>,
}

/// The required changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Changes that Tombolo makes.
    pub edits: Vec<Edit>,
    /// Instructions for the user, with commands to copy.
    pub advice: Option<String>,
}

/// Why the configuration cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HookError {
    /// Another server is configured for the domain.
    #[error(
        "{place} already forwards {DOMAIN} to another server ({found}); remove the other implementation of the MCS API first"
    )]
    DomainInUse {
        /// The configuration that contains the line.
        place: &'static str,
        /// The conflicting line.
        found: String,
    },
    /// The configuration is invalid.
    #[error("{place} is invalid: {reason}; correct it first")]
    Unreadable {
        /// The invalid configuration.
        place: &'static str,
        /// The reason.
        reason: String,
    },
}

/// Detects the kind of DNS server.
#[must_use]
pub fn detect(state: &DnsState) -> ClusterDns {
    match state.platform.cloud() {
        Some(Cloud::Aks) => ClusterDns::CoreDnsCustom,
        // Autopilot keeps a Deployment `kube-dns`, but pods do not use it.
        Some(Cloud::Gke) if state.platform == Platform::GkeAutopilot => ClusterDns::CloudDns,
        Some(Cloud::Gke) if state.has_kube_dns => ClusterDns::KubeDns,
        Some(Cloud::Gke) if !state.has_coredns => ClusterDns::CloudDns,
        Some(Cloud::Eks) if !state.has_coredns => ClusterDns::EksAuto,
        // The field manager of the managed add-on.
        Some(Cloud::Eks) if state.corefile_managers.iter().any(|manager| manager == "eks") => {
            ClusterDns::EksAddon
        }
        _ if state
            .corefile
            .as_deref()
            .is_some_and(corefile::imports_custom_servers) =>
        {
            ClusterDns::CoreDnsCustom
        }
        _ if state.corefile.is_some() => ClusterDns::CoreDns,
        _ if state.has_kube_dns => ClusterDns::KubeDns,
        _ => ClusterDns::Unknown,
    }
}

/// The changes that forward `clusterset.local` to `dns`. Empty if everything is configured.
///
/// # Errors
/// [`HookError`].
pub fn plan(state: &DnsState, dns: Servers) -> Result<Plan, HookError> {
    let mut plan = Plan::default();
    let edited = |place, text: &str| corefile::with_block(place, text, &corefile::block(dns, None));
    match detect(state) {
        ClusterDns::CoreDns => {
            let old = state.corefile.as_deref().unwrap_or_default();
            plan.change(
                "coredns",
                "Corefile",
                Some(old),
                Some(edited("ConfigMap coredns", old)?),
            );
        }
        ClusterDns::CoreDnsCustom => {
            let block = corefile::block(dns, None);
            plan.change(
                "coredns-custom",
                CUSTOM_KEY,
                state.coredns_custom.as_deref(),
                Some(block),
            );

            // CoreDNS refuses a second block for the domain.
            if let Some(old) = state.corefile.as_deref() {
                let place = "ConfigMap coredns";
                let new = corefile::without_block(place, old)?;
                corefile::check_domain_is_free(place, &new)?;
                plan.change("coredns", "Corefile", Some(old), Some(new));
            }
        }
        ClusterDns::CloudDns if state.platform == Platform::GkeAutopilot => {
            plan.advice = Some(format!("{INTERNAL_BALANCERS}\n{FORWARDING_ZONE}"));
        }
        ClusterDns::CloudDns if dns.internal.is_none() => plan.advice = Some(cloud_dns_steps(None)),
        // GKE turns each stub domain into a forwarding zone of Cloud DNS, which reaches no ClusterIP.
        ClusterDns::KubeDns | ClusterDns::CloudDns => {
            let internal = dns.internal.filter(|_| state.platform == Platform::Gke);
            let old = state.stub_domains.as_deref();
            plan.change(
                "kube-dns",
                "stubDomains",
                old,
                Some(kube_dns::with_stub(old, internal.unwrap_or(dns.ready))?),
            );
        }
        ClusterDns::EksAddon => {
            let corefile = edited("ConfigMap coredns", state.corefile.as_deref().unwrap_or_default())?;
            if state.corefile.as_deref() != Some(&corefile) {
                plan.advice = Some(eks_addon(&corefile));
            }
        }
        ClusterDns::EksAuto => plan.advice = Some(eks_auto(dns)),
        ClusterDns::Unknown => plan.advice = Some(unknown(dns.ready)),
    }
    // The Deployment of CoreDNS serves only the other nodes of such a cluster.
    if matches!(
        state.platform,
        Platform::Eks {
            has_auto_mode: true,
            ..
        }
    ) && state.has_coredns
    {
        let all = plan.advice.take().into_iter().chain([eks_auto(dns)]);
        plan.advice = Some(all.collect::<Vec<_>>().join("\n"));
    }
    // On GKE, the node-local cache uses the stub domains of kube-dns automatically.
    let node_local = state
        .node_local
        .as_deref()
        .filter(|_| state.platform.cloud() != Some(Cloud::Gke));
    if let Some(old) = node_local {
        let place = "ConfigMap node-local-dns";
        let block = corefile::block(dns, corefile::bind_of(old));
        plan.change(
            "node-local-dns",
            "Corefile",
            Some(old),
            Some(corefile::with_block(place, old, &block)?),
        );
    }
    Ok(plan)
}

/// The changes that remove Tombolo's configuration.
///
/// # Errors
/// [`HookError::Unreadable`].
pub fn revert(state: &DnsState) -> Result<Plan, HookError> {
    let mut plan = Plan::default();
    if let Some(old) = state.corefile.as_deref() {
        let new = corefile::without_block("ConfigMap coredns", old)?;
        if detect(state) == ClusterDns::EksAddon && new != old {
            plan.advice = Some(eks_addon(&new));
        } else {
            plan.change("coredns", "Corefile", Some(old), Some(new));
        }
    }
    plan.change(
        "coredns-custom",
        CUSTOM_KEY,
        state.coredns_custom.as_deref(),
        None,
    );
    if let Some(old) = state.stub_domains.as_deref() {
        plan.change("kube-dns", "stubDomains", Some(old), kube_dns::without_stub(old)?);
    }
    if let Some(old) = state.node_local.as_deref() {
        let new = corefile::without_block("ConfigMap node-local-dns", old)?;
        plan.change("node-local-dns", "Corefile", Some(old), Some(new));
    }
    if detect(state) == ClusterDns::CloudDns && plan.edits.is_empty() {
        plan.advice = Some("delete the forwarding zone for clusterset.local in Cloud DNS: gcloud dns managed-zones delete tombolo-CLUSTER".to_owned());
    }
    Ok(plan)
}

impl Plan {
    fn change(
        &mut self,
        config_map: &'static str,
        key: &'static str,
        old: Option<&str>,
        new: Option<String>,
    ) {
        if old != new.as_deref() {
            self.edits.push(Edit {
                config_map,
                key,
                value: new,
            });
        }
    }
}

/// Whether a pod on `platform` that asks `server` gets its answers from Cloud DNS, directly or through the cache of its node.
#[must_use]
pub fn may_be_cloud_dns(platform: Platform, server: &str) -> bool {
    // Other platforms use the second address for a cache that Tombolo configures.
    let is_node_cache = server.starts_with("169.254.20.10:") && platform.cloud() == Some(Cloud::Gke);
    server.starts_with("169.254.169.254:") || is_node_cache
}

/// Instructions for a user who may not make the `edits`.
#[must_use]
pub fn manual_steps(edits: &[Edit]) -> String {
    let command = |edit: &Edit| {
        let patch = serde_json::json!({ "data": { edit.key: edit.value } }).to_string();
        let patch = patch.replace('\'', r"'\''");
        format!(
            "\n  kubectl -n {NAMESPACE} patch configmap {} --type merge -p '{patch}'",
            edit.config_map
        )
    };

    format!(
        "this account may not change the cluster's DNS. Ask an administrator to run this, after creating a ConfigMap that does not exist:{}",
        edits.iter().map(command).collect::<String>()
    )
}

fn eks_addon(corefile: &str) -> String {
    let ours = serde_json::json!({ "corefile": corefile }).to_string();
    let ours = ours.replace('\'', r"'\''");
    // The update replaces the whole configuration of the add-on.
    format!(
        "CoreDNS is a managed add-on in this cluster and overwrites its ConfigMap. Add the Corefile to the configuration of the add-on. Changes made \
         outside the add-on are reset to its defaults:\n  \
         aws eks describe-addon --cluster-name NAME --addon-name coredns --query addon.configurationValues --output json \\\n    \
         | jq -ce --argjson ours '{ours}' '(. // \"{{}}\" | fromjson) + $ours' > coredns.json &&\n  \
         aws eks update-addon --cluster-name NAME --addon-name coredns --resolve-conflicts OVERWRITE --configuration-values file://coredns.json"
    )
}

/// Instructions for GKE Standard with Cloud DNS, while names do not resolve. `internal` is the address of the internal load balancers.
#[must_use]
pub fn cloud_dns_steps(internal: Option<IpAddr>) -> String {
    match internal {
        None => INTERNAL_BALANCERS.to_owned(),
        Some(address) => format!(
            "Cloud DNS should forward {DOMAIN} to {address}. Check that both Services tombolo-dns-internal-* have this address, and that \
             the cluster has no other zone of this name. Then run this command again"
        ),
    }
}

const INTERNAL_BALANCERS: &str = "\
This cluster uses Cloud DNS, which reaches Tombolo only through internal load balancers:
  1. reserve an address: gcloud compute addresses create tombolo-dns --region REGION --subnet SUBNET --purpose SHARED_LOADBALANCER_VIP
  2. run this command again with --values FILE, where FILE contains
       dns: { internal: { enabled: true, address: THE_ADDRESS, annotations: { networking.gke.io/load-balancer-type: Internal } } }";

/// Autopilot forbids stub domains.
const FORWARDING_ZONE: &str = "  3. gcloud dns managed-zones create tombolo-CLUSTER --dns-name clusterset.local. --visibility private \\
       --gkeclusters projects/PROJECT/locations/LOCATION/clusters/CLUSTER \\
       --description Tombolo --forwarding-targets THE_ADDRESS --private-forwarding-targets THE_ADDRESS";

/// Instructions for clusters that use LocalDNS of AKS.
pub const LOCAL_DNS: &str = "\
LocalDNS of AKS answers the pods of this cluster. Its default configuration keeps old answers for up to an hour. Give it the \
server block for clusterset.local in clusters/aks/README.md, unless it has one";

fn eks_auto(servers: Servers) -> String {
    let dns = servers.ready;
    let block: String = corefile::block(servers, None)
        .lines()
        .map(|line| format!("\n    {line}"))
        .collect();
    format!(
        "\
Each node of EKS Auto Mode has its own CoreDNS. Put its Corefile into a ConfigMap in {NAMESPACE}, and name that in each NodeClass: \
https://docs.aws.amazon.com/eks/latest/userguide/auto-coredns.html
Add this block to the Corefile, with the `bind` line of the main block if that has one:{block}
If you cannot change the NodeClass, pods that need {DOMAIN} must ask Tombolo instead. All their lookups then depend on it:
  1. let Tombolo forward other names, unless it does. SERVER is the nameserver in /etc/resolv.conf of any pod.
     Run this command again with --values FILE, where FILE contains
       dns: {{ upstreams: [\"SERVER:53\"] }}
  2. add this to the spec of these pods, with their own namespace:
       dnsPolicy: None
       dnsConfig:
         nameservers: [\"{dns}\"]
         searches: [NAMESPACE.svc.cluster.local, svc.cluster.local, cluster.local]
         options: [{{ name: ndots, value: \"5\" }}]"
    )
}

fn unknown(dns: IpAddr) -> String {
    format!(
        "the DNS server of this cluster is not supported; configure it to forward {DOMAIN} to {dns}, port 53, UDP and TCP, without caching"
    )
}

#[cfg(test)]
mod tests;
