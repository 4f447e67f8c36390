//! Checks of the repository itself: its layers, its manual and its ignored tests.

mod configuration;
mod ignored;
mod layers;
mod links;
mod security;
