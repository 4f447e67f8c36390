//! `tombolo get settings`: prints the settings of the clusterset as a file for `tombolo apply`.

use anyhow::Result;
use tombolo_clusterset::model::settings::{Setting, Settings};

use crate::args::{Format, GlobalOptions};
use crate::operator::settings::current_settings;
use crate::operator::{BrokerConnector, status_error};
use crate::output::{json, print_line};
use crate::settings::parse_yaml;

pub(crate) async fn run(target: &GlobalOptions) -> Result<()> {
    let mut client = BrokerConnector::from_target(target)?.connect().await?;
    let current = current_settings(&mut client)
        .await
        .map_err(|status| status_error(&status))?;

    // Commands accept clusters that have not joined. A file must name them.
    let listed = current.settings.iter().flat_map(Setting::listed_clusters);
    let named = listed.cloned().map(Setting::Cluster);
    let settings: Settings = current.settings.iter().cloned().chain(named).collect();
    let yaml = format!("clusterset: \"{}\"\n{}", current.clusterset, settings.to_yaml());

    if target.output != Format::Json {
        return print_line(yaml.trim_end());
    }

    let document = parse_yaml::<serde_json::Value>(yaml.as_bytes());
    print_line(&json(
        "settings",
        &document.map_err(|fault| fault.in_file("the settings"))?,
    )?)
}
