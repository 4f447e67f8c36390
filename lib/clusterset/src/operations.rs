//! What operators do to a clusterset: [`drain`]s, [`drill`]s, and the [`scaling`] of standby clusters.
//!
//! [`evidence`] judges drains and drills by the real calls. [`open_call`] ends the calls that remain in a drained cluster, and
//! [`gateway_health`] moves public traffic.

pub mod caller_reports;
pub mod drain;
pub mod drill;
pub mod evidence;
pub mod gateway_health;
pub mod open_call;
pub mod scaling;
