//! End-to-end tests in one binary. They use fixed loopback addresses, so `make e2e` runs each in its own network namespace.

mod access;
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
mod pipes;
mod refusals;
mod requests;
mod restarts;
mod shop;
mod stored;
mod transparency;
mod trust;

/// The members of `clusters/local`.
const AKS: &str = "aks-westeurope";
const EKS: &str = "eks-us-east-1";
const GKE: &str = "gke-us-central1";
