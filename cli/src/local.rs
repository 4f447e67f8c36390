//! Supervises a clusterset on one machine: its data directory, its processes and its control socket.
//!
//! `tombolo up` drives these modules. They import no command.

pub(crate) mod control;
pub(crate) mod demo;
pub(crate) mod directory;
pub(crate) mod plan;
mod process;
pub(crate) mod progress;
pub(crate) mod requests;
pub(crate) mod supervisor;

pub(crate) use process::PARENT_VARIABLE;
