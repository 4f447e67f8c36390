//! Access to the clusterset: through a broker with an operator certificate, or through the agents on this
//! machine or in pods.

pub(crate) mod admin;
pub(crate) mod applications;
mod broker;
pub(crate) mod callers;
pub(crate) mod counting;
pub(crate) mod dns;
pub(crate) mod drill_history;
pub(crate) mod external;
pub(crate) mod known_brokers;
pub(crate) mod lagging;
pub(crate) mod listeners;
pub(crate) mod local;
pub(crate) mod networks;
pub(crate) mod pods;
mod records;
pub(crate) mod settings;
pub(crate) mod stragglers;
pub(crate) mod targets;
pub(crate) mod view;

pub(crate) use broker::{BrokerConnector, CALL_TIMEOUT, certificate_and_roots, status_error};
pub(crate) use records::{BrokerRecords, MemberRecord};
pub(crate) use view::members;
