//! Decides where a call goes. Each proxy does so alone, for each service port.
//!
//! **Problem.** A call should stay near, but only where it is served. Readiness shows missing pods. It does not show ready pods that
//! hang or fail.
//!
//! **Rule.**
//!
//! 1. [`select`] makes the *plan* from facts that all callers share: ready pods, links, drains and [`failback`]. The plan gives each
//!    cluster a share of the calls, and a call draws its cluster by these shares.
//! 2. [`failover`] moves the call if another cluster serves clearly more calls. [`places`] lists the clusters that it may use.
//! 3. Within the cluster, [`ejection`] leaves out the endpoints that fail, and [`load`] chooses among the others. Behind a gateway,
//!    [`local`] chooses.
//! 4. If the connection fails or is slow, [`dispatch`] starts the next attempt.
//! 5. The [`receiver`] may refuse a call of another cluster at a port that is [`limited`] by a stated cap. The call then tries the other clusters.
//!
//! [`choice`] takes the first three steps for each try of a call.
//!
//! **Example.** `east` and `west` each have ten ready pods, and the caller is in `east`. The plan gives `east` all calls. One pod hangs:
//! it is ejected, and the calls stay. All pods hang: the plan is unchanged, but the failover moves the calls to `west`. All pods become
//! unready: the plan itself names `west`.
//!
//! [`served`] counts where the calls were served, [`moves`] reports that, and [`explain`] describes the plan.

pub mod affinity;
pub mod choice;
pub mod dispatch;
pub mod ejection;
pub mod explain;
pub mod failback;
pub mod failover;
pub mod limited;
pub mod load;
pub mod local;
pub mod moves;
pub mod places;
pub mod receiver;
pub mod select;
pub mod served;
