//! Jobs: the writes for one work item, and the handling of their results.

use std::collections::BTreeSet;
use std::time::Instant;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice as ApiSlice;
use kube::core::DynamicObject;
use rand::Rng;
use tombolo_clusterset::ServiceKey;
use tombolo_discovery::platform::AssignmentProblem;
use tombolo_traffic::Kind;

use super::{ADDRESS_ATTEMPTS, PodLife, Reconciler, STANDBY_GRACE};
use crate::api::well_known::{CLUSTER_PROPERTY, CLUSTERSET_PROPERTY};
use crate::api::{ClusterProperty, ServiceExport, ServiceImport};
use crate::cache::store::ObjectId;
use crate::cache::{Effects, WorkItem};
use crate::failure::Failure;
use crate::objects::Role;
use crate::plan::{Action, Owner, Plan, PlanInput, ReplicaRole, plan};
use crate::queue::{Priority, ReconcileResult};

/// The writes for one work item, in order.
#[derive(Debug)]
pub struct Job {
    pub item: WorkItem,
    pub actions: Vec<Action>,
    /// Whether the writes are valid only while this replica leads.
    pub leader_only: bool,
    /// [`Priority::Withdrawal`] if the job has a [withdrawal](Action::is_withdrawal).
    pub priority: Priority,
}

/// The response of the API server to one write.
#[derive(Debug)]
#[expect(missing_docs, reason = "one for each kind of write")]
pub enum WriteResult {
    Service(Box<Service>),
    ServiceDeleted { id: ObjectId, uid: String },
    Import(Box<ServiceImport>),
    ImportDeleted { id: ObjectId, uid: String },
    Slice(Box<ApiSlice>),
    SliceDeleted { id: ObjectId, uid: String },
    Export(Box<ServiceExport>),
    ExportDeleted { id: ObjectId, uid: String },
    Property(Box<ClusterProperty>),
    Released { count: u64, map: Box<ConfigMap> },
    SidecarSettings(Box<ConfigMap>),
    Policy(Kind, Box<DynamicObject>),
}

/// The results of a job.
#[derive(Debug)]
pub struct JobResult {
    pub item: WorkItem,
    /// The attempted writes with their results, in order.
    pub results: Vec<(Action, Result<WriteResult, Failure>)>,
    /// Whether the remaining writes were skipped because this replica stopped leading.
    pub aborted: bool,
}

impl Reconciler {
    /// The next job that is due at `now` and has at least the priority `lowest`. Work items that need no write are completed
    /// immediately.
    pub fn next_job(
        &mut self,
        lowest: Priority,
        wall: jiff::Timestamp,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Option<Job> {
        if !self.is_synced() {
            return None;
        }
        while let Some((item, dirty_since)) = self.queue.pop(lowest, now) {
            let (actions, result) = self.writes_for(&item, wall, now);
            if actions.is_empty() {
                if self.last_writes.remove(&item).is_some() {
                    self.delays.push(now.saturating_duration_since(dirty_since));
                }
                self.queue.done(&item, result, now, rng);
                continue;
            }
            // The same writes had no effect the last time, so they would have none now.
            if self
                .last_writes
                .remove(&item)
                .is_some_and(|last_writes| last_writes == actions)
            {
                tracing::warn!(
                    ?item,
                    "the last writes had no effect; another client may be reverting them; retrying later"
                );
                self.queue
                    .done(&item, ReconcileResult::Failed { retry_after: None }, now, rng);
                continue;
            }
            return Some(Job {
                leader_only: self.allocator.is_some(),
                priority: if actions.iter().any(Action::is_withdrawal) {
                    Priority::Withdrawal
                } else {
                    Priority::Normal
                },
                item,
                actions,
            });
        }
        None
    }

    /// The writes for `item`. If there are none, the second value is the result of the work item.
    fn writes_for(
        &mut self,
        item: &WorkItem,
        wall: jiff::Timestamp,
        now: Instant,
    ) -> (Vec<Action>, ReconcileResult) {
        match item {
            WorkItem::Service(key) => self.writes_for_service(key, wall, now),
            WorkItem::InvalidSlice(id) => {
                let invalid_slice = self.cache.invalid_slice(id).filter(|_| self.allocator.is_some());
                let clear = invalid_slice.map(|identity| Action::DeleteInvalidSlice {
                    id: id.clone(),
                    identity: identity.clone(),
                });
                (clear.into_iter().collect(), ReconcileResult::Done)
            }
            WorkItem::Properties => {
                self.refresh_cluster_problems();
                (self.property_writes(), ReconcileResult::Done)
            }
            WorkItem::ReleasedPorts => {
                let now_unix_ms = u64::try_from(wall.as_millisecond()).unwrap_or(0);
                let record = self
                    .allocator
                    .as_mut()
                    .and_then(|allocator| allocator.next_record(now_unix_ms));
                let apply = record.map(|(count, record)| Action::ApplyReleasedPorts { count, record });
                (apply.into_iter().collect(), ReconcileResult::Done)
            }
            WorkItem::PolicyStatus(name) => {
                let apply = self.policy_status_write(name, wall);
                (apply.into_iter().collect(), ReconcileResult::Done)
            }
            WorkItem::SidecarSettings => {
                let apply = self.sidecar_settings_write();
                (apply.into_iter().collect(), ReconcileResult::Done)
            }
        }
    }

    fn writes_for_service(
        &mut self,
        key: &ServiceKey,
        wall: jiff::Timestamp,
        now: Instant,
    ) -> (Vec<Action>, ReconcileResult) {
        let leads = self.allocator.is_some();
        let plan = self.plan(key, false, wall, now);
        // A standby without a broker may have an older import than the leader. It would keep overwriting the leader's
        // slices. If the leader is dead, a new one takes over within seconds.
        let broker_reachable = self.view.as_ref().is_some_and(|view| view.snapshot.fresh);
        let since = match (leads, plan.local_slices_differ && broker_reachable) {
            (false, true) => Some(*self.differs_since.entry(key.clone()).or_insert(now)),
            _ => {
                self.differs_since.remove(key);
                None
            }
        };
        let grace_expired = since.is_some_and(|since| now.saturating_duration_since(since) >= STANDBY_GRACE);
        let plan = if grace_expired {
            self.plan(key, true, wall, now)
        } else {
            plan
        };
        let derived = self.cache.owned_objects(key).derived;
        self.resting_addresses.remember(key, derived, &plan.actions, now);
        self.update_problem(key, plan.problem);
        if leads {
            self.collect_notices(key);
        }
        if plan.awaits_release_record {
            self.awaiting_record.insert(key.clone());
            self.queue
                .mark_dirty(WorkItem::ReleasedPorts, Priority::Normal, now);
        }
        if plan.awaits_free_port {
            self.awaiting_port.insert(key.clone());
        }
        let result = match since.filter(|_| !grace_expired) {
            Some(since) => ReconcileResult::RequeueAt(since + STANDBY_GRACE),
            None => ReconcileResult::Done,
        };
        (plan.actions, result)
    }

    fn plan(&mut self, key: &ServiceKey, leader_overdue: bool, wall: jiff::Timestamp, now: Instant) -> Plan {
        let Some(view) = self.view.clone() else {
            return Plan::default();
        };
        let uid = self.cache.service_uid(key).filter(|_| self.config.write_exports);
        let input = PlanInput {
            key,
            owner: uid.map(|uid| Owner {
                uid,
                needs_export: self.cache.needs_export(key),
                is_held_by_disk: self.cache.is_held_by_disk(key),
                has_ready_endpoint: self.cache.has_ready_endpoint(key),
            }),
            owned: self.cache.owned_objects(key),
            export: self.cache.cached_export(key),
            service_pods: self.cache.service_pods(key),
            failover: self.cache.failover_service(key),
            namespace_active: self.cache.is_active(&key.namespace),
            leaving: self.cache.is_leaving(),
            refusal: self.refusals.get(key).map(|(failure, _)| failure),
            address_is_lost: self.refusals.get(key).is_some_and(is_address_lost),
            resting_addresses: self.resting_addresses.of(key, now),
            status_lacks_slices: self.status_lacks_slices,
            view: &view,
            settings: &self.settings,
            pod: &self.pod,
            served_ports: self.port_tracker.served_ports(),
            available_pods: self.pod_tracker.pods(),
            silent_pods: self.pod_tracker.silent(),
            living_pods: &self.living_pods,
            is_own_pod_deleted: self.own_life == PodLife::Deleted,
            now: wall,
        };
        let mut replica_role = match &mut self.allocator {
            Some(allocator) => ReplicaRole::Leader { allocator },
            None => ReplicaRole::Standby { leader_overdue },
        };
        plan(&input, &mut replica_role)
    }

    fn update_problem(&mut self, key: &ServiceKey, planned: Option<AssignmentProblem>) {
        let is_final = |refusal: &&(Failure, u32)| {
            let is_of_address = matches!(refusal.0, Failure::AddressTaken(_));
            !is_of_address || is_address_lost(refusal)
        };
        let has_service = self.cache.owned_objects(key).derived.is_some();
        let rejected = self.refusals.get(key).filter(is_final).map(|(refusal, _)| {
            if has_service {
                AssignmentProblem::Refused(format!("its Service here cannot be changed: {refusal}"))
            } else {
                AssignmentProblem::Pending(format!("this cluster gives it no address: {refusal}"))
            }
        });
        let refused_write = || {
            let refusal = self.refused_writes.get(key)?;
            let why = format!("its EndpointSlices here cannot be written: {refusal}");
            Some(AssignmentProblem::Refused(why))
        };
        let problem = planned.or(rejected).or_else(refused_write);
        if self.problems.get(key) != problem.as_ref() {
            match problem {
                Some(problem) => self.problems.insert(key.clone(), problem),
                None => self.problems.remove(key),
            };
            if let Some(addresses) = &mut self.outbox.addresses {
                addresses.insert(key.clone());
            }
        }
    }

    /// Writes the ClusterProperties that differ. Those that somebody else created are theirs: other tools rely on their values.
    fn property_writes(&self) -> Vec<Action> {
        if self.allocator.is_none() {
            return Vec::new();
        }
        let write = |name: &'static str| {
            let value = self.own_property(name)?;
            let is_missing = match self.cache.cached_property(name) {
                Some(found) => found.is_ours && (!found.has_label || found.value != value),
                None => true,
            };
            is_missing.then_some(Action::ApplyProperty { name, value })
        };
        [CLUSTER_PROPERTY, CLUSTERSET_PROPERTY]
            .into_iter()
            .filter_map(write)
            .collect()
    }

    /// Handles the results of a job.
    pub fn finish_job(&mut self, outcome: JobResult, now: Instant, rng: &mut impl Rng) {
        let JobResult {
            item,
            results,
            aborted,
        } = outcome;
        let mut failed = None;
        let mut refused_write = None;
        let mut actions = Vec::new();
        for (action, result) in results {
            match result {
                Ok(written) => self.apply_written(&item, &action, written, now),
                Err(failure) => {
                    self.record_failure(&action, &failure);
                    let is_refused = matches!(failure, Failure::Rejected(_) | Failure::Forbidden(_));
                    if is_refused && matches!(action, Action::ApplySlice(_)) {
                        refused_write = refused_write.or_else(|| Some(failure.clone()));
                    }
                    failed = failed.or(Some(failure));
                }
            }
            actions.push(action);
        }
        if let WorkItem::Service(key) = &item {
            match refused_write {
                Some(failure) => drop(self.refused_writes.insert(key.clone(), failure)),
                None if failed.is_none() && !aborted => drop(self.refused_writes.remove(key)),
                None => {}
            }
        }
        if matches!(failed, Some(Failure::Unreachable(_))) {
            self.unreachable.insert(item.clone());
        } else {
            self.unreachable.remove(&item);
        }
        let result = match failed {
            None if aborted => ReconcileResult::Failed { retry_after: None },
            None => {
                self.last_writes.insert(item.clone(), actions);
                ReconcileResult::Requeue
            }
            // A watch will report the current state, so no retry is needed.
            Some(Failure::NamespaceTerminating | Failure::NotFound) => ReconcileResult::Done,
            Some(Failure::Throttled(retry_after)) => ReconcileResult::Failed { retry_after },
            Some(_) => ReconcileResult::Failed { retry_after: None },
        };
        self.queue.done(&item, result, now, rng);
    }

    fn apply_written(&mut self, item: &WorkItem, action: &Action, written: WriteResult, now: Instant) {
        let mut effects = Effects::default();
        match written {
            WriteResult::Service(service) => {
                if let Action::ApplyService(own) | Action::ReplaceService { service: own, .. } = action {
                    if own.role == Role::Derived {
                        self.refusals.remove(&own.import);
                    }
                    if let Some(addresses) = &mut self.outbox.addresses {
                        addresses.insert(own.import.clone());
                    }
                }
                self.cache.service_written(&service, &mut effects);
            }
            WriteResult::ServiceDeleted { id, uid } => {
                self.cache.service_deleted(&id, &uid, &mut effects);
            }
            WriteResult::Import(import) => {
                if let Action::ApplyImportStatus { .. } = action {
                    let status = import.status.as_ref();
                    let lacks_slices = status.is_none_or(|status| status.endpoint_slice_objects.is_none());
                    // A newer definition was installed, so every import can say it now.
                    if std::mem::replace(&mut self.status_lacks_slices, lacks_slices) && !lacks_slices {
                        self.mark_all_dirty(now);
                    }
                }
                self.cache.import_written(&import, &mut effects);
            }
            WriteResult::ImportDeleted { id, uid } => self.cache.import_deleted(&id, &uid, &mut effects),
            WriteResult::Slice(slice) => self.cache.slice_written(&slice, &mut effects),
            WriteResult::SliceDeleted { id, uid } => self.cache.slice_deleted(&id, &uid, &mut effects),
            WriteResult::Export(export) => self.cache.export_written(&export, &mut effects),
            WriteResult::ExportDeleted { id, uid } => self.cache.export_deleted(&id, &uid, &mut effects),
            WriteResult::Property(property) => self.cache.property_written(&property, &mut effects),
            WriteResult::Released { count, map } => {
                if let Some(allocator) = &mut self.allocator {
                    allocator.record_stored(count);
                }
                let awaiting: BTreeSet<ServiceKey> = std::mem::take(&mut self.awaiting_record);
                for key in awaiting {
                    self.queue
                        .mark_dirty(WorkItem::Service(key), Priority::Normal, now);
                }
                self.cache.released_written(&map, &mut effects);
            }
            WriteResult::Policy(kind, policy) => self.cache.policy_written(kind, &policy, &mut effects),
            WriteResult::SidecarSettings(map) => self.cache.sidecar_settings_written(&map, &mut effects),
        }
        // This work item is reconciled again anyway. Other items must be marked dirty.
        effects.dirty.remove(item);
        self.apply_effects(effects, now);
    }

    fn record_failure(&mut self, action: &Action, failure: &Failure) {
        match action {
            Action::ApplyService(service) | Action::ReplaceService { service, .. }
                if service.role == Role::Derived && failure.affects_one_object() =>
            {
                let known = self.refusals.entry(service.import.clone());
                let (known, times) = known.or_insert_with(|| (failure.clone(), 0));
                *known = failure.clone();
                *times = times.saturating_add(1);
            }
            Action::ApplyReleasedPorts { .. } => {
                if let Some(allocator) = &mut self.allocator {
                    allocator.record_failed();
                }
            }
            _ => {}
        }
    }
}

/// Whether the requested address is assigned to another Service. The API server frees addresses with a delay, so only
/// repeated rejections count.
fn is_address_lost((failure, times): &(Failure, u32)) -> bool {
    matches!(failure, Failure::AddressTaken(_)) && *times >= ADDRESS_ATTEMPTS
}
