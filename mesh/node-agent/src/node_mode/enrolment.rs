//! The task of one pod. It carries out the steps of [`plan`], until the pod's namespace is removed.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep};
use tombolo_capture::{Exclusions, load_for_running_pod, unload};
use tombolo_clusterset::mesh::node_mode::{PodReport, ProxyCommand, ProxyEvent, ProxyStatus, RETIREMENT_MAX};
use tombolo_clusterset::mesh::{MESH_PORT, SIDECAR_LABEL};

use super::listeners::{Listeners, Offer};
use super::plan::{self, Facts, Phase, PodState, Rules, Step};
use super::proxy::Proxy;
use super::store::{PodFolder, Record};
use super::{Node, reset, sockets, unsent};
use crate::namespace::within;

/// Interval of the checks, and the shortest one between two starts of a proxy.
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// A proxy that is not ready after this time is reported.
const START_PATIENCE: Duration = Duration::from_secs(20);

/// Time for callers in all clusters to learn whether a pod speaks mTLS. It usually takes a second or two.
const CALLERS_LEARN: Duration = Duration::from_secs(10);

/// Time for the last redirected connections to finish their handshake.
const LAST_HANDSHAKES: Duration = Duration::from_millis(1_500);

/// Most retired proxies of one pod. Its owner gets another one with each change of the label.
const RETIRED_MAX: usize = 4;

/// Longest reason in a status, bytes. An event takes 1,024.
const REASON_MAX: usize = 400;

#[derive(Debug)]
pub(super) struct Enrolment {
    node: Arc<Node>,
    inode: u64,
    namespace: File,
    folder: PodFolder,
    record: Record,
    /// What the folder has. None if that is unknown.
    saved: Option<Record>,
    leads: bool,
    /// They stay when a proxy crashes, so connections wait for the next one.
    listeners: Option<Listeners>,
    offer: Option<Offer>,
    proxy: Option<Proxy>,
    retired: Vec<Proxy>,
    /// Why the last attempt to get a proxy has failed.
    problem: Option<String>,
    /// Since when the pod is neither requested nor labelled.
    unlabelled: Option<Instant>,
    /// Whether callers reach the applications in plain text. After a reboot, the label still tells them to use mTLS.
    is_unprotected: bool,
    next_start: Instant,
    next_check: Instant,
}

impl Enrolment {
    pub(super) fn new(
        node: Arc<Node>,
        inode: u64,
        namespace: File,
        folder: PodFolder,
        record: Record,
    ) -> Self {
        let enrolment = Self {
            is_unprotected: record.rules != Rules::Redirecting
                && !record.pod.has_init_container
                && !record.pod.labels.contains_key(SIDECAR_LABEL),
            node,
            inode,
            namespace,
            folder,
            record,
            saved: None,
            leads: true,
            listeners: None,
            offer: None,
            proxy: None,
            retired: Vec::new(),
            problem: None,
            unlabelled: None,
            next_start: Instant::now(),
            next_check: Instant::now(),
        };

        enrolment.publish();
        enrolment
    }

    pub(super) async fn run(mut self) {
        let mut lists = self.node.pods.subscribe();
        let mut leads = self.node.leads.subscribe();

        loop {
            let stepped = self.step().await;
            self.note(stepped);
            self.publish();

            let handled = tokio::select! {
                Some(event) = OptionFuture::from(self.proxy.as_mut().map(Proxy::next_event)) => self.handle(event).await,
                Some(_) = OptionFuture::from(self.offer.as_mut()) => {
                    // This agent may not have noticed its successor yet.
                    self.next_start = Instant::now() + CHECK_EVERY;
                    self.retire().await
                }
                _ = lists.changed() => Ok(()),
                _ = leads.changed() => Ok(()),
                () = sleep(CHECK_EVERY) => Ok(()),
            };
            self.note(handled);
        }
    }

    async fn step(&mut self) -> io::Result<()> {
        self.refresh()?;
        let is_check_due = is_due(&mut self.next_check);
        if is_check_due {
            self.retired
                .retain_mut(|proxy| !proxy.has_exited() && proxy.check_memory().is_ok());
        }

        match plan::next_step(self.facts()) {
            Step::StartProxy if Instant::now() >= self.next_start => self.start_proxy().await?,
            Step::Redirect => self.redirect().await?,
            Step::Supervise if is_check_due => self.supervise().await?,
            Step::StopRedirecting => self.stop_redirecting().await?,
            Step::CleanUp => self.clean_up(is_check_due).await?,
            Step::Yield => self.release_ports(),
            Step::Wait | Step::StartProxy | Step::Supervise => {}
        }
        self.save()?;
        self.announce_leaving().await
    }

    /// The proxies must accept plain text before callers send it.
    async fn announce_leaving(&mut self) -> io::Result<()> {
        let is_leaving = !self.record.pod.is_requested;
        let time = if is_leaving { RETIREMENT_MAX } else { CALLERS_LEARN };

        for proxy in self.proxy.iter_mut().chain(&mut self.retired) {
            if std::mem::replace(&mut proxy.is_leaving, is_leaving) != is_leaving && !proxy.has_exited() {
                proxy.send(&ProxyCommand::Tolerate(time)).await?;
            }
        }
        Ok(())
    }

    /// A pod that the list lacks keeps its proxy, because its processes may still run.
    fn refresh(&mut self) -> io::Result<()> {
        let leads = *self.node.leads.borrow();
        if leads
            && !self.leads
            && let Some(record) = self.folder.load()?
        {
            self.record = record;
            self.saved = None;
        }
        self.leads = leads;

        let pod = &mut self.record.pod;
        if let Some(listed) = self
            .node
            .pods
            .borrow()
            .as_ref()
            .and_then(|pods| pods.get(&pod.uid))
        {
            pod.update(listed);
        }
        // The cluster's agent can no longer remove the pod's label, so the pod leaves without waiting for that.
        if self.node.is_mode_removed.load(Ordering::Relaxed) {
            pod.is_requested = false;
            pod.decided_at = None;
            pod.labels.remove(SIDECAR_LABEL);
        }

        let is_unlabelled = !pod.is_requested && !pod.labels.contains_key(SIDECAR_LABEL);
        self.unlabelled = is_unlabelled.then(|| self.unlabelled.unwrap_or_else(Instant::now));
        Ok(())
    }

    fn facts(&self) -> Facts {
        Facts {
            leads: self.leads,
            is_requested: self.record.pod.is_requested,
            is_refused: self.refusal().is_some(),
            callers_know: self
                .unlabelled
                .is_some_and(|since| since.elapsed() >= CALLERS_LEARN),
            rules: self.record.rules,
            proxy: self.proxy.as_ref().map(|proxy| proxy.phase),
        }
    }

    fn refusal(&self) -> Option<String> {
        plan::refusal(&self.record.pod, self.node.support).or_else(|| self.record.refusal.clone())
    }

    async fn start_proxy(&mut self) -> io::Result<()> {
        self.next_start = Instant::now() + CHECK_EVERY;
        self.save()?;

        let listeners = match self.listeners.take() {
            Some(listeners) => listeners,
            None => Listeners::obtain(&self.folder.socket(), &self.namespace, &self.record.pod.ips).await?,
        };
        let listeners = self.listeners.insert(listeners);
        self.proxy = Some(
            Proxy::start(
                &self.record.pod,
                &self.node.name,
                &self.namespace,
                &self.folder,
                listeners,
            )
            .await?,
        );
        Ok(())
    }

    async fn redirect(&mut self) -> io::Result<()> {
        // The record comes first. After a crash, the next agent must know of every pod that may have rules.
        let before = std::mem::replace(&mut self.record.rules, Rules::Redirecting);
        if let Err(error) = self.load_rules().await {
            self.record.rules = before;
            self.save()?;
            return Err(error);
        }

        if self.record.plain.is_none() {
            let exclusions = plan::exclusions(&self.record.exclusions).map_err(io::Error::other)?;
            self.record.plain = Some(sockets::plain_connections(&self.sockets().await?, &exclusions));
        }

        if let Some((proxy, listeners)) = self.proxy.as_mut().zip(self.listeners.as_mut()) {
            self.offer = Some(listeners.offer(&self.folder.socket())?);
            if std::mem::take(&mut self.is_unprotected) && before != Rules::Redirecting {
                proxy.send(&ProxyCommand::Tolerate(CALLERS_LEARN)).await?;
            }
            proxy.send(&ProxyCommand::Serve).await?;
            proxy.phase = Phase::Serving;
            listeners.release_predecessor().await;
        }
        self.problem = None;
        tracing::info!(pod = self.name(), "the proxy serves its pod");
        unsent::limit(&self.namespace, true).await
    }

    /// Exclusions that have become invalid change nothing.
    async fn load_rules(&mut self) -> io::Result<()> {
        self.save()?;
        let annotations = match self.refusal() {
            None => self.record.pod.exclusions.clone(),
            Some(_) => self.record.exclusions.clone(),
        };

        self.write_rules(plan::exclusions(&annotations).map_err(io::Error::other)?)
            .await?;
        self.record.exclusions = annotations;
        Ok(())
    }

    async fn write_rules(&self, exclusions: Exclusions) -> io::Result<()> {
        let loaded = within(&self.namespace, move || load_for_running_pod(&exclusions)).await?;
        loaded.map(drop).map_err(io::Error::other)
    }

    async fn supervise(&mut self) -> io::Result<()> {
        if let Err(error) = self.check_limits() {
            self.lose_proxy();
            return Err(error);
        }
        if self.record.exclusions != self.record.pod.exclusions && self.refusal().is_none() {
            self.load_rules().await?;
        }

        if self.plain_connections() > 0 {
            let open = self.sockets().await?;
            if let Some(plain) = &mut self.record.plain {
                sockets::retain_open(plain, &open);
            }
        }
        match self.proxy.as_mut().zip(self.record.plain.as_ref()) {
            Some((proxy, plain)) => proxy.check(plain).await,
            None => Ok(()),
        }
    }

    fn check_limits(&mut self) -> io::Result<()> {
        if let Some(proxy) = &mut self.proxy {
            proxy.check_memory()?;
            proxy.check_answers()?;
        }
        self.folder.check_size()
    }

    fn lose_proxy(&mut self) {
        self.proxy = None;
        self.node.metrics.proxy_failures.inc();
    }

    async fn handle(&mut self, event: io::Result<ProxyEvent>) -> io::Result<()> {
        let ProxyEvent::Denied(mut denied) = event.inspect_err(|_| self.lose_proxy())? else {
            return Ok(());
        };

        denied.retain(|connection| {
            self.record
                .plain
                .as_ref()
                .is_some_and(|plain| plain.contains(connection))
        });
        if !denied.is_empty() {
            let count = denied.len();
            within(&self.namespace, move || reset::connections(&denied)).await??;
            tracing::info!(
                pod = self.name(),
                count,
                "reset plain connections that a policy does not allow"
            );
        }
        self.problem = None;
        Ok(())
    }

    async fn stop_redirecting(&mut self) -> io::Result<()> {
        self.write_rules(Exclusions::everything()).await?;
        self.record.rules = Rules::Passing;
        self.record.plain = None;
        tracing::info!(pod = self.name(), "the pod has left the mesh");

        sleep(LAST_HANDSHAKES).await;
        if let Some(listeners) = &mut self.listeners {
            listeners.release_predecessor().await;
        }
        self.retire().await
    }

    async fn retire(&mut self) -> io::Result<()> {
        let serving = self.proxy.take().filter(|proxy| proxy.phase == Phase::Serving);
        self.release_ports();

        if let Some(mut proxy) = serving {
            proxy.send(&ProxyCommand::Retire).await?;
            self.retired.push(proxy);
        }
        if self.retired.len() > RETIRED_MAX {
            self.retired.remove(0);
            tracing::warn!(
                pod = self.name(),
                "ended the oldest retired proxy of a pod that joins and leaves often"
            );
        }
        Ok(())
    }

    async fn clean_up(&mut self, is_check_due: bool) -> io::Result<()> {
        self.retire().await?;
        self.problem = None;
        self.is_unprotected |= !self.record.pod.is_requested;

        // The sockets also show the retired proxies of earlier agents.
        if is_check_due
            && self.record.rules == Rules::Passing
            && self.retired.is_empty()
            && !sockets::has_proxy(&self.sockets().await?)
        {
            within(&self.namespace, unload).await?.map_err(io::Error::other)?;
            self.record.rules = Rules::Absent;
            self.folder.remove_key()?;
            self.saved = None;
            unsent::limit(&self.namespace, false).await?;
        }
        Ok(())
    }

    fn release_ports(&mut self) {
        self.proxy = None;
        self.offer = None;
        self.listeners = None;
    }

    async fn sockets(&self) -> io::Result<Vec<sockets::Socket>> {
        let read = |file| match std::fs::read_to_string(format!("/proc/thread-self/net/{file}")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && file == "tcp6" => Ok(String::new()),
            table => table,
        };
        within(&self.namespace, move || {
            Ok(sockets::parse(&(read("tcp")? + &read("tcp6")?)))
        })
        .await?
    }

    fn save(&mut self) -> io::Result<()> {
        if self.leads && self.saved.as_ref() != Some(&self.record) {
            self.folder.save(&self.record)?;
            self.saved = Some(self.record.clone());
        }
        Ok(())
    }

    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = result
            && self.problem.replace(error.to_string()) != self.problem
        {
            tracing::warn!(pod = self.name(), %error, "a step for the proxy of a pod has failed");
        }
    }

    fn publish(&self) {
        let facts = self.facts();
        let status = self.status();
        let serves = facts.proxy == Some(Phase::Serving);
        let redirects = facts.rules == Rules::Redirecting;

        // Callers must know whether to use mTLS before the pod is ready.
        let is_labelled = self.record.pod.labels.contains_key(SIDECAR_LABEL);
        let may_start = serves && is_labelled || plan::starts_without_proxy(facts);
        self.node.cleared.send_if_modified(|all| match may_start {
            true => all.insert(self.inode),
            false => all.remove(&self.inode),
        });

        let outcome = PodState {
            is_undecided: facts.is_requested
                && !serves
                && status.as_ref().and_then(ProxyStatus::problem).is_none(),
            lacks_proxy: redirects && !serves,
            needs_agent: serves || !self.retired.is_empty() || facts.leads && facts.rules != Rules::Absent,
            report: PodReport {
                uid: self.record.pod.uid.clone(),
                status,
            },
        };
        self.node
            .outcomes
            .send_if_modified(|all| all.insert(self.inode, outcome.clone()) != Some(outcome));
    }

    fn status(&self) -> Option<ProxyStatus> {
        let is_late =
            |proxy: &Proxy| proxy.phase == Phase::Starting && proxy.started.elapsed() > START_PATIENCE;
        let late = self.proxy.as_ref().is_some_and(is_late).then(|| {
            format!("the proxy gets no certificate or configuration; NetworkPolicies must let the pod reach port {MESH_PORT} of Tombolo")
        });
        let problem = late.or_else(|| self.problem.clone());
        let shortened =
            |text: String| text[..text.floor_char_boundary(REASON_MAX)].replace(char::is_control, " ");

        match (
            self.record.rules == Rules::Redirecting,
            self.record.pod.is_requested,
        ) {
            (true, true) => Some(ProxyStatus::Joined {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                plain_connections: self.plain_connections(),
                tolerates_plain_callers: self.proxy.as_ref().is_some_and(Proxy::tolerates_plain_callers),
                problem: problem.map(shortened),
            }),
            (true, false) => Some(ProxyStatus::Leaving),
            (false, true) => Some(ProxyStatus::NotJoined {
                reason: shortened(self.refusal().or(problem)?),
            }),
            (false, false) => None,
        }
    }

    fn plain_connections(&self) -> usize {
        self.record.plain.as_ref().map_or(0, |plain| plain.len())
    }

    fn name(&self) -> String {
        format!("{}/{}", self.record.pod.namespace, self.record.pod.name)
    }
}

/// Whether it is time for the checks. If so, the next ones are planned.
fn is_due(next: &mut Instant) -> bool {
    let is_due = Instant::now() >= *next;
    if is_due {
        *next = Instant::now() + CHECK_EVERY;
    }
    is_due
}
