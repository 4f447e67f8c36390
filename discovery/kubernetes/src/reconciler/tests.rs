use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::json;
use tombolo_clusterset::ClusterId;
use tombolo_clusterset::model::endpoint::Protocol::Tcp;
use tombolo_clusterset::model::snapshot::GatewayPort;
use tombolo_discovery::platform::PlatformEvent;
use tombolo_traffic::ObjectName;
use tombolo_traffic_tools::review::review;

use super::*;
use crate::api::well_known::{MANAGED_BY, MCS_SERVICE_NAME, TOMBOLO};
use crate::cache::store::ObjectId;
use crate::fixtures::{HERE, Server, import, key, managed_fields, port, serve, slice, snapshot, view};
use crate::objects::{ObjectIdentity, OwnSlice};
use crate::ports::QUARANTINE;

/// A leading reconciler with an import from a cluster on the same network, and the slices that the API server stores.
struct Test {
    reconciler: Reconciler,
    begin: Instant,
    rng: StdRng,
    version: u64,
    slices: BTreeMap<String, ApiSlice>,
    policies: BTreeMap<ObjectName, serde_json::Value>,
    /// Whether the definition of ServiceImport is older, so that the API server drops `endpointSliceObjects`.
    has_old_definition: bool,
}

impl Test {
    /// A test in which all writes are done.
    fn idle() -> Self {
        let begin = Instant::now();
        let config = ReconcilerConfig {
            node_mode: false,
            system: Namespace::parse("tombolo-system").unwrap(),
            local_first: true,
            write_exports: true,
            istio_kinds: false,
            pod: OwnPod {
                name: "tombolo-1".into(),
                ips: Vec::new(),
                node: "node-1".into(),
                zone: String::new(),
            },
            tunnel_port: None,
            node_notices: Vec::new(),
        };
        let http = [port("http", Tcp, 80)];
        let mut web = import(&http);
        serve(&mut web, "near", vec![slice("a", &http, &["10.1.0.1"])]);
        let mut reconciler = Reconciler::new(config, begin);
        reconciler.cache = Server::new().cache;
        reconciler.cache.set_synced();
        // This completes the last initial list.
        reconciler.observe(Observation::Node(Box::new(Event::InitDone)), begin);
        reconciler.apply_view(Arc::new(view(snapshot(&[("near", "lan")]), vec![web])), begin);
        reconciler.start_leading(PortRecords::default(), 0, begin);
        let mut test = Self {
            reconciler,
            begin,
            rng: StdRng::seed_from_u64(1),
            version: 0,
            slices: BTreeMap::new(),
            policies: BTreeMap::new(),
            has_old_definition: false,
        };
        test.run_until_idle(0);
        assert_eq!(test.slices.len(), 1);
        test
    }

    fn next(&mut self, ms: u64) -> Option<Job> {
        let now = self.begin + Duration::from_millis(ms);
        self.reconciler
            .next_job(Priority::Normal, jiff::Timestamp::UNIX_EPOCH, now, &mut self.rng)
    }

    /// Executes `job` without passing the result to the reconciler.
    fn execute(&mut self, job: Job) -> JobResult {
        let results = job.actions.into_iter().map(|action| {
            let result = self.write(&action);
            (action, result)
        });
        JobResult {
            results: results.collect(),
            item: job.item,
            aborted: false,
        }
    }

    fn write(&mut self, action: &Action) -> Result<WriteResult, Failure> {
        self.version += 1;
        let version = self.version;
        let stored = |mut object: serde_json::Value, uid: String| {
            object["metadata"]["uid"] = json!(uid);
            object["metadata"]["resourceVersion"] = json!(version.to_string());
            object
        };
        Ok(match action {
            Action::ApplyService(service) => {
                let mut object = stored(service.manifest(), "service".into());
                object["spec"]["clusterIP"] = json!("10.96.0.1");
                object["spec"]["clusterIPs"] = json!(["10.96.0.1"]);
                WriteResult::Service(serde_json::from_value(object).unwrap())
            }
            Action::ApplyImport(import) => {
                let mut object = stored(import.manifest(), "import".into());
                object["metadata"]["managedFields"] = managed_fields(&object);
                WriteResult::Import(serde_json::from_value(object).unwrap())
            }
            Action::ApplyImportStatus { key, status } => {
                let observed = self.reconciler.cache.owned_objects(key).import.unwrap();
                let mut object = stored(observed.own.object.manifest(), "import".into());
                object["metadata"]["managedFields"] = managed_fields(&object);
                object["status"] = status.manifest(key)["status"].clone();
                if self.has_old_definition {
                    object["status"]["endpointSliceObjects"] = json!(null);
                }
                WriteResult::Import(serde_json::from_value(object).unwrap())
            }
            Action::ApplySlice(slice) | Action::RewriteSlice { slice, .. } => {
                let uid = self.slices.get(&slice.name).map(|slice| identity(slice).uid);
                let uid = uid.unwrap_or_else(|| format!("slice-{version}"));
                let object = stored(slice.manifest(), uid);
                let slice: ApiSlice = serde_json::from_value(object).unwrap();
                self.slices
                    .insert(slice.metadata.name.clone().unwrap(), slice.clone());
                WriteResult::Slice(Box::new(slice))
            }
            Action::DeleteInvalidSlice { id, identity: seen } => match self.slices.get(&id.name) {
                Some(slice) if identity(slice) != *seen => return Err(Failure::Conflict),
                _ => {
                    self.slices.remove(&id.name);
                    WriteResult::SliceDeleted {
                        id: id.clone(),
                        uid: seen.uid.clone(),
                    }
                }
            },
            Action::ApplyProperty { name, value } => {
                let object = stored(
                    json!({"metadata": {"name": name, "labels": {MANAGED_BY: TOMBOLO}}, "spec": {"value": value}}),
                    (*name).into(),
                );
                WriteResult::Property(serde_json::from_value(object).unwrap())
            }
            Action::ApplyPolicyStatus {
                name,
                resource_version,
                status,
            } => {
                let mut policy = self.policies[name].clone();
                if policy["metadata"]["resourceVersion"] != resource_version.as_str() {
                    return Err(Failure::Conflict);
                }
                policy["status"] = status.clone();
                let policy = stored(policy, "policy".into());
                self.policies.insert(name.clone(), policy.clone());
                WriteResult::Policy(name.kind, serde_json::from_value(policy).unwrap())
            }
            Action::ApplySidecarSettings(settings) => {
                let text = serde_json::to_string(settings).unwrap();
                let object = json!({
                    "metadata": {"name": "tombolo-sidecars", "namespace": "tombolo-system"},
                    "data": {"settings.json": text},
                });
                WriteResult::SidecarSettings(
                    serde_json::from_value(stored(object, "settings".into())).unwrap(),
                )
            }
            Action::DeleteService { id, uid } => WriteResult::ServiceDeleted {
                id: id.clone(),
                uid: uid.clone(),
            },
            Action::DeleteImport { key, uid } => WriteResult::ImportDeleted {
                id: ObjectId::new(key.namespace.as_str(), key.name.as_str()),
                uid: uid.clone(),
            },
            Action::DeleteSlice { id, uid } => {
                self.slices.remove(&id.name);
                WriteResult::SliceDeleted {
                    id: id.clone(),
                    uid: uid.clone(),
                }
            }
            other => panic!("unexpected action {other:?}"),
        })
    }

    fn finish(&mut self, outcome: JobResult, ms: u64) {
        let now = self.begin + Duration::from_millis(ms);
        self.reconciler.finish_job(outcome, now, &mut self.rng);
    }

    /// Runs all jobs from `ms` on. Time advances while every work item waits.
    fn run_until_idle(&mut self, ms: u64) {
        for round in 0..100 {
            let ms = ms + round * 1_000;
            while let Some(job) = self.next(ms) {
                let outcome = self.execute(job);
                self.finish(outcome, ms);
            }
            if self.reconciler.queued() == (0, 0) {
                return;
            }
        }
        panic!("the work queue never becomes empty");
    }

    /// The Service for sidecars appears.
    fn install_mesh(&mut self) {
        self.version += 1;
        let object = json!({
            "metadata": {"name": "tombolo-mesh", "namespace": "tombolo-system", "resourceVersion": self.version.to_string()},
            "spec": {"clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9", "fd00::9"]},
        });
        let event = Event::Apply(serde_json::from_value(object).unwrap());
        self.reconciler
            .observe(Observation::Service(Box::new(event)), self.begin);
    }

    /// A user applies a TrafficPolicy of the namespace `shop`.
    fn apply_policy(&mut self, name: &str, spec: &serde_json::Value) {
        self.apply_object(Kind::TrafficPolicy, name, spec);
    }

    /// The same for a policy of any kind.
    fn apply_object(&mut self, kind: Kind, name: &str, spec: &serde_json::Value) {
        self.version += 1;
        let object = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": self.version.to_string()},
            "spec": spec,
        });
        let id = ObjectName {
            kind,
            namespace: Namespace::parse("shop").unwrap(),
            name: name.into(),
        };
        self.policies.insert(id, object.clone());
        let event = Event::Apply(serde_json::from_value(object).unwrap());
        self.reconciler
            .observe(Observation::Policy(kind, Box::new(event)), self.begin);
    }

    /// A user applies a Service of the namespace `shop` with one port.
    fn apply_service(&mut self, name: &str, port: u16) {
        self.version += 1;
        let object = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name, "resourceVersion": self.version.to_string()},
            "spec": {"ports": [{"port": port}]},
        });

        let event = Event::Apply(serde_json::from_value(object).unwrap());
        self.reconciler
            .observe(Observation::Service(Box::new(event)), self.begin);
    }

    /// Status, reason and message of `ResolvedRefs` in the only route, after all writes.
    fn resolved_refs(&mut self) -> String {
        self.run_until_idle(0);

        let route = self.policies.values().next().unwrap();
        let condition = &route["status"]["parents"][0]["conditions"][1];
        ["status", "reason", "message"]
            .map(|field| condition[field].as_str().unwrap())
            .join(" ")
    }

    /// Reviews all policies, as the shell does.
    fn review_policies(&mut self) {
        let policies = self.reconciler.take_policies_to_review().unwrap();
        self.reconciler.set_policy_findings(review(&policies), self.begin);
    }

    /// Reason and message in the status of each policy.
    fn policy_statuses(&self) -> Vec<String> {
        let all = self.policies.values();
        let text = |condition: &serde_json::Value, field: &str| {
            condition[field].as_str().unwrap_or("none").to_owned()
        };
        all.map(|policy| {
            let condition = &policy["status"]["conditions"][0];
            format!("{}: {}", text(condition, "reason"), text(condition, "message"))
        })
        .collect()
    }

    /// Another client makes the slice unreadable, and the watch reports it.
    fn corrupt_slice(&mut self) {
        self.version += 1;
        let slice = self.slices.values_mut().next().unwrap();
        slice.endpoints[0].conditions = None;
        slice.metadata.resource_version = Some(self.version.to_string());
        let event = Event::Apply(slice.clone());
        self.reconciler
            .observe(Observation::Slice(Box::new(event)), self.begin);
    }

    /// Endpoint addresses in the stored slices of `shop/web`.
    fn addresses(&self) -> Vec<String> {
        let of_web = |slice: &&ApiSlice| {
            let labels = slice.metadata.labels.as_ref().unwrap();
            labels[MCS_SERVICE_NAME] == "web" && OwnSlice::read(slice).is_some()
        };
        let slices = self.slices.values().filter(of_web);
        let endpoints = slices.flat_map(|slice| &slice.endpoints);
        endpoints.map(|endpoint| endpoint.addresses[0].clone()).collect()
    }
}

fn identity(slice: &ApiSlice) -> ObjectIdentity {
    ObjectIdentity::of(&slice.metadata)
}

#[test]
fn restarted_agent_reports_directly_reached_clusters_first() {
    let mut test = Test::idle();
    assert_eq!(
        test.reconciler.cache.directly_reached_clusters(),
        [ClusterId::parse("near").unwrap()].into()
    );
    test.reconciler.outbox.addresses_sent = false;
    let updates = test.reconciler.take_updates(test.begin);
    let position = |is_expected: fn(&PlatformEvent) -> bool| updates.iter().position(is_expected).unwrap();
    let proven = position(|update| matches!(update, PlatformEvent::Proven(clusters) if clusters.len() == 1));
    assert!(proven < position(|update| matches!(update, PlatformEvent::Addresses(_))));
}

#[test]
fn deleted_service_requests_its_previous_address_several_times() {
    let mut test = Test::idle();
    let derived = test
        .reconciler
        .cache
        .owned_objects(&key("shop/web"))
        .derived
        .unwrap()
        .clone();
    let id = ObjectId::new("shop", derived.object.name());
    let uid = derived.identity.uid.clone();
    let mut effects = Effects::default();
    test.reconciler.cache.service_deleted(&id, &uid, &mut effects);
    test.reconciler.apply_effects(effects, test.begin);
    let mut requested = Vec::new();
    for try_ in 0..=u64::from(ADDRESS_ATTEMPTS) {
        let job = test.next(try_ * 60_000).unwrap();
        let action = job.actions.into_iter().next().unwrap();
        let Action::ApplyService(service) = &action else {
            panic!("{action:?}");
        };
        requested.push(service.ips.clone());
        let rejected = JobResult {
            item: job.item,
            results: vec![(action, Err(Failure::AddressTaken("allocated".into())))],
            aborted: false,
        };
        test.finish(rejected, try_ * 60_000);
    }
    assert_eq!(
        requested.pop(),
        Some(Vec::new()),
        "the last attempt accepts any address"
    );
    assert!(
        requested.iter().all(|ips| *ips == derived.object.ips),
        "{requested:?}"
    );
}

#[test]
fn service_that_returns_within_a_minute_gets_its_address_back() {
    for (seconds, expected) in [(50, vec!["10.96.0.1"]), (70, vec![])] {
        let mut test = Test::idle();
        let members = || snapshot(&[("near", "lan")]);
        test.reconciler
            .apply_view(Arc::new(view(members(), vec![])), test.begin);
        let job = test.next(0).unwrap();
        let outcome = test.execute(job);
        // The watch reports the deletion before the job is finished.
        for (action, _) in &outcome.results {
            if let Action::DeleteService { id, uid } = action {
                let mut effects = Effects::default();
                test.reconciler.cache.service_deleted(id, uid, &mut effects);
                test.reconciler.apply_effects(effects, test.begin);
            }
        }
        test.finish(outcome, 0);
        test.run_until_idle(0);
        let derived = |test: &Test| {
            test.reconciler
                .cache
                .owned_objects(&key("shop/web"))
                .derived
                .cloned()
        };
        assert_eq!(derived(&test), None);
        let http = [port("http", Tcp, 80)];
        let mut web = import(&http);
        serve(&mut web, "near", vec![slice("a", &http, &["10.1.0.1"])]);
        test.reconciler
            .apply_view(Arc::new(view(members(), vec![web])), test.begin);
        let job = test.next(seconds * 1_000).unwrap();
        let Some(Action::ApplyService(service)) = job.actions.first() else {
            panic!("{job:?}");
        };
        let requested: Vec<String> = service.ips.iter().map(ToString::to_string).collect();
        assert_eq!(requested, expected, "after {seconds} s");
    }
}

#[test]
fn refused_change_of_a_service_or_slice_is_a_problem() {
    let refuse = |is_refused: fn(&Action) -> bool| {
        let mut test = Test::idle();
        let ports = [port("http", Tcp, 80), port("admin", Tcp, 81)];
        let mut web = import(&ports);
        serve(&mut web, "near", vec![slice("a", &ports, &["10.1.0.1"])]);
        test.reconciler.apply_view(
            Arc::new(view(snapshot(&[("near", "lan")]), vec![web])),
            test.begin,
        );
        let job = test.next(0).unwrap();
        let mut outcome = test.execute(job);
        for (action, result) in &mut outcome.results {
            if is_refused(action) {
                *result = Err(Failure::Rejected("every object needs the label team".into()));
            }
        }
        test.finish(outcome, 0);
        test.next(60_000);
        test.reconciler.problems.get(&key("shop/web")).cloned()
    };
    let refused = |what: &str| {
        let why = format!("its {what}: every object needs the label team");
        Some(AssignmentProblem::Refused(why))
    };
    assert_eq!(refuse(|_| false), None);
    assert_eq!(
        refuse(|action| matches!(action, Action::ApplyService(_))),
        refused("Service here cannot be changed")
    );
    assert_eq!(
        refuse(|action| matches!(action, Action::ApplySlice(_))),
        refused("EndpointSlices here cannot be written")
    );
}

#[test]
fn imports_say_that_slices_exist_once_the_definition_allows_it() {
    let mut test = Test::idle();
    let says_so = |test: &Test| {
        let own = test.reconciler.cache.owned_objects(&key("shop/web"));
        own.import.unwrap().status.has_slices
    };
    assert!(says_so(&test));
    // Each new exporter changes the status.
    let export_from = |test: &mut Test, clusters: &[&str]| {
        let http = [port("http", Tcp, 80)];
        let mut web = import(&http);
        for cluster in clusters {
            serve(&mut web, cluster, vec![slice("a", &http, &["10.1.0.1"])]);
        }
        let members = snapshot(&[("near", "lan"), ("next", "lan"), ("new", "lan")]);
        test.reconciler
            .apply_view(Arc::new(view(members, vec![web])), test.begin);
        let before = test.version;
        test.run_until_idle(0);
        test.version - before
    };
    test.has_old_definition = true;
    let writes = export_from(&mut test, &["near", "next"]);
    assert!(!says_so(&test) && writes < 5, "{writes} writes for nothing");
    test.has_old_definition = false;
    export_from(&mut test, &["near", "next", "new"]);
    assert!(says_so(&test));
}

#[test]
fn quarantined_gateway_port_is_used_after_the_quarantine() {
    let mut test = Test::idle();
    let port_80 = GatewayPort {
        protocol: Tcp,
        port: 80,
        endpoint: None,
    };
    for number in RANGE {
        let held = [(port_80.clone(), number)];
        test.reconciler
            .port_guard
            .admit(&key("shop/before"), held, test.begin);
    }
    let http = [port("http", Tcp, 80)];
    let mut web = import(&http);
    for cluster in ["near", "far"] {
        serve(&mut web, cluster, vec![slice("a", &http, &["10.1.0.1"])]);
    }
    let members = snapshot(&[("near", "lan"), ("far", "wan")]);
    test.reconciler
        .apply_view(Arc::new(view(members, vec![web])), test.begin);
    test.run_until_idle(0);
    for (now, count) in [
        (test.begin, 0),
        (test.begin + PORT_GUARD_REFRESH, 0),
        (test.begin + QUARANTINE, 1),
    ] {
        test.reconciler.tick(now);
        let updates = test.reconciler.take_updates(now);
        let assigned = updates.iter().find_map(|update| match update {
            PlatformEvent::Addresses(assigned) => assigned.get(&key("shop/web")),
            _ => None,
        });
        assert_eq!(assigned.unwrap().gateway_ports.len(), count, "{updates:?}");
    }
}

#[test]
fn service_without_namespace_is_not_imported() {
    let mut test = Test::idle();
    test.reconciler.take_updates(test.begin);
    let shop: ApiNamespace =
        serde_json::from_value(json!({"metadata": {"name": "shop", "uid": "ns", "resourceVersion": "99"}}))
            .unwrap();
    for (event, problem) in [
        (Event::Delete(shop.clone()), Some(AssignmentProblem::NoNamespace)),
        (Event::Apply(shop), None),
    ] {
        test.reconciler
            .observe(Observation::Namespace(Box::new(event)), test.begin);
        test.run_until_idle(0);
        let updates = test.reconciler.take_updates(test.begin);
        let [PlatformEvent::Addresses(assigned)] = &updates[..] else {
            panic!("{updates:?}");
        };
        assert_eq!(assigned[&key("shop/web")].problem, problem);
    }
}

#[test]
fn standby_without_broker_leaves_local_endpoints_to_the_leader() {
    for broker_reachable in [true, false] {
        let mut test = Test::idle();
        test.reconciler.step_down();
        let http = [port("http", Tcp, 80)];
        let mut web = import(&http);
        for cluster in [HERE, "near"] {
            serve(&mut web, cluster, vec![slice("a", &http, &["10.1.0.1"])]);
        }
        let mut members = snapshot(&[("near", "lan")]);
        members.fresh = broker_reachable;
        test.reconciler
            .apply_view(Arc::new(view(members, vec![web])), test.begin);
        assert!(test.next(0).is_none());
        assert_eq!(test.next(600).is_some(), broker_reachable);
    }
}

#[test]
fn invalid_slice_is_rewritten_in_any_order_of_events() {
    for (first, reported_first) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut test = Test::idle();
        test.corrupt_slice();
        let mut jobs = vec![test.next(0).unwrap(), test.next(0).unwrap()];
        let works: BTreeSet<&WorkItem> = jobs.iter().map(|job| &job.item).collect();
        assert!(works.contains(&WorkItem::Service(key("shop/web"))), "{works:?}");
        let earlier = jobs.remove(first);
        let mut outcomes = vec![test.execute(earlier)];
        outcomes.insert(1 - first, test.execute(jobs.remove(0)));
        let earlier = outcomes.remove(reported_first);
        test.finish(earlier, 0);
        test.finish(outcomes.remove(0), 0);
        test.run_until_idle(1);
        assert_eq!(
            test.addresses(),
            ["10.1.0.1"],
            "written {first} first, reported {reported_first} first"
        );
    }
}

#[test]
fn slice_deleted_by_another_job_is_written_again() {
    let mut test = Test::idle();
    let name = test.slices.keys().next().unwrap().clone();
    let identity = identity(&test.slices[&name]);
    let id = ObjectId::new("shop", name.as_str());
    let uid = identity.uid.clone();
    test.slices.clear();
    let deleted = WriteResult::SliceDeleted { id: id.clone(), uid };
    let outcome = JobResult {
        item: WorkItem::InvalidSlice(id.clone()),
        results: vec![(Action::DeleteInvalidSlice { id, identity }, Ok(deleted))],
        aborted: false,
    };
    test.finish(outcome, 0);
    test.run_until_idle(0);
    assert_eq!(test.addresses(), ["10.1.0.1"]);
}

#[test]
fn only_writes_that_failed_as_unreachable_are_retried_at_once() {
    let unreachable = || Failure::Unreachable("connection refused".into());
    for (failure, is_retried) in [
        (unreachable as fn() -> Failure, true),
        (|| Failure::Throttled(None), false),
    ] {
        let mut test = Test::idle();
        let http = [port("http", Tcp, 80)];
        let mut web = import(&http);
        serve(&mut web, "near", vec![slice("a", &http, &["10.1.0.2"])]);
        let changed = view(snapshot(&[("near", "lan")]), vec![web]);
        test.reconciler.apply_view(Arc::new(changed), test.begin);
        let mut failures = 0;
        while let Some(job) = test.next(0) {
            failures += 1;
            assert!(failures < 1_000, "a failed job is never delayed");
            let failed = job.actions.into_iter().take(1);
            let outcome = JobResult {
                results: failed.map(|action| (action, Err(failure()))).collect(),
                item: job.item,
                aborted: true,
            };
            test.finish(outcome, 0);
        }
        assert!(failures > 0);
        test.reconciler.retry_unreachable(test.begin);
        let retried = test.next(0);
        assert_eq!(retried.is_some(), is_retried, "{:?}", failure());
        if let Some(job) = retried {
            let outcome = test.execute(job);
            test.finish(outcome, 0);
        }
        test.run_until_idle(1);
        assert_eq!(test.addresses(), ["10.1.0.2"]);
    }
}

#[test]
fn settings_of_sidecars_follow_the_mesh_service_and_the_roots() {
    let mut test = Test::idle();
    let stored = |test: &Test| {
        let settings = test.reconciler.cache.sidecar_settings();
        settings.map(|settings| (settings.mesh.clone(), settings.roots.clone()))
    };
    let with_roots = |roots: &[u8]| {
        let mut snapshot = snapshot(&[("near", "lan")]);
        snapshot.roots = roots.iter().map(|root| vec![*root]).collect();
        Arc::new(view(snapshot, vec![]))
    };
    test.reconciler.apply_view(with_roots(b"a"), test.begin);
    test.run_until_idle(0);
    assert_eq!(stored(&test), None, "the mesh is not installed");

    test.install_mesh();
    test.run_until_idle(0);
    let mesh = ["10.96.0.9:7450", "[fd00::9]:7450"].map(|address| address.parse().unwrap());
    let root = |root| data_encoding::BASE64.encode(root);
    assert_eq!(stored(&test), Some((mesh.to_vec(), vec![root(b"a")])));

    // A rotation adds a root.
    test.reconciler.apply_view(with_roots(b"ab"), test.begin);
    test.run_until_idle(0);
    assert_eq!(stored(&test), Some((mesh.to_vec(), vec![root(b"a"), root(b"b")])));

    // Somebody changes them.
    test.version += 1;
    let edited = json!({"metadata": {
        "name": "tombolo-sidecars", "namespace": "tombolo-system", "resourceVersion": test.version.to_string(),
    }});
    let event = Event::Apply(serde_json::from_value(edited).unwrap());
    test.reconciler
        .observe(Observation::SidecarSettings(Box::new(event)), test.begin);
    assert_eq!(stored(&test), None);
    test.run_until_idle(0);
    assert_eq!(stored(&test).unwrap().0, mesh);
}

#[test]
fn status_of_a_policy_names_problems_and_conflicts() {
    let mut test = Test::idle();
    let spec = json!({"targetRefs": [{"name": "web"}], "timeouts": {"request": "5s"}});
    test.apply_policy("a", &spec);
    test.apply_policy("b", &json!({"targetRefs": [{"name": "web"}], "retry": {}}));
    test.run_until_idle(0);
    assert_eq!(
        test.policy_statuses(),
        ["none: none", "none: none"],
        "there are no sidecars"
    );
    assert!(test.reconciler.take_policies_to_review().is_none());

    test.install_mesh();
    test.run_until_idle(0);
    let problem = "UnsupportedValue: spec.retry is not a field here; use `retries`";
    assert_eq!(test.policy_statuses(), ["Accepted: ", problem]);
    test.review_policies();
    assert!(
        test.reconciler.take_policies_to_review().is_none(),
        "nothing has changed"
    );

    test.apply_policy("c", &spec);
    test.review_policies();
    test.run_until_idle(0);
    let conflict = "Conflicted: has no effect on calls to shop/web, because TrafficPolicy/shop/a counts instead; move its settings into that object";
    assert_eq!(test.policy_statuses(), ["Accepted: ", problem, conflict]);
}

#[test]
fn a_route_is_not_resolved_while_a_backend_lacks_its_port() {
    let parent = json!({"group": "", "kind": "Service", "name": "web"});
    let rule = |backend: serde_json::Value| json!({"backendRefs": [backend]});
    let import = |port: u16| json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "web", "port": port});
    let mirror = json!({
        "backendRefs": [import(80)],
        "filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "cart", "port": 9999}}}],
    });

    let resolved = "True ResolvedRefs ";
    let of_service = "False BackendNotFound the Service shop/cart has no port 9999 (it has 81)";
    let of_import = "False BackendNotFound the ServiceImport shop/web has no port 9999 (it has 80)";
    // A rule, and its condition before and after the Service `cart` gets the port 9999.
    let table = [
        (rule(json!({"name": "cart", "port": 9999})), of_service, resolved),
        (mirror, of_service, resolved),
        (rule(import(9999)), of_import, of_import),
        (rule(json!({"name": "web", "port": 9999})), of_import, of_import),
        (rule(import(80)), resolved, resolved),
    ];

    for kind in [Kind::HttpRoute, Kind::GrpcRoute] {
        for (rule, before, after) in &table {
            let mut test = Test::idle();
            test.install_mesh();
            test.apply_service("cart", 81);

            test.apply_object(kind, "route", &json!({"parentRefs": [parent], "rules": [rule]}));
            assert_eq!(test.resolved_refs(), *before, "{kind:?} {rule}");

            test.apply_service("cart", 9999);
            assert_eq!(test.resolved_refs(), *after, "{kind:?} {rule}");
        }
    }
}
