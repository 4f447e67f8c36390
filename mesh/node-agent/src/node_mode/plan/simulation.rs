//! One new pod, two lagging replicas of the cluster's agent, delayed lists, restarts, and a kernel that fails.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tombolo_clusterset::mesh::node_mode::{NODE, NamespaceState, Versions, is_requested};
use tombolo_clusterset::mesh::{DISABLED, ENABLED, MESH_LABEL};

use super::*;

const SEEDS: u64 = 3_000;
const EVENTS: usize = 200;

/// A wrong rule that a run uses instead of the real one, to show that the simulation finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    TrustsWatches,
    TakesEveryList,
    StartsRefusedPods,
}

/// The API server after one write. Its position in the history is its version.
#[derive(Debug, Clone, Copy, Default)]
struct Revision {
    of_namespace: Option<&'static str>,
    of_pod: Option<&'static str>,
    has_joined: bool,
}

/// How far the watches of a replica have got.
#[derive(Debug, Clone, Copy)]
struct Replica {
    namespaces: usize,
    pods: usize,
    confirmed_at: Option<usize>,
}

struct Run {
    mutant: Option<Mutant>,
    history: Vec<Revision>,
    /// The revision that has created the pod.
    created: usize,
    replicas: [Replica; 2],
    /// Each with the newest revision that it rests on.
    lists: Vec<(NodePod, usize)>,
    pod: Option<NodePod>,
    facts: Facts,
    /// The newest revision in which the node agent has seen the pod ask for the mesh.
    asked_at: usize,
}

/// What a direct read of `revision` returns.
fn versions(revision: usize) -> Versions {
    Versions {
        namespaces: revision as u64,
        pods: revision as u64,
    }
}

impl Revision {
    fn asks(self) -> bool {
        !matches!(self.of_pod.or(self.of_namespace), None | Some(DISABLED))
    }
}

impl Run {
    fn new(mutant: Option<Mutant>, rng: &mut StdRng) -> Self {
        let labelled = Revision {
            of_namespace: Some(NODE),
            ..Revision::default()
        };
        let replicas = [(); 2].map(|()| Replica {
            namespaces: rng.random_range(0..2),
            pods: 2,
            confirmed_at: None,
        });

        Self {
            mutant,
            history: vec![Revision::default(), labelled, labelled],
            created: 2,
            replicas,
            lists: Vec::new(),
            pod: None,
            facts: Facts {
                leads: true,
                is_requested: false,
                is_refused: rng.random_bool(0.2),
                callers_know: false,
                rules: Rules::Absent,
                proxy: None,
            },
            asked_at: 0,
        }
    }

    fn event(&mut self, rng: &mut StdRng) -> Result<(), &'static str> {
        let newest = self.history.len() - 1;
        let mut next = self.history[newest];
        let label = *[None, Some(NODE), Some(NODE), Some(ENABLED), Some(DISABLED)]
            .choose(rng)
            .unwrap();
        let number = rng.random_range(0..2);
        let replica = &mut self.replicas[number];

        match rng.random_range(0..40) {
            0 => self.history.push(Revision {
                of_namespace: label,
                ..next
            }),
            1 => self.history.push(Revision {
                of_pod: label,
                ..next
            }),
            2..4 => {
                next.has_joined = self.facts.rules == Rules::Redirecting;
                self.history.push(next);
            }
            4..6 => replica.namespaces = rng.random_range(replica.namespaces..=newest),
            6..8 => replica.pods = rng.random_range(replica.pods..=newest),
            8..11 => self.confirm(number),
            11..18 => self.lists.extend(self.list(self.replicas[number])),
            18..25 if !self.lists.is_empty() => {
                let (listed, revision) = self.lists.swap_remove(rng.random_range(0..self.lists.len()));
                self.receive(&listed, revision)?;
            }
            25 => self.facts.proxy = None,
            _ => self.step(rng)?,
        }
        Ok(())
    }

    /// The pod and its namespace as a replica has them.
    fn view(&self, replica: Replica) -> (NodePod, NamespaceState) {
        let Revision {
            of_pod, has_joined, ..
        } = self.history[replica.pods];
        let pod = NodePod {
            version: replica.pods as u64,
            has_init_container: true,
            labels: of_pod
                .map(|value| (MESH_LABEL.to_owned(), value.to_owned()))
                .into_iter()
                .collect(),
            status: has_joined.then(|| ProxyStatus::Joined {
                version: String::new(),
                plain_connections: 0,
                tolerates_plain_callers: false,
                problem: None,
            }),
            ..NodePod::default()
        };
        let namespace = NamespaceState {
            version: replica.namespaces as u64,
            label: self.history[replica.namespaces].of_namespace.map(str::to_owned),
            releases_pods: false,
        };
        (pod, namespace)
    }

    fn confirm(&mut self, number: usize) {
        let newest = self.history.len() - 1;
        let asks = |replica| {
            let (pod, namespace) = self.view(replica);
            pod.asks_for_proxy(&namespace, &NamespaceState::default())
        };
        let replica = self.replicas[number];
        let direct = Replica {
            namespaces: newest,
            pods: newest,
            ..replica
        };

        let (pod, namespace) = self.view(replica);
        let is_current =
            |at: &usize| pod.is_confirmed_by(versions(*at), &namespace, &NamespaceState::default());
        let current = replica.confirmed_at.filter(is_current);

        self.replicas[number].confirmed_at = if asks(replica) {
            None
        } else {
            current.or((!asks(direct)).then_some(newest))
        };
    }

    fn list(&self, replica: Replica) -> Option<(NodePod, usize)> {
        let (mut pod, namespace) = self.view(replica);
        let revision = replica.namespaces.max(replica.pods);
        if self.mutant == Some(Mutant::TrustsWatches) {
            let of_pod = self.history[replica.pods].of_pod;
            pod.is_requested = is_requested(namespace.label.as_deref(), of_pod, pod.status.is_some());
            return Some((pod, revision));
        }

        let confirmed_at = replica.confirmed_at.map(versions);
        Some((
            pod.listed(&namespace, &NamespaceState::default(), confirmed_at)?,
            revision,
        ))
    }

    fn receive(&mut self, listed: &NodePod, revision: usize) -> Result<(), &'static str> {
        let pod = self.pod.get_or_insert_with(|| listed.clone());
        match self.mutant {
            Some(Mutant::TakesEveryList) => pod.clone_from(listed),
            _ => pod.update(listed),
        }
        if listed.is_requested {
            self.asked_at = self.asked_at.max(revision);
        }

        // Its proxy then admits plain callers at once.
        let opens = self.facts.is_requested && !pod.is_requested && self.facts.rules == Rules::Redirecting;
        self.facts.is_requested = pod.is_requested;
        if opens && self.has_asked_since(self.asked_at) {
            return Err("an older list has opened the pod");
        }
        Ok(())
    }

    fn step(&mut self, rng: &mut StdRng) -> Result<(), &'static str> {
        if self.pod.is_none() {
            return Ok(());
        }
        let facts = &mut self.facts;
        facts.callers_know = !facts.is_requested && rng.random_bool(0.3);
        let works = rng.random_bool(0.7);

        match next_step(*facts) {
            Step::StartProxy if works => facts.proxy = Some(Phase::Starting),
            Step::Wait if works => facts.proxy = Some(Phase::Ready),
            Step::Redirect if works => {
                (facts.rules, facts.proxy) = (Rules::Redirecting, Some(Phase::Serving))
            }
            Step::StopRedirecting if works => (facts.rules, facts.proxy) = (Rules::Passing, None),
            Step::CleanUp if works => (facts.rules, facts.proxy) = (Rules::Absent, None),
            _ => {}
        }

        let starts_unprotected = match self.mutant {
            Some(Mutant::StartsRefusedPods) => next_step(*facts) == Step::CleanUp,
            _ => starts_without_proxy(*facts),
        };
        if starts_unprotected && self.has_asked_since(self.created) {
            return Err("a new pod has started unprotected");
        }
        Ok(())
    }

    fn has_asked_since(&self, revision: usize) -> bool {
        self.history[revision..].iter().all(|one| one.asks())
    }

    /// Everything catches up. The node agent must then agree with the API server.
    fn converge(&mut self) -> Result<(), &'static str> {
        let newest = self.history.len() - 1;
        self.replicas[0] = Replica {
            namespaces: newest,
            pods: newest,
            ..self.replicas[0]
        };
        self.confirm(0);

        let (listed, revision) = self.list(self.replicas[0]).ok_or("the list lacks the pod")?;
        self.receive(&listed, revision)?;
        if self.facts.is_requested == self.history[newest].asks() {
            Ok(())
        } else {
            Err("the newest list has no effect")
        }
    }
}

/// The first seed that fails, and why.
fn first_failure(mutant: Option<Mutant>) -> Option<(u64, &'static str)> {
    (0..SEEDS).find_map(|seed| {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut run = Run::new(mutant, &mut rng);
        let result = (0..EVENTS).try_for_each(|_| run.event(&mut rng));
        Some((seed, result.and_then(|()| run.converge()).err()?))
    })
}

#[test]
fn no_order_of_events_leaves_a_pod_unprotected() {
    assert_eq!(first_failure(None), None);
}

#[test]
fn each_wrong_rule_does() {
    for mutant in [
        Mutant::TrustsWatches,
        Mutant::TakesEveryList,
        Mutant::StartsRefusedPods,
    ] {
        let (_, failure) = first_failure(Some(mutant)).unwrap();
        assert!(
            failure.contains("opened") || failure.contains("unprotected"),
            "{mutant:?}: {failure}"
        );
    }
}
