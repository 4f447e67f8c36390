//! Tools for the authors of policies: conversion from other meshes, review of all objects together, and
//! proposals for egress. The crate is pure, and no request passes through it.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::disallowed_methods,
        reason = "tests fail by panicking, and start at any instant"
    )
)]

pub mod backend_ports;
pub mod canary;
pub mod convert;
pub mod proposal;
pub mod review;
