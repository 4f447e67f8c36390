//! Reads and applies the settings of the clusterset at a broker.

use anyhow::{Result, ensure};
use prost::Message as _;
use tombolo_broker::limits::{BATCH_MAX_BYTES, SNAPSHOT_MAX_BYTES};
use tombolo_clusterset::model::settings::Settings;
use tombolo_wire::convert::{setting_messages, settings};
use tombolo_wire::v1;
use tombolo_wire::v1::operator_client::OperatorClient;
use tonic::Status;
use tonic::transport::Channel;

use super::broker::status_error;

/// What the brokers have now.
#[derive(Debug)]
pub(crate) struct CurrentSettings {
    pub(crate) clusterset: String,
    pub(crate) settings: Settings,
    pub(crate) members: Vec<String>,
}

pub(crate) async fn current_settings(
    client: &mut OperatorClient<Channel>,
) -> Result<CurrentSettings, Status> {
    // Stored settings can be above their limit, and only an `apply` can shrink them.
    let mut client = client.clone().max_decoding_message_size(SNAPSHOT_MAX_BYTES);
    let reply = client.get_settings(v1::GetSettingsRequest {}).await?.into_inner();
    let settings = settings(&reply.settings).map_err(|invalid| {
        Status::internal(format!(
            "cannot read the brokers' settings: {invalid}; upgrade this command"
        ))
    })?;

    Ok(CurrentSettings {
        clusterset: reply.clusterset,
        settings,
        members: reply.members,
    })
}

/// Applies all of `settings`, or none.
pub(crate) async fn apply_settings(
    client: &mut OperatorClient<Channel>,
    settings: &Settings,
    dry_run: bool,
) -> Result<v1::ApplyReply> {
    let request = v1::ApplyRequest {
        settings: setting_messages(settings),
        dry_run,
    };
    ensure!(
        request.encoded_len() < BATCH_MAX_BYTES,
        "these settings take more than {} MiB with their aliases expanded; split them into several files",
        BATCH_MAX_BYTES >> 20
    );

    let reply = client.apply(request).await;
    Ok(reply.map_err(|status| status_error(&status))?.into_inner())
}
