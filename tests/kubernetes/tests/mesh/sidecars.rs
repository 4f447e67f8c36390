//! Sidecars in unusual pods and clusters. `make sidecars` runs this group.

mod addresses;
mod ingress;
mod istio;
mod rotation;
mod startup;
mod zones;
