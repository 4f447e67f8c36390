//! Operator calls that read and apply the settings of the clusterset.

use tombolo_clusterset::model::policy::Restriction;
use tombolo_clusterset::model::settings::Setting;
use tombolo_trust::OperatorName;
use tombolo_wire::convert::{setting_messages, settings};
use tombolo_wire::v1;
use tonic::Status;

use super::OperatorService;
use crate::command::Command;
use crate::settings_plan::SettingsPlan;
use crate::shell::grpc::{invalid, refused};

impl OperatorService {
    pub(super) fn current_settings(&self) -> v1::GetSettingsReply {
        self.broker.read(|state| v1::GetSettingsReply {
            clusterset: state
                .clusterset
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            settings: setting_messages(&state.settings()),
            members: state.members.keys().map(ToString::to_string).collect(),
        })
    }

    /// Writes no settings if the state already has them. The broker must have caught up.
    pub(super) async fn apply_settings(
        &self,
        by: &OperatorName,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyReply, Status> {
        let wanted = settings(&request.settings).map_err(invalid)?;
        let restrictions = Vec::from_iter(wanted.iter().filter_map(restriction_of));
        let state = self.broker.read(Clone::clone);
        let unix_ms = self.broker.unix_ms();

        let disk = &self.broker.seams.disk;
        let planned = disk
            .blocking(move || SettingsPlan::new(&state, &wanted, unix_ms))
            .await;
        let plan = planned
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|refusal| refused(refusal.class(), refusal.to_string()))?;
        if request.dry_run {
            return Ok(plan.reply);
        }
        if plan.to_write.is_empty() {
            self.broker.settle(restrictions).await?;
            return Ok(plan.reply);
        }

        let log_index = self.broker.commit(Command::Apply(plan.to_write)).await?.log_index;
        for change in &plan.changes {
            let old = change.old_value();
            let new = &change.new;
            tracing::info!(operator = %by, setting = %new.path(), old, new = new.value(), "setting changed");
        }
        tracing::info!(operator = %by, changes = plan.changes.len(), log_index, "settings applied");
        self.broker.settle(restrictions).await?;

        Ok(v1::ApplyReply {
            log_index,
            ..plan.reply
        })
    }
}

/// The restriction that `setting` sets or clears.
fn restriction_of(setting: &Setting) -> Option<Restriction> {
    match setting {
        Setting::Exporters(namespace, _) => Some(Restriction::Reservation(namespace.clone())),
        Setting::ConfineBy(namespace, _) => Some(Restriction::Confinement(namespace.clone())),
        Setting::Importers(service, _) => Some(Restriction::ServiceGrant(service.clone())),
        Setting::Cluster(_)
        | Setting::Labels(..)
        | Setting::Weight(..)
        | Setting::Cost(..)
        | Setting::JoinHash(..) => None,
    }
}
