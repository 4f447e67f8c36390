//! Which settings count for a service port and its subsets.

mod destination_rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use tombolo_clusterset::ServiceKey;
use tombolo_traffic::Kind;
use tombolo_traffic::model::ServicePolicy;
use tombolo_traffic::name::Conflict;

use super::{Origin, Policies, conflicts};
use crate::kinds::access_fields::is_root;
use crate::kinds::service_entry::can_check;
use crate::settings::{Settings, SubsetSettings};

/// Why the requests of a DestinationRule with a Secret can fail.
pub const CREDENTIAL_NEEDS_GATEWAY: &str = "has `credentialName`, but only an egress gateway reads Secrets; give a ServiceEntry of \
    the same namespace the label tombolo.io/egress-gateway, or name files in `caCertificates`, `clientCertificate` and `privateKey`";

/// The settings of a service port.
#[derive(Debug, Clone, Default)]
pub struct ServiceSettings {
    /// For all endpoints.
    pub policy: Arc<ServicePolicy>,
    /// The subsets.
    pub subsets: BTreeMap<Arc<str>, SubsetSettings>,
    /// Objects without an effect on this port.
    pub conflicts: Vec<Conflict>,
}

/// An object that concerns a service. A lower number is a more exact host.
type Candidate<'a> = (u8, &'a Origin, &'a Settings);

impl Policies {
    /// The settings of a service port.
    #[must_use]
    pub fn settings(&self, service: &ServiceKey, port: u16) -> ServiceSettings {
        let (own, istio): (Vec<_>, Vec<_>) = self
            .candidates(service)
            .partition(|(_, origin, _)| origin.name.kind == Kind::TrafficPolicy);
        let mut settings = self.exclusive_settings(service, port, &own, &istio);

        // Each policy protects the service, whichever one has precedence.
        let policy = Arc::make_mut(&mut settings.policy);
        for (_, origin, further) in &own {
            if !further.policy.rate_limits.is_empty() && !policy.objects.contains(&origin.name) {
                policy.rate_limits.extend_from_slice(&further.policy.rate_limits);
                policy.objects.push(origin.name.clone());
            }
        }

        settings
    }

    /// The settings of the object that has precedence, among TrafficPolicies and DestinationRules. All add their subsets.
    fn exclusive_settings<'p>(
        &'p self,
        service: &ServiceKey,
        port: u16,
        own: &[Candidate<'p>],
        istio: &[Candidate<'p>],
    ) -> ServiceSettings {
        let istio = self.destination_rules(service, istio);
        let valid = own.iter().filter(|(.., settings)| !settings.is_substitute);
        let all: Vec<Candidate<'_>> = valid.chain(&istio.counting).copied().collect();
        // An object that only defines subsets adds to the others.
        let mut setting = all.iter().filter(|(.., settings)| settings.has_policy());
        let Some((_, winner, first)) = setting.next().or(all.first()) else {
            return ServiceSettings::default();
        };
        let mut policy = first.ports.get(&port).unwrap_or(&first.policy).clone();
        // A TrafficPolicy cannot ask for TLS, so it does not replace that part of a DestinationRule.
        let mut rules = all.iter().filter(|(_, origin, settings)| {
            origin.name.kind == Kind::DestinationRule && settings.has_policy()
        });
        // A substitute may have lost the `exportTo` that kept its rule apart from older ones.
        let substitute = all.iter().find(|(.., settings)| settings.is_substitute);
        if let Some((_, origin, rule)) = substitute.or_else(|| rules.next()) {
            policy.refusal = self.refusal(
                origin,
                rule.ports.get(&port).unwrap_or(&rule.policy),
                service,
                port,
            );
        }
        // As in Istio, the names of the rule replace those of the entry.
        if let Some(tls) = policy.tls.as_mut().filter(|tls| tls.trust.names.is_empty())
            && let Some((entry, _)) = self.externals.find_any(service.name.as_str(), port)
        {
            Arc::make_mut(&mut tls.trust).names = Arc::clone(&entry.subject_alt_names);
        }
        let mut subsets = BTreeMap::new();
        for rule in all.iter().flat_map(|(.., settings)| &settings.subsets) {
            subsets
                .entry(Arc::clone(&rule.name))
                .or_insert_with(|| rule.settings(&policy, port));
        }
        let losers = setting.filter(|(.., settings)| settings.has_exclusive_settings());
        let losers = losers.map(|(_, loser, settings)| Conflict {
            loser: loser.name.clone(),
            winner: winner.name.clone(),
            service: service.clone(),
            keeps_rate_limits: !settings.policy.rate_limits.is_empty(),
        });
        let mut found: Vec<Conflict> = losers.collect();
        if let Some((_, counting, _)) = istio.counting.first() {
            found.extend(conflicts(service, counting, &istio.overruled));
        }
        ServiceSettings {
            policy: Arc::new(policy),
            subsets,
            conflicts: found,
        }
    }

    /// Whether an object defines the subset `name` for selected pods of the callers' namespace.
    pub fn has_subset_for_some_pods(&self, service: &ServiceKey, name: &str) -> bool {
        self.candidates(service)
            .any(|(.., Settings { callers, subsets, .. })| {
                !callers.labels.is_empty()
                    && callers.are_in(&self.caller)
                    && subsets.iter().any(|rule| *rule.name == *name)
            })
    }

    fn candidates(&self, service: &ServiceKey) -> impl Iterator<Item = Candidate<'_>> {
        self.settings.of(service).filter_map(move |(origin, settings)| {
            let exactness = settings
                .hosts
                .iter()
                .filter_map(|host| host.covers(service))
                .min()?;
            Some((exactness, origin, settings))
        })
    }

    /// Why the TLS that the DestinationRule `origin` asks for in `policy` cannot be given. None if it can.
    fn refusal(
        &self,
        origin: &Origin,
        policy: &ServicePolicy,
        service: &ServiceKey,
        port: u16,
    ) -> Option<Arc<str>> {
        let Some(tls) = &policy.tls else {
            return policy.refusal.clone();
        };
        let Some(host) = service.name.host() else {
            return Some(
                format!(
                    "{} asks for TLS, which sidecars only originate to hosts outside the clusterset",
                    origin.name
                )
                .into(),
            );
        };
        // Otherwise another team could make a pod prove itself with any key that its sidecar can read.
        let namespace = &origin.name.namespace;
        if tls.trust.has_files() && *namespace != self.caller && !is_root(namespace) {
            let text = "names files, which only a rule of the caller's namespace or of the whole mesh may do";
            return Some(format!("{} {text}", origin.name).into());
        }
        let (entry, _) = self.externals.find_any(host, port)?;
        if tls.credential.is_some() && (entry.gateway.is_none() || entry.object.namespace != *namespace) {
            return Some(format!("{} {CREDENTIAL_NEEDS_GATEWAY}", origin.name).into());
        }
        let is_accepted =
            !tls.spiffe_ids.is_empty() || !tls.trust.names.is_empty() || can_check(&entry.subject_alt_names);
        (!is_accepted).then(|| {
            format!(
                "{} asks for subjectAltNames that sidecars cannot check",
                entry.object
            )
            .into()
        })
    }
}
