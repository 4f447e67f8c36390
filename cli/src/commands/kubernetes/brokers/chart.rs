//! What `install broker` does for the brokers' chart: it reads its values, guards the clusterset, and publishes the values for members.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tombolo_install::brokers::{BrokerOptions, Installed, ValuesFile};
use tombolo_install::shell::brokers::publish_join_values;
use tombolo_install::shell::cluster::Cluster;
use tombolo_install::shell::progress::Progress;
use tombolo_wire::v1;

use crate::commands::status::group_status;
use crate::input::Input;
use crate::operator::known_brokers::address_of;
use crate::operator::{BrokerConnector, status_error};
use crate::settings::parse_yaml;

/// The largest file of values, bytes. A ConfigMap holds no more.
const VALUES_MAX_BYTES: usize = 1024 * 1024;

pub(super) fn read_values(path: &Path) -> Result<ValuesFile> {
    let input = Input::read(path, VALUES_MAX_BYTES)?;
    parse_values(&input.name, &input.bytes)
}

pub(super) fn parse_values(name: &str, bytes: &[u8]) -> Result<ValuesFile> {
    let keys = parse_yaml(bytes).map_err(|fault| fault.in_file(name))?;
    ValuesFile::new(keys.unwrap_or_default()).with_context(|| format!("{name} is invalid"))
}

/// An omitted option stays. So a revert of the values does not remove an option that has locked everyone out.
pub(super) fn report_kept_options(
    values: &ValuesFile,
    existing: &Installed,
    progress: &mut dyn Progress,
) -> Result<()> {
    for option in values.kept(&existing.known_values()?)? {
        progress.action_required(&format!(
            "the brokers keep `{option}` from an earlier run. Add it to the values, or remove it with an empty value"
        ));
    }
    Ok(())
}

/// A sync of a rebuilt hub must not create a new clusterset, which no member would trust.
pub(super) fn check_exists(trust_domain: &str, existing: &Installed) -> Result<()> {
    ensure!(
        existing.clusterset_exists(),
        "the values name the trust domain {trust_domain}, but this cluster has no brokers, so nothing was created. Restore them \
         with `tombolo install broker --context CONTEXT --from-backup FILE`. To begin a new clusterset, remove `trustDomain`"
    );
    Ok(())
}

/// `found` is that of the group.
pub(super) fn check_trust_domain(wanted: Option<&str>, found: &str) -> Result<()> {
    ensure!(
        wanted.is_none_or(|wanted| wanted == found),
        "the values name the trust domain {}, but these brokers have {found}; check the cluster and the values",
        wanted.unwrap_or_default()
    );
    Ok(())
}

/// Writes the ConfigMap with `join.brokers` and `join.root`. A broker with a DNS name is listed by that.
pub(super) async fn publish(
    cluster: &Cluster,
    options: &BrokerOptions,
    connector: &BrokerConnector,
    progress: &mut dyn Progress,
) -> Result<()> {
    let request = v1::RotateRootRequest::default();
    let status = connector.connect().await?.rotate_root(request).await;
    let root = status.map_err(|status| status_error(&status))?.into_inner().root;

    let group = group_status(connector).await?;
    let addresses = group.brokers.iter().filter_map(address_of);
    let addresses = Vec::from_iter(addresses.map(|address| address.to_string()));

    Ok(publish_join_values(cluster, options, &addresses, &root, progress).await?)
}
