//! The command line. The program name or the first argument selects the part to run.
//!
//! Invariant: a failure prints one line that starts with `binnacle: ` to standard error and exits with a non-zero
//! status. Not here: the parts themselves (their own crates).

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitCode, Termination};

use clap::FromArgMatches as _;
use ctl::Program;
use tracing::Level;

use crate::cli::{Cli, Command, Member, build_command};
use crate::commands::{
    self, backup, clusters, doctor, explain, history, kubeconfig, local_cluster, manual, node_config,
    offline, recover, rotate, route, status_page, top, up,
};
use crate::logging::{self, Format};
use crate::{detach, envtest, member};

/// Names of replaced programs under which the binary can be started, and the subcommand for each.
const PROGRAM_NAMES: &[(&str, &str)] = &[
    ("etcd", "store"),
    ("kube-apiserver", "apiserver"),
    ("kube-scheduler", "scheduler"),
    ("kube-controller-manager", "controllers"),
    ("etcdctl", "ctl"),
    ("etcdutl", "utl"),
];

/// The `main` of the program `binnacle`.
pub fn main() -> ExitCode {
    // With a lower limit, the servers take fewer connections.
    drop(platform::raise_file_limit());

    let words = arguments(std::env::args_os().collect());
    let cli = parse(&words).unwrap_or_else(|error| {
        if error.use_stderr() {
            detach::refuse(&words);
        }
        error.exit()
    });
    let token = match &cli.command {
        Command::Up(options) => options.token.as_ref(),
        Command::Node(options) => options.flags.token.as_ref(),
        _ => None,
    };
    if let Some(token) = token {
        machines::token::hide(token, &words);
    }
    match cli.command {
        Command::Up(options) if detach::is_wanted(&options.lifetime.background) => block_on(detach::run()),
        Command::LocalCluster(options) if detach::is_wanted(&options.background) => block_on(detach::run()),
        Command::Down(options) => block_on(clusters::down(options)),
        Command::List(format) => exit_code(clusters::list(&format)),
        Command::Kubeconfig(options) => exit_code(kubeconfig::run(options)),
        Command::Version(format) => exit_code(clusters::version(&format)),
        Command::Up(options) => serve(up::run(*options)),
        Command::LocalCluster(options) => block_on(local_cluster::run(options)),
        Command::Explain(options) => block_on(explain::run(options)),
        Command::Route(options) => block_on(route::run(options)),
        Command::StatusPage(options) => block_on(status_page::run(options)),
        Command::Top(options) => block_on(top::run(options)),
        Command::Manual(options) => exit_code(manual::write(&options.folder)),
        Command::Completion(options) => {
            clap_complete::generate(options.shell, &mut build_command(), "binnacle", &mut std::io::stdout());
            ExitCode::SUCCESS
        }
        Command::Member(Member { action: None, process: Some(options), .. }) => {
            logging::install(Format::Json, Level::INFO);
            serve(member::run(options))
        }
        Command::Member(options) => block_on(commands::member::run(options)),
        Command::Node(options) => block_on(commands::node::run(options)),
        Command::NodeConfig(options) => block_on(node_config::run(options)),
        Command::Doctor(options) => block_on(doctor::run(options)),
        Command::Recover(options) => block_on(up::repair::recover(options)),
        Command::Backup(options) => block_on(backup::run(options)),
        Command::History(options) => block_on(history::show(options)),
        Command::Undelete(options) => block_on(history::undelete(options)),
        Command::Revert(options) => block_on(history::revert(options)),
        Command::Rotate(options) => block_on(rotate::run(options)),
        Command::Store(forwarded) if forwarded.arguments.first().is_some_and(|word| word == "restore") => {
            offline::store_restore(&forwarded.arguments[1..])
        }
        Command::Store(forwarded) if forwarded.arguments.first().is_some_and(|word| word == "gateway") => {
            let arguments = forwarded.arguments.into_iter().skip(1).collect();
            store::proxy::main(arguments, || logging::install(Format::Json, Level::INFO))
        }
        Command::Store(forwarded) if forwarded.arguments.first().is_some_and(|word| word == "recover") => {
            block_on(recover::store(&forwarded.arguments[1..]))
        }
        Command::Store(forwarded) => store::command::main(forwarded.arguments, logging::install_for_store),
        Command::Apiserver(forwarded) => match envtest::clients() {
            Ok(clients) => apiserver::command::main_with_clients(
                forwarded.arguments,
                logging::install_for_apiserver,
                clients,
            ),
            Err(error) => exit_code(Err::<(), _>(error)),
        },
        Command::Scheduler(forwarded) => {
            logging::install(Format::Json, Level::INFO);
            scheduler::command::main(forwarded.arguments)
        }
        Command::Controllers(forwarded) => {
            logging::install(Format::Json, Level::INFO);
            controllers::command::main(forwarded.arguments)
        }
        Command::Ctl(forwarded) => ctl::main(Program::Etcdctl, forwarded.arguments, offline::OFFLINE),
        Command::Utl(forwarded) => ctl::main(Program::Etcdutl, forwarded.arguments, offline::OFFLINE),
    }
}

fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let mut command = build_command();
    let matches = command.try_get_matches_from_mut(words)?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

/// Inserts the subcommand that the program's name selects.
fn arguments(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let name = arguments.first().and_then(|path| Path::new(path).file_name()).and_then(|name| name.to_str());
    if let Some((_, subcommand)) = PROGRAM_NAMES.iter().find(|(program, _)| Some(*program) == name) {
        arguments.insert(1, (*subcommand).into());
    }
    arguments
}

/// Runs a command on a single-threaded runtime and prints its error.
fn block_on(command: impl Future<Output = anyhow::Result<impl Termination>>) -> ExitCode {
    run_on(&mut tokio::runtime::Builder::new_current_thread(), command)
}

/// Like `block_on`, for a member.
fn serve(command: impl Future<Output = anyhow::Result<impl Termination>>) -> ExitCode {
    run_on(&mut member::runtime(), command)
}

fn run_on(
    builder: &mut tokio::runtime::Builder,
    command: impl Future<Output = anyhow::Result<impl Termination>>,
) -> ExitCode {
    let runtime = builder.enable_all().build();
    exit_code(runtime.map_err(Into::into).and_then(|runtime| {
        let result = runtime.block_on(command);
        runtime.shutdown_background(); // a task may still be blocked reading standard input
        result
    }))
}

/// Joins an error and its causes. Many errors already end with their cause, which is then not repeated.
fn describe(error: &anyhow::Error) -> String {
    error.chain().skip(1).fold(error.to_string(), |text, cause| {
        let cause = format!(": {cause}");
        if text.ends_with(&cause) { text } else { text + &cause }
    })
}

#[expect(clippy::print_stderr, reason = "the command's answer")]
fn exit_code(result: anyhow::Result<impl Termination>) -> ExitCode {
    match result {
        Ok(outcome) => outcome.report(),
        Err(error) => {
            eprintln!("binnacle: {}", terminal::printable_lines(&describe(&error)));
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::arguments;

    #[test]
    fn the_name_of_a_replaced_program_selects_its_part() {
        let started_as = |words: &[&str]| arguments(words.iter().map(Into::into).collect());
        assert_eq!(started_as(&["/opt/bin/etcd", "--name", "a"]), ["/opt/bin/etcd", "store", "--name", "a"]);
        assert_eq!(started_as(&["kube-apiserver"]), ["kube-apiserver", "apiserver"]);
        assert_eq!(started_as(&["target/debug/binnacle", "up"]), ["target/debug/binnacle", "up"]);
    }
}
