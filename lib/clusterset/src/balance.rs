//! Corrects a [plan](crate::select) by the results of calls. Each proxy does so alone, for each service port.
//!
//! 1. The plan draws a cluster for a call, from facts that all callers share.
//! 2. [`failover`] moves the call if another cluster serves clearly more calls. [`places`] lists the clusters that it may use.
//! 3. Within the cluster, [`ejection`] leaves out the endpoints that fail, and [`load`] chooses among the others.
//!
//! [`served`] counts where the calls were served in the end.

pub mod ejection;
pub mod failover;
pub mod load;
pub mod places;
pub mod served;
