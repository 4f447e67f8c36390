//! Combines the options of an installation from flags and files.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tombolo_install::options::Families;
use tombolo_install::platform::Platform;
use tombolo_install::shell::survey::Survey;
use tombolo_install::values::Layers;

use crate::args::InstallFlags;

/// The options for the cluster of `survey`, with or without an installation.
pub(super) fn surveyed_layers(survey: &Survey, flags: &InstallFlags) -> Result<Layers> {
    match (&survey.foreign, &survey.stored_options) {
        (Some(foreign), _) => with_flags(foreign.layers()?, flags),
        (None, Some(stored_options)) => installed_layers(stored_options, flags, survey.platform),
        (None, None) => layers(flags, survey.platform, survey.families),
    }
}

/// The options of a new installation. Later layers override earlier ones: defaults, `platform` and `families`,
/// the files of `--values`, the flags.
pub(super) fn layers(flags: &InstallFlags, platform: Platform, families: Option<Families>) -> Result<Layers> {
    let mut layers = Layers::new(Some(platform.or_named(flags.cloud)))?;
    if let Some(families) = families {
        layers = layers.over_value(json!({ "ipFamilies": families.names() }));
    }
    with_flags(layers, flags)
}

/// The options of an existing installation, overridden by the new files and flags. Options not given keep
/// their values, including those that differ from the cloud's settings.
pub(super) fn installed_layers(
    stored_options: &str,
    flags: &InstallFlags,
    platform: Platform,
) -> Result<Layers> {
    let named = flags.cloud.map(|cloud| platform.or_named(Some(cloud)));
    with_flags(Layers::of_installation(stored_options, named)?, flags)
}

/// Adds the files of `--values` and the flags to `layers`.
fn with_flags(mut layers: Layers, flags: &InstallFlags) -> Result<Layers> {
    for file in &flags.values {
        let text =
            std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        layers = layers.over(&file.display().to_string(), &text)?;
    }
    Ok(layers.over_value(flag_values(flags)))
}

fn flag_values(flags: &InstallFlags) -> Value {
    let InstallFlags {
        values: _,
        cloud: _,
        image,
        pull_secrets,
        network,
        mesh,
        istio_kinds,
        edge,
        node_agent,
        node_mode,
    } = flags;
    let mut values = serde_json::Map::new();
    if let Some(image) = image {
        values.insert("image".into(), image.clone().into());
    }
    if !pull_secrets.is_empty() {
        values.insert("imagePullSecrets".into(), pull_secrets.clone().into());
    }
    if let Some(network) = network {
        values.insert("network".into(), network.to_string().into());
    }
    for (is_set, key) in [
        (mesh, "enabled"),
        (istio_kinds, "istioKinds"),
        (edge, "edge"),
        (node_agent, "nodeAgent"),
        (node_mode, "nodeAgent"),
        (node_mode, "nodeMode"),
    ] {
        if *is_set {
            values.entry("mesh").or_insert_with(|| json!({ "enabled": true }))[key] = true.into();
        }
    }
    Value::Object(values)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tombolo_clusterset::Label;
    use tombolo_install::cloud::Cloud;
    use tombolo_install::objects::objects;
    use tombolo_install::options::InstallOptions;

    use super::*;

    fn installed(flags: &InstallFlags, cloud: Cloud) -> InstallOptions {
        let layers = layers(flags, cloud.into(), Some(Families::V4V6)).expect("layers");
        let layers = layers.over_value(json!({ "cluster": "east" }));
        InstallOptions::new(Label::parse("tombolo-system").expect("a name"), layers).expect("options")
    }

    #[test]
    fn flags_override_files_and_files_override_detected_settings() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("values.yaml");
        fs::write(&file, "{image: from/file, ipFamilies: [IPv6], network: flat}").expect("written");
        let flags = InstallFlags {
            values: vec![file],
            image: Some("from/flag".into()),
            ..InstallFlags::default()
        };
        let options = installed(&flags, Cloud::Kind);
        assert_eq!(
            (options.image.as_str(), options.network_name()),
            ("from/flag", "flat")
        );
        assert_eq!(options.ip_families, Families::V6);
    }

    #[test]
    fn options_not_given_keep_their_values() {
        let first = InstallFlags {
            image: Some("from/flag".into()),
            network: Some(Label::parse("flat").expect("a name")),
            ..InstallFlags::default()
        };
        let stored_options = layers(&first, Cloud::Eks.into(), Some(Families::V4V6))
            .expect("layers")
            .over_value(json!({ "cluster": "east" }))
            .stored_options()
            .expect("YAML");
        let installed = |flags: &InstallFlags| {
            let layers = installed_layers(&stored_options, flags, Platform::Other).expect("layers");
            InstallOptions::new(Label::parse("tombolo-system").expect("a name"), layers).expect("options")
        };
        let same = installed(&InstallFlags::default());
        assert_eq!(
            (same.cluster.as_str(), same.image.as_str(), same.network_name()),
            ("east", "from/flag", "flat")
        );
        assert_eq!(same.ip_families, Families::V4V6);
        assert!(
            same.gateway.load_balancer_class.is_some(),
            "the settings for EKS are kept"
        );
        let other = installed(&InstallFlags {
            network: Some(Label::parse("corp").expect("a name")),
            ..InstallFlags::default()
        });
        assert_eq!(
            (other.network_name(), other.image.as_str()),
            ("corp", "from/flag")
        );
    }

    #[test]
    fn istio_kinds_imply_the_mesh_and_are_kept() {
        let options = |stored_options: &str, flags: InstallFlags| {
            let layers = installed_layers(stored_options, &flags, Platform::Other).expect("layers");
            let stored_options = layers.stored_options().expect("YAML");
            let options = InstallOptions::new(Label::parse("tombolo-system").expect("a name"), layers);
            let options = options.expect("options");
            ((options.mesh, options.istio_kinds), stored_options)
        };
        let with = |mesh, istio_kinds| InstallFlags {
            mesh,
            istio_kinds,
            ..InstallFlags::default()
        };
        let plain = "{cluster: east, image: from/file}";
        assert_eq!(options(plain, with(true, false)).0, (true, false));
        let (enabled, stored_options) = options(plain, with(false, true));
        assert_eq!(enabled, (true, true));
        assert_eq!(options(&stored_options, with(true, false)).0, (true, true));
    }

    /// The roles must be able to read the configuration that an installation writes.
    #[test]
    fn installed_configuration_is_valid_for_every_cloud() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("cluster.toml");
        for cloud in Cloud::ALL {
            let flags = InstallFlags {
                image: Some("registry.example/tombolo:1".into()),
                ..InstallFlags::default()
            };
            let all = objects(&installed(&flags, cloud)).expect("objects");
            let map = all
                .iter()
                .find(|object| object.kind == "ConfigMap")
                .expect("a ConfigMap");
            let text = map.value["data"]["cluster.toml"].as_str().expect("a file");
            fs::write(&file, text).expect("written");
            let site = crate::site::Site::load(&file).unwrap_or_else(|error| panic!("{error:#}:\n{text}"));
            assert_eq!(site.site.cluster.as_str(), "east");
            assert_eq!(site.site.data_dir.to_str(), Some("/var/lib/tombolo"));
        }
    }
}
