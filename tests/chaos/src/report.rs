//! The report `report.json`, and a folder with logs for each story.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tombolo_lab::layout::put;

use crate::outcome::StoryResult;
use crate::story::Story;

const OUTCOME: &str = "outcome.json";
const RUN: &str = "told.json";

/// `report.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Version of the document. Within a version, fields are only added.
    pub version: u32,
    /// The source of the tested programs.
    pub commit: String,
    /// The stories in the order of `list`.
    pub stories: Vec<StoryRun>,
}

/// One run of a story.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoryRun {
    /// Start time (RFC 3339).
    pub at: String,
    /// The source of the tested programs, as named by `git describe`.
    pub commit: String,
    /// The outcome.
    #[serde(flatten)]
    pub outcome: StoryResult,
}

/// The source of a stored run.
#[derive(Debug, Deserialize)]
struct Source {
    commit: String,
}

/// Writes the report with the last run of each of `stories` at `commit`, from this execution or an earlier one.
pub fn write<'a>(folder: &Path, stories: impl Iterator<Item = &'a Story>, commit: &str) -> Result<()> {
    let mut runs = Vec::new();
    for story in stories {
        let path = folder.join(story.name).join(RUN);
        // Runs of other commits may have other fields.
        if path.is_file() && parsed::<Source>(&path)?.commit == commit {
            runs.push(parsed::<StoryRun>(&path)?);
        }
    }
    let report = Report {
        version: 2,
        commit: commit.to_owned(),
        stories: runs,
    };
    put(
        &folder.join("report.json"),
        &format!("{}\n", serde_json::to_string_pretty(&report)?),
    )
}

/// Stores an outcome for the parent process.
pub fn save(outcome: &StoryResult, folder: &Path) -> Result<()> {
    put(&folder.join(OUTCOME), &serde_json::to_string(outcome)?)
}

/// Reads an outcome that [`save`] has stored.
pub fn saved(folder: &Path) -> Result<StoryResult> {
    parsed(&folder.join(OUTCOME))
}

/// Stores the run of a story, for this report and later ones.
pub fn keep(folder: &Path, run: &StoryRun) -> Result<()> {
    put(&folder.join(RUN), &serde_json::to_string(run)?)
}

fn parsed<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text)
        .with_context(|| format!("{} is not a valid file of a chaos run", path.display()))
}

/// Copies the logs of a story out of its temporary folder.
pub fn keep_logs(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let path = entry?.path();
        let target = to.join(path.file_name().unwrap_or_default());
        fs::copy(&path, &target).with_context(|| format!("cannot copy {}", path.display()))?;
    }
    Ok(())
}
