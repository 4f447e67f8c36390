//! Simulates two replicas and their gateways while services change, the leader changes, records get lost and objects are
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::*;
use crate::ports::QUARANTINE;

/// A small range, so that ports run out.
const FEW: RangeInclusive<u16> = 10_000..=10_011;
const SERVICES: usize = 6;
const PODS: [&str; 2] = ["tombolo-1", "tombolo-2"];

#[derive(Debug, Clone)]
enum Step {
    /// Sets which clusters export a service, as bits: near, far, farther.
    Serve(usize, u8),
    /// A replica plans a service and executes up to this many writes.
    Plan(usize, usize, usize),
    /// A gateway binds its ports.
    Bind(usize),
    /// The leader stores its record of released ports, or fails to.
    Store(bool),
    /// The other replica becomes leader.
    ChangeLeader,
    /// Another client deletes a slice.
    DeleteSlice(usize),
    /// Another client deletes a derived Service.
    DeleteService(usize),
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..SERVICES, 0..8u8).prop_map(|(service, by)| Step::Serve(service, by)),
        16 => (0..2usize, 0..SERVICES, 1..5usize).prop_map(|(replica_index, service, writes)| Step::Plan(replica_index, service, writes)),
        6 => (0..2usize).prop_map(Step::Bind),
        4 => any::<bool>().prop_map(Step::Store),
        1 => Just(Step::ChangeLeader),
        1 => (0..SERVICES).prop_map(Step::DeleteSlice),
        1 => (0..SERVICES).prop_map(Step::DeleteService),
        3 => (0..240_000u64).prop_map(Step::Wait),
    ];
    prop::collection::vec(step, 1..250)
}

struct Sim {
    server: Server,
    replicas: [Replica; 2],
    leader: usize,
    stored: Record,
    served: [u8; SERVICES],
    begin: Instant,
    now_ms: u64,
    /// When the leader last reconciled every service.
    reconciled_ms: u64,
    /// For each gateway port: the service whose slices last listed it, and when.
    last_listed: BTreeMap<u16, (ServiceKey, u64)>,
}

fn quarantine_ms() -> u64 {
    QUARANTINE.as_millis().try_into().unwrap()
}

fn service(at: usize) -> ServiceKey {
    key(&format!("shop/s{at}"))
}

impl Sim {
    fn new() -> Self {
        let mut sim = Self {
            server: Server::new(),
            replicas: [replica(PODS[0], false), replica(PODS[1], false)],
            leader: 1,
            stored: Record::new(),
            served: [0; SERVICES],
            begin: Instant::now(),
            now_ms: 1_000_000,
            reconciled_ms: 1_000_000,
            last_listed: BTreeMap::new(),
        };
        sim.change_leader();
        sim
    }

    fn instant(&self) -> Instant {
        self.begin + Duration::from_millis(self.now_ms)
    }

    fn view(&self) -> View {
        let members = snapshot(&[("near", "lan"), ("far", "wan"), ("farther", "wan2")]);
        let imports = (0..SERVICES).filter(|at| self.served[*at] != 0).map(|at| {
            let mut import = Import {
                key: service(at),
                ..import(&http())
            };
            for (bit, cluster) in ["near", "far", "farther"].into_iter().enumerate() {
                if self.served[at] & (1 << bit) != 0 {
                    serve(&mut import, cluster, vec![slice("a", &http(), &["10.1.0.1"])]);
                }
            }
            import
        });
        view(members, imports.collect())
    }

    fn change_leader(&mut self) {
        self.replicas[self.leader].leads = false;
        self.leader = 1 - self.leader;
        let keys: Vec<ServiceKey> = self.server.cache.keys_with_services().cloned().collect();
        let allocated = keys.iter().flat_map(|key| {
            let own = self.server.cache.owned_objects(key);
            let ports = own
                .derived
                .map(|observed| observed.object.gateway_ports().collect::<Vec<_>>());
            let ports = ports.unwrap_or_default();
            ports
                .into_iter()
                .map(|(port, number)| (key.clone(), port, number))
        });
        let listed = self.listed_ports().into_iter().map(|(number, _)| (Tcp, number));
        let allocator = PortAllocator::load(FEW, allocated, &self.stored, listed, self.now_ms);
        let leader = &mut self.replicas[self.leader];
        leader.leads = true;
        leader.allocator = allocator;
    }

    /// The gateway ports that slices list, with their services.
    fn listed_ports(&self) -> BTreeSet<(u16, ServiceKey)> {
        let keys = (0..SERVICES).map(service);
        let mut listed_ports = BTreeSet::new();
        for key in keys {
            for observed in self.server.cache.owned_objects(&key).slices.values() {
                let slice = &observed.object;
                let ports = slice.ports.iter().filter(|_| slice.pod.is_some());
                listed_ports.extend(ports.map(|own| (own.port.port, key.clone())));
            }
        }
        listed_ports
    }

    fn plan(&mut self, replica_index: usize, at: usize) -> Plan {
        let key = service(at);
        let view = self.view();
        let settings = settings();
        let replica = &mut self.replicas[replica_index];
        let input = PlanInput {
            owner: None,
            silent_pods: &std::collections::BTreeSet::new(),
            key: &key,
            owned: self.server.cache.owned_objects(&key),
            export: None,
            service_pods: None,
            namespace_active: true,
            leaving: false,
            refusal: None,
            address_is_lost: false,
            resting_addresses: &[],
            status_lacks_slices: false,
            view: &view,
            settings: &settings,
            pod: &replica.pod,
            served_ports: &replica.served_ports,
            available_pods: &PODS.map(str::to_owned).into(),
            living_pods: &PODS.map(str::to_owned).into(),
            is_own_pod_deleted: false,
            now: jiff::Timestamp::from_millisecond(self.now_ms.try_into().unwrap()).unwrap(),
            failover: None,
        };
        let mut replica_role = if replica.leads {
            ReplicaRole::Leader {
                allocator: &mut replica.allocator,
            }
        } else {
            ReplicaRole::Standby {
                leader_overdue: false,
            }
        };
        plan(&input, &mut replica_role)
    }

    fn bind(&mut self, replica_index: usize) {
        let now = self.instant();
        let replica = &mut self.replicas[replica_index];
        let mut ports = Vec::new();
        for at in (0..SERVICES).filter(|at| self.served[*at] != 0) {
            let key = service(at);
            let own = self.server.cache.owned_objects(&key);
            let recorded: Vec<_> = own
                .derived
                .iter()
                .flat_map(|observed| observed.object.gateway_ports())
                .collect();
            ports.push((key.clone(), replica.guard.admit(&key, recorded, now)));
        }
        replica.served_ports = ServedPorts::from_ports(ports);
    }

    fn store(&mut self, succeeds: bool) {
        let allocator = &mut self.replicas[self.leader].allocator;
        match allocator.next_record(self.now_ms) {
            Some((count, record)) if succeeds => {
                allocator.record_stored(count);
                self.stored = record;
            }
            Some(_) => allocator.record_failed(),
            None => {}
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Serve(at, by) => self.served[*at] = *by,
            Step::Plan(replica_index, at, writes) => {
                let plan = self.plan(*replica_index, *at);
                for action in plan.actions.iter().take(*writes) {
                    self.server.execute(action);
                    self.check();
                }
            }
            Step::Bind(replica_index) => self.bind(*replica_index),
            Step::Store(succeeds) => self.store(*succeeds),
            Step::ChangeLeader => self.change_leader(),
            Step::DeleteSlice(at) => {
                let key = service(*at);
                let first = self
                    .server
                    .cache
                    .owned_objects(&key)
                    .slices
                    .values()
                    .next()
                    .map(|observed| delete_slice(&observed.object, &observed.identity.uid));
                first.iter().for_each(|action| _ = self.server.execute(action));
            }
            // No replica would create it again, and the only record of its ports would be lost.
            Step::DeleteService(at) if self.served[*at] == 0 => {}
            Step::DeleteService(at) => {
                let key = service(*at);
                let observed = self.server.cache.owned_objects(&key).derived.cloned();
                if let Some(observed) = observed {
                    self.server
                        .execute(&delete_service(&observed.object, &observed.identity.uid));
                    // The leader recreates the Service at once. Otherwise the only record of the ports would be lost.
                    let plan = self.plan(self.leader, *at);
                    let services = |action: &&Action| {
                        matches!(action, Action::ApplyService(_) | Action::ReplaceService { .. })
                    };
                    plan.actions
                        .iter()
                        .filter(services)
                        .for_each(|action| _ = self.server.execute(action));
                }
            }
            Step::Wait(ms) => {
                if self.now_ms + ms > self.reconciled_ms + quarantine_ms() / 2 {
                    self.reconcile_all();
                }
                self.now_ms += ms;
                // A gateway checks its bound ports continuously.
                for replica_index in 0..2 {
                    self.bind(replica_index);
                }
            }
        }
        self.check();
    }

    /// A leader reconciles every service and retries failures, so no slice stays unchecked for a whole quarantine.
    fn reconcile_all(&mut self) {
        for at in 0..SERVICES {
            for action in &self.plan(self.leader, at).actions {
                self.server.execute(action);
                self.check();
            }
        }
        self.reconciled_ms = self.now_ms;
    }

    /// No slice may list a port that slices of another service listed within the quarantine.
    fn check(&mut self) {
        for (number, key) in self.listed_ports() {
            if let Some((other, at)) = self.last_listed.get(&number) {
                // Records store whole seconds.
                let rested = self.now_ms.saturating_sub(*at) >= quarantine_ms() - 1_000;
                assert!(*other == key || rested, "{number} went from {other} to {key}");
            }
            self.last_listed.insert(number, (key, self.now_ms));
        }
    }

    /// Runs both replicas until there is nothing to do.
    fn run_until_idle(&mut self) {
        for _ in 0..60 {
            let mut idle = true;
            for replica_index in 0..2 {
                for at in 0..SERVICES {
                    let plan = self.plan(replica_index, at);
                    idle &= plan.actions.is_empty() && !plan.awaits_release_record;
                    for action in &plan.actions {
                        self.server.execute(action);
                        self.check();
                    }
                }
                self.bind(replica_index);
            }
            self.store(true);
            if idle {
                return;
            }
        }
        panic!("planning never ends");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn gateway_port_is_never_reused_too_early_and_planning_ends(steps in steps()) {
        let mut sim = Sim::new();
        for step in &steps {
            sim.run(step);
        }
        sim.run_until_idle();
        for at in 0..SERVICES {
            let own = sim.server.cache.owned_objects(&service(at));
            prop_assert_eq!(own.import.is_some(), sim.served[at] != 0);
            prop_assert_eq!(own.derived.is_some(), sim.served[at] != 0);
            if sim.served[at] == 0 {
                prop_assert!(own.slices.is_empty());
            }
        }
    }
}
