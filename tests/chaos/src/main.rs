//! Runs the stories one after the other, and writes the report.

mod cases;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use jiff::Timestamp;
use tombolo_chaos::outcome::{Machine, StoryResult, Verdict};
use tombolo_chaos::report::StoryRun;
use tombolo_chaos::story::{Share, Story};
use tombolo_chaos::{harness, outcome, report, source, stories};
use tombolo_lab::binaries::Binaries;
use tombolo_lab::sandbox;
use tombolo_test_support::repository;

use crate::cases::Subject;

/// Timeout of a story, without the soak. The longest one takes three minutes.
const STORY_DEADLINE: Duration = Duration::from_secs(400);

/// `stories::soak::LENGTH`.
const SOAK_MINUTES: u64 = stories::soak::LENGTH.as_secs() / 60;

#[derive(Debug, Parser)]
#[command(about = "Runs stories of failure with real processes, and checks their error budgets")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the stories
    List,
    /// Run stories, print a line for each, and write `report.json`
    Run {
        /// Names of the stories; default: all of --share
        names: Vec<String>,
        /// All stories except the soak, or the soak
        #[arg(long, value_enum, default_value_t = Share::Nightly)]
        share: Share,
        /// Folder for the report and the logs of stories that did not pass
        #[arg(long, default_value = "target/chaos")]
        out: PathBuf,
        #[command(flatten)]
        overrides: Overrides,
    },
    #[command(flatten)]
    Cases(Subject),
    /// Run one story in its own namespaces
    #[command(hide = true)]
    RunOne {
        name: String,
        #[arg(long)]
        out: PathBuf,
        #[command(flatten)]
        overrides: Overrides,
    },
}

/// How long and how heavy the stories are.
#[derive(Debug, Clone, Copy, clap::Args)]
struct Overrides {
    /// Length of the soak in minutes
    #[arg(long, default_value_t = SOAK_MINUTES)]
    soak_minutes: u64,
    /// Send this part of each story's traffic and temporary exports
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..=100))]
    traffic_percent: u8,
}

impl Overrides {
    fn to_args(self) -> Vec<String> {
        vec![
            format!("--soak-minutes={}", self.soak_minutes),
            format!("--traffic-percent={}", self.traffic_percent),
        ]
    }

    fn apply(self, mut story: Story) -> Story {
        let export_rate = &mut story.needs.export_rate;
        export_rate.every = export_rate.every * 100 / u32::from(self.traffic_percent);
        story.load = story.load.percent(self.traffic_percent);
        story
    }
}

fn main() -> Result<ExitCode> {
    match Args::parse().command {
        Command::List => {
            for story in stories::all() {
                println!(
                    "{:<26} {:<8} {}",
                    story.name,
                    format!("{:?}", story.share).to_lowercase(),
                    story.title
                );
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Run {
            names,
            share,
            out,
            overrides,
        } => run(&chosen(&names, share)?, &repository().join(out), overrides),
        Command::Cases(subject) => cases::run(&subject),
        Command::RunOne { name, out, overrides } => run_one(&name, &out, overrides),
    }
}

fn chosen(names: &[String], share: Share) -> Result<Vec<&'static Story>> {
    if names.is_empty() {
        return Ok(stories::all().filter(|story| story.share == share).collect());
    }
    let story =
        |name: &String| stories::named(name).with_context(|| format!("no story `{name}`; see `list`"));
    names.iter().map(story).collect()
}

/// Runs each story in its own process and namespaces.
#[tokio::main(flavor = "current_thread")]
async fn run(stories: &[&Story], out: &Path, overrides: Overrides) -> Result<ExitCode> {
    let binaries = Binaries::from_environment()?;
    let own = std::env::current_exe().context("cannot find this program")?;
    let commit = source::commit(&[binaries.current().to_owned(), own])?;
    println!(
        "{} stories of {commit}, with {}",
        stories.len(),
        binaries.describe()
    );
    let mut all_well = true;
    let mut finished = Vec::new();
    for story in stories {
        let folder = out.join(story.name);
        let run = run_in_process(story, &folder, &commit, overrides).await?;
        println!("{}", run.outcome.line());
        all_well &= run.outcome.verdict == Verdict::Passed;
        report::keep(&folder, &run)?;
        finished.push(story.name);
        // Different trees with uncommitted changes have the same name, so only show the stories of this run.
        let is_shown = |story: &&Story| !commit.ends_with(source::DIRTY) || finished.contains(&story.name);
        report::write(out, stories::all().filter(is_shown), &commit)?;
    }
    println!("{}", out.join("report.json").display());
    Ok(if all_well {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Runs a story in its own process and namespaces. `folder` gets its files.
async fn run_in_process(
    story: &Story,
    folder: &Path,
    commit: &str,
    overrides: Overrides,
) -> Result<StoryRun> {
    if folder.exists() {
        std::fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let folder_text = folder.to_string_lossy();
    let override_args = overrides.to_args();
    let mut args = vec!["run-one", story.name, "--out", &folder_text];
    args.extend(override_args.iter().map(String::as_str));
    let soak = if story.share == Share::Soak {
        minutes(overrides.soak_minutes)
    } else {
        Duration::ZERO
    };
    let at = Timestamp::from_second(Timestamp::now().as_second())?.to_string();
    let began = Instant::now();
    let load_before = outcome::load_average();
    let outcome = match sandbox::run(&args, STORY_DEADLINE + soak).await? {
        None => report::saved(folder)?,
        // The other stories still run.
        Some(why) => StoryResult {
            why: vec![format!("the story {why}")],
            ..StoryResult::failed(story, began.elapsed(), Machine::now(load_before))
        },
    };
    Ok(StoryRun {
        at,
        commit: commit.to_owned(),
        outcome,
    })
}

#[tokio::main]
async fn run_one(name: &str, out: &Path, overrides: Overrides) -> Result<ExitCode> {
    sandbox::prepare()?;
    let Some(story) = stories::named(name) else {
        bail!("no story `{name}`");
    };
    let folder = tempfile::Builder::new().prefix("tombolo-chaos-").tempdir()?;
    let story = overrides.apply(*story);
    let soak_for = minutes(overrides.soak_minutes);
    let outcome = harness::run(&story, folder.path(), soak_for).await;
    if outcome.verdict != Verdict::Passed {
        report::keep_logs(&folder.path().join("logs"), out)?;
    }
    report::save(&outcome, out)?;
    Ok(ExitCode::SUCCESS)
}

fn minutes(minutes: u64) -> Duration {
    Duration::from_secs(minutes.saturating_mul(60))
}
