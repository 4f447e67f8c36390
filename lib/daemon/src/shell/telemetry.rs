//! Logging to stderr, and the build information.

use std::env;
use std::io::{self, IsTerminal};
use std::panic;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use tracing_subscriber::EnvFilter;

/// Environment variable with the log filter: `level` or `target=level,…`, as for `tracing_subscriber::EnvFilter`.
pub const FILTER_VARIABLE: &str = "TOMBOLO_LOG";

/// Environment variable with the log format: `text`, or `json` with one object per line.
pub const FORMAT_VARIABLE: &str = "TOMBOLO_LOG_FORMAT";

/// State changes and warnings, without single decisions and packets.
const DEFAULT_FILTER: &str = "info";

/// Filter for noisy libraries, unless the user sets their level. The Raft library logs about thirty lines a second
/// while a broker is down, and brokers log this themselves.
const QUIET: &str = "openraft=off";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Text,
    Json,
}

/// The role, cluster and version of this process.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Identity {
    /// `broker`, `gateway`, …
    pub role: String,
    /// The cluster; empty for brokers.
    pub cluster: String,
    /// Version of the build.
    pub version: String,
    /// The cluster again. Many collectors replace the label `cluster` with their own.
    pub member: String,
}

impl Identity {
    /// `role` of `cluster`, with the version of this build.
    pub fn new(role: &str, cluster: &str) -> Identity {
        Identity {
            role: role.to_owned(),
            cluster: cluster.to_owned(),
            member: cluster.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The filter is invalid.
    #[error(
        "{FILTER_VARIABLE}=`{filter}`: {reason}; use a level (`info`) or `target=level,…` (`info,tombolo_broker=debug`)"
    )]
    Filter {
        /// The given filter.
        filter: String,
        /// The problem.
        reason: String,
    },
    /// The format is unknown.
    #[error("{FORMAT_VARIABLE}=`{0}` is not a valid format; use `text` or `json`")]
    Format(String),
    /// Logging was set up before.
    #[error("logging is already set up; `telemetry::init` must be called once")]
    Twice,
}

/// Sets up logging to stderr, including panics, according to [`FILTER_VARIABLE`] and [`FORMAT_VARIABLE`], and writes
/// the first line. Call it once, early in `main`.
pub fn init(identity: &Identity) -> Result<(), TelemetryError> {
    let filter = filter(env::var(FILTER_VARIABLE).ok())?;
    let format = format(env::var(FORMAT_VARIABLE).ok())?;
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        // Otherwise a line that cannot be written, on a full disk or a closed pipe, would end the process.
        .log_internal_errors(false);
    let installed = match format {
        Format::Text => builder.with_ansi(io::stderr().is_terminal()).try_init(),
        Format::Json => builder.json().flatten_event(true).try_init(),
    };
    installed.map_err(|_| TelemetryError::Twice)?;
    panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string);
        tracing::error!(place, reason = panic.payload_as_str(), "panic");
    }));
    let Identity {
        role,
        cluster,
        version,
        ..
    } = identity;
    tracing::info!(role, cluster, version, "starting");
    Ok(())
}

/// A registry with `tombolo_build_info`, whose labels are those of `identity`, and with the usage of this process.
pub fn registry(identity: Identity) -> Registry {
    let mut registry = Registry::default();
    registry.register(
        "tombolo_build",
        "Role, cluster and version of this process",
        Info::new(identity),
    );
    registry.register_collector(Box::new(super::usage::Usage));
    registry
}

fn filter(given: Option<String>) -> Result<EnvFilter, TelemetryError> {
    let filter = non_empty(given).unwrap_or_else(|| DEFAULT_FILTER.to_owned());
    EnvFilter::builder()
        .parse(format!("{QUIET},{filter}"))
        .map_err(|error| TelemetryError::Filter {
            filter,
            reason: error.to_string(),
        })
}

fn format(given: Option<String>) -> Result<Format, TelemetryError> {
    match non_empty(given).as_deref() {
        None | Some("text") => Ok(Format::Text),
        Some("json") => Ok(Format::Json),
        Some(other) => Err(TelemetryError::Format(other.to_owned())),
    }
}

/// An empty variable counts as not set.
fn non_empty(given: Option<String>) -> Option<String> {
    given.filter(|given| !given.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noisy_libraries_are_logged_only_on_request() {
        for (given, expected) in [
            (None, "openraft=off,info"),
            (Some(" "), "openraft=off,info"),
            (Some("debug"), "openraft=off,debug"),
            (Some("warn,openraft=info"), "openraft=info,warn"),
        ] {
            let found = filter(given.map(str::to_owned)).unwrap();
            assert_eq!(found.to_string(), expected, "{given:?}");
        }
    }

    #[test]
    fn invalid_values_are_reported_with_their_variable() {
        let error = filter(Some("a=loud".to_owned())).unwrap_err().to_string();
        assert!(error.starts_with("TOMBOLO_LOG=`a=loud`"), "{error}");
        let error = format(Some("xml".to_owned())).unwrap_err().to_string();
        assert_eq!(
            error,
            "TOMBOLO_LOG_FORMAT=`xml` is not a valid format; use `text` or `json`"
        );
        assert_eq!(format(Some("json".to_owned())).unwrap(), Format::Json);
    }

    #[test]
    fn the_build_is_a_metric() {
        let identity = Identity {
            role: "dns".into(),
            cluster: "c1".into(),
            member: "c1".into(),
            version: "0.1.0".into(),
        };
        let registry = registry(identity);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let line = r#"tombolo_build_info{role="dns",cluster="c1",version="0.1.0",member="c1"} 1"#;
        assert!(text.contains(line), "{text}");
    }
}
