//! The location of a backend or client: region, zone and node.

/// The values of `topology.kubernetes.io/region`, `topology.kubernetes.io/zone` and the node name. An empty text means unknown.
/// Unknown values never match, not even each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Locality {
    /// Region, for example `westeurope`.
    pub region: String,
    /// Zone, for example `westeurope-1`.
    pub zone: String,
    /// Node name.
    pub node: String,
}

impl Locality {
    /// True when both regions are known and equal.
    #[must_use]
    pub fn same_region(&self, other: &Self) -> bool {
        !self.region.is_empty() && self.region == other.region
    }
}
