//! Reads the Services that releases up to 0.7 have written.
//!
//! These releases gave each gateway for Istio's Gateways a load balancer, unless its parameters stated another type.

use crate::objects::Object;

/// Whether `service` has its load balancer from such a release. It keeps it until the parameters state a type.
pub(crate) fn has_earlier_load_balancer(service: &Object) -> bool {
    service.is_own && !service.has_type_from_parameters && service.spec["type"] == "LoadBalancer"
}
