//! What objects of Istio and Gateway API mean to the edge, as tables of objects, requests and results.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod edge;
mod edge_mistakes;
mod edge_policies;
mod egress_gateway;
mod ingress;
