//! `tombolo completions`: prints the script with which a shell completes commands and options.

use anyhow::Result;
use clap::{Command, CommandFactory};
use clap_complete::Shell;

use crate::args::Args;
use crate::output::print_line;

/// These commands take either an argument or a subcommand. zsh would expect the argument, and never offer the subcommands.
const WITH_BOTH: [&str; 2] = ["get", "explain"];

pub(crate) fn run(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut describe_program(), "tombolo", &mut script);
    print_line(String::from_utf8_lossy(&script).trim_end())
}

fn describe_program() -> Command {
    WITH_BOTH.into_iter().fold(Args::command(), |program, name| {
        program.mut_subcommand(name, |command| without_argument(name, &command))
    })
}

fn without_argument(name: &'static str, command: &Command) -> Command {
    let options = command.get_arguments().filter(|arg| !arg.is_positional());

    Command::new(name)
        .about(command.get_about().cloned().unwrap_or_default())
        .args(options.cloned())
        .subcommands(command.get_subcommands().cloned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &Command) {
        let has_argument = command.get_positionals().next().is_some();
        assert!(
            !(has_argument && command.has_subcommands()),
            "{}",
            command.get_name()
        );
        command.get_subcommands().for_each(check);
    }

    #[test]
    fn no_argument_hides_subcommands() {
        check(&describe_program());
        describe_program().debug_assert();
    }
}
