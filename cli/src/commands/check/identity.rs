//! Checks the certificates of a cluster: the intermediate of its agent and the leaf certificates of its
//! roles.

use std::collections::BTreeSet;
use std::time::SystemTime;

use tombolo_discovery::shell::identity::{IDENTITY_DIR, MachineTie, leaf_dirs};
use tombolo_trust::shell::files::{FileError, IdentityDir};
use tombolo_trust::{CertificateDer, Subject, TrustState, Usage, cert, verify_chain};

use super::Findings;
use crate::commands::status::findings::CERTIFICATE_WARN_MS;
use crate::output::format_duration;
use crate::site::Site;

pub(super) fn check(site: &Site, findings: &mut Findings) {
    let cluster = site.site.cluster.as_str();
    findings.record_check(format!("certificates of {cluster}"));
    let dir = IdentityDir::new(site.site.data_dir.join(IDENTITY_DIR));
    let (chain, roots) = match (dir.load_chain_and_key(), dir.load_roots()) {
        (Ok((chain, _)), Ok(roots)) => (chain, roots),
        (Err(FileError::Missing { .. }), _) => {
            let message = format!(
                "has not joined yet: there is no identity in {}",
                dir.path().display()
            );
            return findings.warning(
                cluster,
                message,
                "join it with `tombolo token create` and `tombolo join`",
            );
        }
        (Err(error), _) | (_, Err(error)) => {
            return findings.problem(
                cluster,
                error.to_string(),
                "restore the folder from a backup, or join again with `tombolo join --replace`",
            );
        }
    };
    if let Err(error) = MachineTie::on_host(&site.site.data_dir).check(&site.site.cluster) {
        return findings.problem(cluster, error.to_string(), "");
    }

    let Some(intermediate) = chain.first() else { return };
    check_intermediate(site, intermediate, findings);
    for dir in leaf_dirs(&site.site.data_dir) {
        check_leaf(cluster, &dir, &roots, findings);
    }
}

fn check_intermediate(site: &Site, intermediate: &CertificateDer<'_>, findings: &mut Findings) {
    let cluster = site.site.cluster.as_str();
    let rejoin = "join it again: `tombolo token create`, then `tombolo join --replace`; for a Kubernetes cluster, run `tombolo evict` and `tombolo leave --context … --evicted` first";
    match cert::spiffe_id(intermediate) {
        Ok(id) if is_cluster(id.subject(), cluster) => {}
        Ok(id) => {
            let message = format!("its intermediate certificate belongs to {id}");
            findings.problem(
                cluster,
                message,
                "this is the data directory of another cluster; correct `cluster` or `data_dir` in its cluster.toml",
            );
        }
        Err(error) => findings.problem(
            cluster,
            format!("its intermediate certificate is invalid: {error}"),
            rejoin,
        ),
    }
    if let Some((expired_ago, remaining_ms)) =
        expiry(cluster, "its intermediate certificate", intermediate, findings)
    {
        match remaining_ms {
            0 => findings.problem(
                cluster,
                format!("its intermediate certificate has expired ({expired_ago})"),
                rejoin,
            ),
            remaining_ms if remaining_ms < CERTIFICATE_WARN_MS => {
                let message = format!(
                    "its intermediate certificate expires in {}",
                    format_duration(remaining_ms)
                );
                findings.warning(
                    cluster,
                    message,
                    "its agent renews it when it can reach a broker; see `tombolo status`",
                );
            }
            _ => {}
        }
    }
}

fn is_cluster(subject: &Subject, cluster: &str) -> bool {
    match subject {
        Subject::Cluster(id) => id.as_str() == cluster,
        _ => false,
    }
}

/// How long ago the certificate expired, as text, and the milliseconds until it expires (0 if it has).
fn expiry(
    cluster: &str,
    what: &str,
    cert: &CertificateDer<'_>,
    findings: &mut Findings,
) -> Option<(String, u64)> {
    match cert::validity(cert) {
        Ok(validity) => {
            let remaining_ms =
                u64::try_from(validity.remaining(SystemTime::now()).as_millis()).unwrap_or(u64::MAX);
            let since = SystemTime::now()
                .duration_since(validity.not_after)
                .unwrap_or_default();
            let ago = format_duration(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
            Some((format!("{ago} ago"), remaining_ms))
        }
        Err(error) => {
            findings.problem(
                cluster,
                format!("{what} is invalid: {error}"),
                "restart the role that uses it",
            );
            None
        }
    }
}

fn check_leaf(cluster: &str, dir: &IdentityDir, roots: &[CertificateDer<'static>], findings: &mut Findings) {
    let role = dir
        .path()
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let about = format!("{role} of {cluster}");
    let advice = "check that this role and the agent run; the role renews its certificate at the agent";
    let chain = match dir.load_chain_and_key() {
        Ok((chain, _)) => chain,
        Err(error) => {
            return findings.problem(about, error.to_string(), "delete the folder and restart the role");
        }
    };
    let Some((leaf, extra)) = chain.split_first() else {
        return;
    };
    let domain = match cert::spiffe_id(leaf) {
        Ok(id) => id.trust_domain().clone(),
        Err(error) => {
            return findings.problem(about, error.to_string(), "delete the folder and restart the role");
        }
    };
    // The role may have newer roots than the agent's identity folder, so verify with the role's own roots.
    let own = dir.load_roots().unwrap_or_else(|_| roots.to_vec());
    let verified = TrustState::new(domain, own, BTreeSet::new(), 0)
        .and_then(|trust| verify_chain(leaf, extra, SystemTime::now(), &trust, Usage::Client));
    if let Err(error) = verified {
        findings.problem(about, format!("its certificate is not valid: {error}"), advice);
    }
}
