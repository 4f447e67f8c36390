//! `tombolo up`: a complete clusterset on one machine, with real processes.

mod background;
pub(crate) mod control;
mod demo;
mod directory;
mod layout;
mod listener;
mod plan;
mod process;
mod run;
mod suggestions;
mod supervisor;
mod traffic;

pub(crate) use background::down;
pub(crate) use layout::{ClusterAddresses, Layout};
pub(crate) use process::PARENT_VARIABLE;
pub(crate) use run::up;
