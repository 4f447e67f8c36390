//! End-to-end tests in one binary.
//!
//! The tests of `make test` relocate their clusterset to free loopback addresses, and need no other program. The others use the
//! demo's addresses, so `make e2e` runs each in its own network namespace.

mod access;
mod backend_ports;
mod broken_files;
mod brokers;
mod ca;
mod client;
mod domains;
mod drains;
mod drills;
mod edge;
mod egress;
mod end_to_end;
mod first_use;
mod manifests;
mod observability;
mod priorities;
mod refusals;
mod repeats;
mod requests;
mod restarts;
mod scheduled_drills;
mod settings;
mod shop;
mod stored;
mod transparency;
mod trust;

/// The members of `clusters/local`.
const AKS: &str = "aks-westeurope";
const EKS: &str = "eks-us-east-1";
const GKE: &str = "gke-us-central1";

/// How long a killed process stays away. No test takes as long.
const HOLD: std::time::Duration = std::time::Duration::from_secs(3600);

/// An option of `up` for tests that are not about brokers. Three unoptimised ones need more CPU than all other idle processes.
const ONE_BROKER: &str = "--brokers=1";
