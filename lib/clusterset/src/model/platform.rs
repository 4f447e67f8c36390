//! What a member runs on.

/// What a member runs on. It decides how far other members can believe the names of its callers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Platform {
    /// A Kubernetes cluster. Its API server says which namespace, account and labels a caller has.
    Kubernetes,
    /// A member whose agent reads a directory of manifests. Its own files name its callers.
    Machine,
}
