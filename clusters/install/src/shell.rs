//! Access to API servers.

pub mod admin;
pub mod apply;
pub mod authority;
pub mod brokers;
pub mod capture;
pub mod cluster;
mod definitions;
mod derived;
pub mod diagnostics;
pub mod dns;
mod edge;
pub mod error;
mod events;
mod installed_namespace;
pub mod istio_objects;
pub mod join;
pub mod leave;
mod list;
pub mod meshed;
pub mod node_agent;
pub mod owners;
pub mod pods;
pub mod progress;
pub mod survey;
pub mod upgrade;
pub mod usage;
pub mod workloads;
