//! Commands that work on a Kubernetes cluster.

pub(crate) mod brokers;
pub(crate) mod credential;
pub(crate) mod install;
pub(crate) mod join;
pub(crate) mod leave;
pub(crate) mod meshed;
mod options;
mod outdated;
pub(crate) mod pod;
pub(crate) mod probe;
mod progress;
pub(crate) mod seed;
pub(crate) mod upgrade;
pub(crate) mod verify;
pub(crate) mod verify_pod;
