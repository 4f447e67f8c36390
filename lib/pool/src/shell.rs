//! Tunnels and tasks.

pub(crate) mod dialler;
pub(crate) mod pool;
pub(crate) mod view;
