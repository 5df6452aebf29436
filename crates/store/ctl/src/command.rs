//! Runs a command line: finds the command, parses its flags, runs it and prints its error.
//!
//! Not here: the commands (`command/` has one file for each group).

mod auth;
mod check;
mod endpoint;
mod file;
mod key;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod role;
mod save;
mod snapshot;
mod txn;
mod user;
mod watch;

use std::{ffi::OsString, process::ExitCode};

use crate::{
    catalog::{Answer, Catalog, Command, Context, Program, Resolved, Run},
    completion,
    failure::Failure,
    flags::Line,
    help,
    offline::Offline,
    output,
    session::{Options, Session},
};

/// Runs one command line. `arguments` lack the program's name.
pub fn main(program: Program, arguments: Vec<OsString>, offline: Offline) -> ExitCode {
    let context = Context { catalog: catalog(program), offline };
    let result = runtime().and_then(|runtime| {
        let result = runtime.block_on(run(&context, arguments));
        // Does not wait for a thread that still reads standard input.
        runtime.shutdown_background();
        result
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.text.is_empty() {
                output::error(&format!("Error: {}", failure.text));
            }
            ExitCode::from(failure.code)
        }
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Failure::error)
}

async fn run(context: &Context, arguments: Vec<OsString>) -> Result<(), Failure> {
    let catalog = context.catalog;
    let arguments = arguments.into_iter().map(|argument| {
        argument.into_string().map_err(|argument| {
            Failure::arguments(format!(
                "argument {argument:?} is not UTF-8 (a value of any bytes can be put from standard input)"
            ))
        })
    });
    let arguments = arguments.collect::<Result<Vec<String>, Failure>>()?;
    let (command, rest) = match catalog.find(&arguments)? {
        Resolved::Command(command, rest) => (command, rest),
        Resolved::Group(name) => {
            output::raw(help::group(catalog, name).as_bytes());
            return Ok(());
        }
        Resolved::Nothing => {
            Line::parse(&arguments, &[catalog.flags()])?;
            output::raw(help::program(catalog).as_bytes());
            return Ok(());
        }
    };
    let mut line = Line::parse(&rest, &[catalog.flags(), command.flags]).map_err(|failure| {
        let gap = if failure.text.ends_with('\n') { "" } else { "\n" };
        let usage = format!("Run '{} {} --help' for usage.", catalog.name(), command.name);
        Failure { text: format!("{}{gap}{usage}", failure.text), ..failure }
    })?;
    if line.has("help") {
        output::raw(help::command(catalog, command).as_bytes());
        return Ok(());
    }
    if catalog.program == Program::Etcdctl {
        line.fill_from_environment(catalog.flags(), |name| std::env::var(name).ok())?;
        if std::env::var("ETCDCTL_API").is_ok_and(|version| !matches!(version.as_str(), "" | "3")) {
            return Err(Failure::error("ETCDCTL_API: only version 3 of the API is supported"));
        }
        if line.has("debug") {
            line.print_settings(catalog.flags());
        }
    }
    match command.run {
        Run::Online(run) => run(&Session::open(Options::read(&line).await?).await?, &line).await,
        Run::Offline(run) => run(context, &line).await,
    }
}

pub(crate) fn catalog(program: Program) -> Catalog {
    let rows: &[&[Command]] = match program {
        Program::Etcdctl => &[
            HELP,
            VERSION,
            completion::COMMANDS,
            auth::COMMANDS,
            check::COMMANDS,
            endpoint::COMMANDS,
            key::COMMANDS,
            lease::COMMANDS,
            lock::COMMANDS,
            maintenance::COMMANDS,
            member::COMMANDS,
            mirror::COMMANDS,
            role::COMMANDS,
            save::COMMANDS,
            snapshot::COMMANDS,
            txn::COMMANDS,
            user::COMMANDS,
            watch::COMMANDS,
        ],
        Program::Etcdutl => &[HELP, VERSION, completion::COMMANDS, file::COMMANDS, snapshot::COMMANDS],
    };
    Catalog { program, rows }
}

const HELP: &[Command] = &[Command {
    name: "help",
    usage: "[command]",
    about: "Show a command's flags and examples",
    detail: "",
    example: "help role grant-permission",
    flags: &[],
    run: Run::Offline(show_help),
}];

const VERSION: &[Command] = &[Command {
    name: "version",
    usage: "",
    about: "Show the version of this program and of its API",
    detail: "",
    example: "version",
    flags: &[],
    run: Run::Offline(show_version),
}];

fn show_help<'a>(context: &'a Context, line: &'a Line) -> Answer<'a> {
    Box::pin(async move {
        let catalog = context.catalog;
        let text = match catalog.find(&line.words)? {
            Resolved::Nothing => help::program(catalog),
            Resolved::Group(name) => help::group(catalog, name),
            Resolved::Command(command, _) => help::command(catalog, command),
        };
        output::raw(text.as_bytes());
        Ok(())
    })
}

fn show_version<'a>(context: &'a Context, _line: &'a Line) -> Answer<'a> {
    Box::pin(async move {
        output::line(format!("{} version: {}", context.catalog.name(), env!("CARGO_PKG_VERSION")));
        output::line(format!("API version: {}", help::API_VERSION));
        Ok(())
    })
}
