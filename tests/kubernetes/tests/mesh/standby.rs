//! Pods and public traffic follow drains, losses and prices. `c1` has six queueing pods, and `c2` one. The manifests that opt in are
//! those of the manual.

mod drain;
mod gitops;
mod load;
mod loss;
mod price;
mod stage;
