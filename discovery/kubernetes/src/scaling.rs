//! The [replica floors](tombolo_clusterset::operations::scaling) of this cluster: when to read a workload, what to store, and what to report. Pure.

mod export;
mod managers;
mod problem;
mod reading;

pub use export::{Record, Records};
pub(crate) use export::{ScaledExport, Status};
pub(crate) use managers::{FIELD_MANAGER, Manager, without_own_entry};
pub use problem::Problem;
pub use reading::Reading;
pub(crate) use reading::{check_unscaled, deployment_of};
