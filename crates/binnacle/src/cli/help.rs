//! The layout of `--help`: commands grouped by purpose, and examples under each command.
//!
//! clap has only one heading for subcommands, so the overview is rendered here. Not here: the descriptions of commands
//! and flags (cli.rs).

use clap::{Command, CommandFactory as _};

use super::Cli;

const QUICK_START: &str = "\
Start here:
  binnacle up --nodes 3       Start a cluster with three simulated nodes
  binnacle up -- COMMAND      Run a command against a temporary cluster
  binnacle store              Start only the etcd-compatible store
  binnacle help up            Show the flags and examples of a command";

/// The headings of the overview, with their commands. Every command must be in exactly one group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Local clusters", &["up", "local-cluster", "down", "list", "kubeconfig", "route"]),
    ("Cluster management", &["member", "node", "node-config", "rotate"]),
    ("Inspection and troubleshooting", &["doctor", "explain", "top", "status-page"]),
    ("Backup and recovery", &["backup", "history", "undelete", "revert", "recover"]),
    ("Drop-in replacements", &["store", "ctl", "utl", "apiserver", "scheduler", "controllers"]),
    ("Other commands", &["version", "completion", "manual", "help"]),
];

/// Paragraphs of a comment and a command line. Each is shown under the command that it runs.
const EXAMPLES: &str = include_str!("examples.txt");

/// Builds the parser with its complete help.
pub(crate) fn build_command() -> Command {
    let command = Cli::command().mut_subcommands(|command| add_examples(command, "binnacle"));
    let overview = render_overview(&command);
    let options = render_heading(&command, "Options");
    command.help_template(format!(
        "{{about-with-newline}}\n{QUICK_START}\n\n{{usage-heading}} {{usage}}\n\n{overview}\n\n{options}\n{{options}}"
    ))
}

fn render_heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

fn render_overview(root: &Command) -> String {
    let style = root.get_styles().get_literal();
    let render_row = |name: &&str| {
        // clap adds `help` only when it parses.
        let about = root.find_subcommand(name).and_then(Command::get_about);
        let about =
            about.map_or_else(|| "Show the flags and examples of a command".to_owned(), ToString::to_string);
        format!("  {style}{name:13}{style:#}  {about}")
    };
    let groups = GROUPS.iter().map(|(title, names)| {
        let rows: Vec<String> = names.iter().map(render_row).collect();
        format!("{}\n{}", render_heading(root, title), rows.join("\n"))
    });
    groups.collect::<Vec<_>>().join("\n\n")
}

/// Appends examples to the help of a command and of its subcommands. `parent` is the command line before its name.
fn add_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let runs_command = |example: &&str| {
        example.split_once(&path).is_some_and(|(_, rest)| rest.is_empty() || rest.starts_with(' '))
    };
    let examples: Vec<String> = EXAMPLES
        .trim_end()
        .split("\n\n")
        .filter(runs_command)
        .map(|example| format!("  {}", example.replace('\n', "\n  ")))
        .collect();

    let note = command.get_after_help().map(|note| format!("{note}\n\n")).unwrap_or_default();
    let text = format!("{note}{}\n{}", render_heading(&command, "Examples"), examples.join("\n\n"));
    command.after_help(text).mut_subcommands(|command| add_examples(command, &path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut root = build_command();
        root.build();
        let mut commands: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    /// Includes required and conflicting flags. tests/clients/reference.py checks the flags that other crates parse.
    #[test]
    fn every_example_parses() {
        for line in EXAMPLES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (_, arguments) = line.split_once("binnacle ").unwrap();
            let arguments = arguments.split(['|', ')']).next().unwrap().split_whitespace();
            if let Err(error) =
                build_command().try_get_matches_from(std::iter::once("binnacle").chain(arguments))
            {
                panic!("{line}: {error}");
            }
        }
    }
}
