//! `tombolo convert`: translates policies of Linkerd and SMI.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use tombolo_clusterset::Namespace;
use tombolo_traffic_tools::convert::{convert, set_missing_namespaces};

use crate::output::{print_line, warn};
use crate::policies::documents;

pub(crate) fn run(files: &[PathBuf], namespace: Option<&Namespace>) -> Result<ExitCode> {
    let mut documents = documents(files)?;
    if let Some(namespace) = namespace {
        set_missing_namespaces(&mut documents, namespace);
    }

    let converted = convert(&documents);
    for note in &converted.notes {
        warn(note);
    }
    match (converted.objects.is_empty(), converted.notes.is_empty()) {
        (true, true) => bail!("the files contain no policy of Linkerd or SMI, and no Telemetry of Istio"),
        (true, false) => bail!("nothing could be translated"),
        (false, _) => {}
    }
    let objects = converted.objects.iter();
    let texts = objects
        .map(serde_saphyr::to_string)
        .collect::<Result<Vec<_>, _>>();
    print_line(texts.context("cannot write YAML")?.join("---\n").trim_end())?;
    Ok(match converted.notes.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
