//! Sidecars on the loopback interface, with real certificates and tunnels. The tests replace the agent, the gateways
//! and the backends.

mod access;
mod drills;
mod egress;
mod egress_gateway;
mod end_to_end;
mod external;
mod faults;
mod forged_headers;
mod gateways;
mod generated_egress;
mod inbound;
mod lifecycle;
mod log;
mod outbound;
mod private_tls;
mod probes;
mod rate_limits;
mod readiness;
mod refusals;
mod requests;
mod site;
mod sources;
mod streams;
mod waiting;
