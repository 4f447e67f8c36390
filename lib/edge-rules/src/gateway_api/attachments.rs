//! The routes that are attached to one Gateway. A changed route changes only the tables of its own hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::routes::Attachment;
use crate::document::Name;
use crate::gateway::{Gateway, Listener};
use crate::hostname::Hostname;
use crate::review::Review;

/// It is valid as long as only routes change.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    /// By the name of the route.
    all: Vec<Arc<Attachment>>,
    /// The listeners with the routes in `all`. Empty before the first update.
    listeners: Vec<Listener>,
}

impl Attachments {
    /// Replaces the `changed` routes by the `new` ones. Then it gives `gateway` all routes, and `review` their reviews.
    pub(super) fn update(
        &mut self,
        gateway: &mut Gateway,
        review: &mut Review,
        changed: &BTreeSet<&Name>,
        new: Vec<Arc<Attachment>>,
    ) {
        if self.listeners.is_empty() {
            self.listeners.clone_from(&gateway.listeners);
        }
        let old = self.all.extract_if(.., |one| changed.contains(&*one.document));
        let old: Vec<_> = old.collect();
        self.all.extend(new.iter().cloned());
        self.all.sort_by(|a, b| Name::cmp(&a.document, &b.document));
        for at in old.iter().flat_map(|one| &one.places) {
            self.listeners[*at].routes -= 1;
        }
        for at in new.iter().flat_map(|one| &one.places) {
            self.listeners[*at].routes += 1;
        }
        self.fill(old.iter().chain(&new).flat_map(|one| one.places_and_hosts()));
        gateway.listeners.clone_from(&self.listeners);
        self.report(gateway, review);
    }

    /// Computes the routes of these hosts again. Each comes with the position of its listener.
    fn fill<'h>(&mut self, hosts: impl Iterator<Item = (usize, &'h Hostname)>) {
        let mut routes: BTreeMap<_, Vec<&Attachment>> = hosts.map(|host| (host, Vec::new())).collect();
        for one in &self.all {
            for host in one.places_and_hosts() {
                if let Some(of_host) = routes.get_mut(&host) {
                    of_host.push(one);
                }
            }
        }
        for ((at, host), mut of_host) in routes {
            let listener = &mut self.listeners[at];
            listener.remove(host);
            // The hosts of the route decide about precedence, so they are not narrowed to those of the listener.
            if host.overlaps(&listener.hostname) {
                of_host.sort_by_key(|one| one.document.age());
                of_host.iter().for_each(|one| one.add_to(listener, host));
                listener.sort(host);
            }
        }
    }

    fn report(&self, gateway: &mut Gateway, review: &mut Review) {
        let mut faulty: Vec<_> = self.all.iter().filter(|one| !one.problems.is_empty()).collect();
        faulty.sort_by_key(|one| one.document.age());
        faulty
            .iter()
            .for_each(|one| one.add_doubts(&mut gateway.listeners));
        let problems = faulty.iter().flat_map(|one| &one.problems);
        problems.for_each(|problem| gateway.note(problem.clone()));
        let reviews = self.all.iter().flat_map(|one| &one.reviews);
        review.routes = reviews.cloned().collect();
        let routes = self.all.iter().map(|one| &one.document);
        let used = self.all.iter().flat_map(|one| &one.used);
        review.documents.extend(routes.chain(used).cloned());
    }
}
