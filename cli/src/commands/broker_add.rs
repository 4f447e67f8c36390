//! `tombolo broker add`: creates the certificate and the configuration of a new broker and adds it to the
//! group.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use tombolo_broker::Profile;
use tombolo_trust::shell::files::IdentityDir;
use tombolo_trust::wrap::{Kek, wrap};
use tombolo_trust::{CertificateDer, new_key_and_csr};
use tombolo_wire::v1;

use crate::args::GlobalOptions;
use crate::layout::Layout;
use crate::operator::known_brokers::remember;
use crate::operator::{BrokerConnector, certificate_and_roots, status_error};
use crate::output::{print_line, warn};

/// The new broker.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) id: u64,
    pub(crate) api: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) admin: SocketAddr,
    /// Path of the key-encryption key that all brokers share.
    pub(crate) kek: PathBuf,
    /// Folder to write to.
    pub(crate) out: PathBuf,
}

/// The text of a `broker.toml` with the data directory `data` next to it.
pub(crate) fn config_text(
    id: u64,
    api: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
    bootstrap: bool,
    profile: Profile,
) -> String {
    let first = if bootstrap {
        "bootstrap = true        # creates the clusterset when data_dir is empty\nclusterset = \"demo\"\n"
    } else {
        ""
    };
    format!(
        "id = {id}\n{first}api = \"{api}\"\npeer = \"{peer}\"\nadmin = \"{admin}\"\ndata_dir = \"data\"\nprofile = \"{}\"\n",
        profile.as_str()
    )
}

pub(crate) async fn run(
    target: &GlobalOptions,
    id: u64,
    api: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
    kek: Option<PathBuf>,
    out: PathBuf,
) -> Result<()> {
    let connector = BrokerConnector::from_target(target)?;
    let kek = kek.unwrap_or_else(|| Layout::new(&target.data_dir).kek());
    add(
        &connector,
        &Request {
            id,
            api,
            peer,
            admin,
            kek,
            out: out.clone(),
        },
    )
    .await?;
    print_line(&format!(
        "broker {id} is added to the group; start it with: tombolo broker --config {}",
        out.join("broker.toml").display()
    ))
}

/// Writes the broker's folder and adds the broker to the group. After a failure, it can be repeated with the
/// same folder.
pub(crate) async fn add(connector: &BrokerConnector, request: &Request) -> Result<()> {
    let Request {
        id,
        api,
        peer,
        admin,
        kek,
        out,
    } = request;
    let config = out.join("broker.toml");
    if config.exists() {
        bail!("{} already exists; broker ids cannot be reused", config.display());
    }
    let kek_bytes = std::fs::read(kek).with_context(|| {
        format!(
            "cannot read the key-encryption key {}; pass the kek file of a running broker with --kek",
            kek.display()
        )
    })?;
    let kek_proof = Kek::from_file_contents(&kek_bytes)
        .and_then(|key| wrap(&[], &key, rand::random()))
        .with_context(|| format!("{} is no key-encryption key", kek.display()))?;

    let mut client = connector.connect().await?;
    let group = client.group_status(v1::GroupStatusRequest {}).await;
    let profile = match group.map_err(|status| status_error(&status))?.into_inner().health {
        Some(health) if health.profile == Profile::Wan.as_str() => Profile::Wan,
        _ => Profile::Lan,
    };

    let (key, csr) = new_key_and_csr()?;
    let reply = client
        .issue_certificate(v1::IssueCertificateRequest {
            subject: format!("broker/{id}"),
            csr: csr.to_vec().into(),
        })
        .await
        .map_err(|status| status_error(&status))?
        .into_inner();
    let (leaf, roots) = certificate_and_roots(reply)?;
    let data = out.join("data");
    let identity = IdentityDir::new(data.join("identity"));
    // The chain includes the root, because a joining cluster verifies the broker with the root pinned in its
    // token.
    let chain: Vec<CertificateDer<'static>> = std::iter::once(leaf).chain(roots.last().cloned()).collect();
    identity.save(&chain, &key)?;
    identity.save_roots(&roots)?;
    write_secret(&data.join("kek"), &kek_bytes)?;
    let admitted = v1::AddBrokerRequest {
        id: *id,
        api_address: api.to_string(),
        peer_address: peer.to_string(),
        kek_proof: kek_proof.into(),
    };
    client
        .add_broker(admitted)
        .await
        .map_err(|status| status_error(&status))?;
    std::fs::write(&config, config_text(*id, *api, *peer, *admin, false, profile))
        .with_context(|| format!("cannot write {}", config.display()))?;

    // Commands must find the new broker when the earlier ones are lost.
    match client.group_status(v1::GroupStatusRequest {}).await {
        Ok(group) => remember(&connector.identity, group.get_ref()),
        Err(status) => warn(&format!(
            "cannot store the new broker's address: {}; `tombolo status` does that",
            status.message()
        )),
    }
    Ok(())
}

/// Writes a file with mode 0600.
fn write_secret(path: &std::path::Path, bytes: &[u8]) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let file = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path);
    file.and_then(|mut file| file.write_all(bytes))
        .with_context(|| format!("cannot write {}", path.display()))
}
