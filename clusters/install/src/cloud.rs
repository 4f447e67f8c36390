//! Cloud providers, as `--cloud` names them, and how to detect them.

use std::fmt;
use std::str::FromStr;

/// A supported cloud provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cloud {
    /// Azure Kubernetes Service.
    Aks,
    /// Amazon Elastic Kubernetes Service.
    Eks,
    /// Google Kubernetes Engine.
    Gke,
    /// Kubernetes in Docker.
    Kind,
}

impl Cloud {
    /// All supported providers.
    pub const ALL: [Self; 4] = [Self::Aks, Self::Eks, Self::Gke, Self::Kind];

    /// Detects the provider from the version of the API server, such as `v1.35.2-eks-f69f56f`. AKS and Kind add no suffix.
    #[must_use]
    pub fn of_release(release: &str) -> Option<Self> {
        let suffixes = [("-eks-", Self::Eks), ("-gke.", Self::Gke)];
        suffixes
            .into_iter()
            .find_map(|(suffix, cloud)| release.contains(suffix).then_some(cloud))
    }

    /// Detects the provider from the `spec.providerID` of a node. `None` if it is not a supported one.
    #[must_use]
    pub fn of_provider_id(provider_id: &str) -> Option<Self> {
        let (scheme, _) = provider_id.split_once("://")?;
        match scheme {
            "azure" => Some(Self::Aks),
            "aws" => Some(Self::Eks),
            "gce" => Some(Self::Gke),
            "kind" => Some(Self::Kind),
            _ => None,
        }
    }
}

impl fmt::Display for Cloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Aks => "aks",
            Self::Eks => "eks",
            Self::Gke => "gke",
            Self::Kind => "kind",
        })
    }
}

impl FromStr for Cloud {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|cloud| cloud.to_string() == text)
            .ok_or_else(|| format!("unknown cloud '{text}'; use aks, eks, gke or kind, or omit the option"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cloud_is_detected_from_the_provider_id() {
        let table = [
            ("azure:///subscriptions/x/virtualMachines/0", Some(Cloud::Aks)),
            ("aws:///eu-central-1a/i-0abc", Some(Cloud::Eks)),
            ("gce://project/europe-west1-b/node", Some(Cloud::Gke)),
            ("kind://docker/east/east-worker", Some(Cloud::Kind)),
            ("openstack:///abc", None),
            ("", None),
        ];
        for (provider_id, expected) in table {
            assert_eq!(Cloud::of_provider_id(provider_id), expected, "{provider_id}");
        }
    }

    #[test]
    fn cloud_names_can_be_parsed() {
        for cloud in Cloud::ALL {
            assert_eq!(cloud.to_string().parse(), Ok(cloud));
        }
        assert!("nimbus".parse::<Cloud>().is_err());
    }
}
