//! The data that all roles share, and what every cluster must compute alike.
//!
//! A cluster publishes an [`export`] with its [`endpoint`]s. [`merge`] joins the exports of one service into an import. A [`snapshot`]
//! holds all imports, as one cluster sees them. [`policy`] and [`steering`] are the settings of users and operators.

pub mod app_protocol;
pub mod call_result;
pub mod capacity;
pub mod conditions;
pub mod endpoint;
pub mod export;
pub mod extra_ports;
pub mod foreign;
pub mod lease;
pub mod locality;
pub mod loss_policy;
pub mod merge;
pub mod name;
pub mod own_name;
pub mod places;
pub mod platform;
pub mod pod_name;
pub mod pods;
pub mod policy;
pub mod priority;
pub mod remote_calls;
pub mod settings;
pub mod share;
pub mod snapshot;
pub mod steering;
pub mod unserved;
