//! What an operator runs when others no longer accept the certificate of this cluster. Pure.

use std::fmt::Write;
use std::time::SystemTime;

use tombolo_discovery::Config;
use tombolo_discovery::config::PlatformSection;
use tombolo_discovery::platform::ClusterProblem;
use tombolo_trust::bundle::certs_from_pem;
use tombolo_trust::cert;

/// The namespace that commands use by default.
const DEFAULT_NAMESPACE: &str = "tombolo-system";

/// When the certificate in `pem` expired. None if it has not, or if it cannot be read: its user reports that.
#[must_use]
pub fn expired_since(pem: &[u8], now: SystemTime) -> Option<SystemTime> {
    let chain = certs_from_pem(pem).ok()?;
    let validity = cert::validity(chain.first()?).ok()?;
    validity.is_expired(now).then_some(validity.not_after)
}

/// The problem of a cluster whose certificate expired at `since`. `image` is the image of its pods, if it is known.
#[must_use]
pub fn problem(config: &Config, image: Option<&str>, since: SystemTime) -> ClusterProblem {
    let since = jiff::Timestamp::try_from(since).unwrap_or_default();
    ClusterProblem {
        message: format!(
            "its certificate expired on {}",
            since.strftime("%Y-%m-%d at %H:%M UTC")
        ),
        advice: format!(
            "join it again; CONTEXT is its kubectl context: {}",
            commands(config, image)
        ),
        is_warning: false,
    }
}

/// The commands, in one line for a shell. The cluster may have been evicted already, so the first one may fail.
fn commands(config: &Config, image: Option<&str>) -> String {
    let cluster = &config.site.cluster;
    let mut place = "--context CONTEXT".to_owned();
    let mut options = format!("--image {}", image.unwrap_or("IMAGE"));
    if config.site.network.as_str() != cluster.as_str() {
        _ = write!(options, " --network {}", config.site.network);
    }
    if let PlatformSection::Kubernetes(section) = &config.section.platform {
        if section.system_namespace.as_str() != DEFAULT_NAMESPACE {
            _ = write!(place, " --tombolo-namespace {}", section.system_namespace);
        }
        if !section.check_dns {
            options.push_str(" --no-dns");
        }
    }
    format!(
        "tombolo evict {cluster} --yes; tombolo leave {place} --evicted --yes && \
         TOMBOLO_TOKEN=$(tombolo token create --cluster {cluster}) tombolo join {place} {options}"
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tombolo_clusterset::{ClusterId, Label, Locality, Namespace};
    use tombolo_discovery::Section;
    use tombolo_discovery::config::KubernetesSection;
    use tombolo_trust::bundle::certs_to_pem;
    use tombolo_trust::issue::{Root, Serial};
    use tombolo_wire::local::{ClusterSite, FileLayout};

    use super::*;

    fn config(network: &str, section: KubernetesSection) -> Config {
        Config {
            site: ClusterSite {
                cluster: ClusterId::parse("east").unwrap(),
                locality: Locality::default(),
                network: Label::parse(network).unwrap(),
                data_dir: "data".into(),
            },
            section: Section {
                platform: PlatformSection::Kubernetes(section),
                brokers: Vec::new(),
                admin: "127.0.0.1:7412".parse().unwrap(),
                mesh_socket: None,
                leaf_ttl_hours: 12,
            },
            gateways: Vec::new(),
            layout: FileLayout::Shared,
            has_health_path: false,
        }
    }

    #[test]
    fn only_an_expired_certificate_is_a_problem() {
        let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let root = Root::create("home", Serial::from_random([1; 16]), begin).unwrap();
        let pem = certs_to_pem([root.cert()]);
        let end = cert::validity(root.cert()).unwrap().not_after;
        assert_eq!(expired_since(pem.as_bytes(), end), None);
        let later = end + Duration::from_secs(1);
        assert_eq!(expired_since(pem.as_bytes(), later), Some(end));
        assert_eq!(expired_since(b"no certificate", later), None);
    }

    #[test]
    fn problem_names_the_commands_with_the_options_of_the_first_join() {
        let since = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let section = KubernetesSection::default();
        let found = problem(
            &config("east", section.clone()),
            Some("example.com/tombolo:1"),
            since,
        );
        assert_eq!(
            found.message,
            "its certificate expired on 2027-01-15 at 08:00 UTC"
        );
        assert!(
            found.advice.ends_with(
                ": tombolo evict east --yes; tombolo leave --context CONTEXT --evicted --yes && \
                 TOMBOLO_TOKEN=$(tombolo token create --cluster east) \
                 tombolo join --context CONTEXT --image example.com/tombolo:1"
            ),
            "{}",
            found.advice
        );

        let section = KubernetesSection {
            system_namespace: Namespace::parse("mesh").unwrap(),
            check_dns: false,
            ..section
        };
        let found = problem(&config("lan", section), None, since);
        assert!(
            found.advice.ends_with(
                "tombolo join --context CONTEXT --tombolo-namespace mesh --image IMAGE --network lan --no-dns"
            ),
            "{}",
            found.advice
        );
        assert!(
            found
                .advice
                .contains("tombolo leave --context CONTEXT --tombolo-namespace mesh --evicted"),
            "{}",
            found.advice
        );
    }
}
