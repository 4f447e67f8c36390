//! The settings that new sidecars need.

use tombolo_clusterset::mesh::MESH_SERVICE;
use tombolo_clusterset::mesh::sidecar_settings::SidecarSettings;
use tombolo_clusterset::{ServiceKey, ServiceName};

use super::Reconciler;
use crate::plan::Action;

impl Reconciler {
    /// The write that updates the stored settings, if they differ.
    pub(super) fn sidecar_settings_write(&self) -> Option<Action> {
        self.allocator.as_ref()?;
        let settings = self.sidecar_settings()?;
        let is_stored = self.cache.sidecar_settings() == Some(&settings);
        (!is_stored).then(|| Action::ApplySidecarSettings(Box::new(settings)))
    }

    /// The current settings. None if the mesh is not installed, or while the roots are unknown.
    fn sidecar_settings(&self) -> Option<SidecarSettings> {
        let service = ServiceKey::new(self.config.system.clone(), ServiceName::parse(MESH_SERVICE).ok()?);
        SidecarSettings::new(
            &self.view.as_ref()?.snapshot,
            &service,
            self.cache.mesh_addresses(),
        )
    }
}
