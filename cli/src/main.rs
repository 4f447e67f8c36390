//! `tombolo`: one binary with the server roles and the operator's commands.
#![warn(clippy::print_stdout, clippy::print_stderr)] // `println!` panics when the pipe is closed; `output` does not.

mod args;
mod commands;
mod finding;
mod help;
mod input;
mod interrupt;
mod layout;
mod local;
mod operator;
mod output;
mod pod_dns;
mod policies;
mod roles;
mod sample;
mod settings;
mod site;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tombolo_daemon::seam::threads;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A DNS lookup cannot be cancelled, and must not delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// How often freed memory returns to the system.
const RETURN_MEMORY_EVERY: Duration = Duration::from_secs(10);

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    disable_huge_pages();

    let parsed = args::Args::try_parse().and_then(args::Args::checked);
    let args = parsed.unwrap_or_else(|error| help::complete(error, std::env::args_os()).exit());
    if cfg!(target_os = "linux") {
        raise_file_limit();
    }

    let (duty, workers) = args.command.threads();
    let runtime = match threads::runtime(duty, workers) {
        Ok(runtime) => runtime,
        Err(error) => {
            output::eprint_line(&format!("tombolo: cannot start the async runtime: {error}"));
            return ExitCode::FAILURE;
        }
    };
    runtime.spawn(return_freed_memory());
    let result = runtime.block_on(commands::run(args));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);

    match result {
        Ok(code) => code,
        Err(error) => {
            output::print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// The allocator returns memory only while it is in use. So an idle process would keep all that its last burst has needed.
async fn return_freed_memory() {
    loop {
        tokio::time::sleep(RETURN_MEMORY_EVERY).await;
        mimalloc::collect(true);
    }
}

/// With transparent huge pages, a heap of 4 MiB takes 20.
#[cfg(target_os = "linux")]
fn disable_huge_pages() {
    // A kernel that does not know this setting answers EINVAL. The user can do nothing about that.
    if let Err(error) = nix::sys::prctl::set_thp_disable(true)
        && error != nix::errno::Errno::EINVAL
    {
        output::eprint_line(&format!("tombolo: cannot turn off huge pages: {error}"));
    }
}

/// Raises the limit of open files to the hard limit. The usual soft limit of 1,024 is too low for a gateway,
/// which needs one socket per port of each import and two per flow.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        output::eprint_line(&format!(
            "tombolo: cannot raise the limit of open files above {:?}: {error}",
            limit.current
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_limit_is_raised_to_the_hard_limit() {
        let limit = getrlimit(Resource::Nofile);
        let lower = Rlimit {
            current: Some(limit.maximum.map_or(1 << 20, |most| most - 1)),
            ..limit
        };
        setrlimit(Resource::Nofile, lower).unwrap();
        raise_file_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, limit.maximum);
    }
}
