//! What objects of Istio and Gateway API mean, as tables of objects, requests and results.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod access;
mod balancing;
mod claims;
mod connections;
mod decide;
mod egress;
mod egress_way;
mod external;
mod findings;
mod gateway_api;
mod mistakes;
mod mtls;
mod rate_limits;
mod server;
mod settings;
mod stored;
mod telemetry;
mod telemetry_policy;
mod token;
mod virtual_service;
mod world;
