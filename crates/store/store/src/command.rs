//! The program `etcd`: parses flags, runs one member and returns an exit code.

use std::{
    ffi::OsString,
    fs::{File, OpenOptions},
    io::{self, Write as _},
    process::ExitCode,
};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::Level;

use crate::{BootstrapError, Config, Flags, StartError, VERSION, flags, past, start_with_backup};

/// Exit codes of etcd: 2 for invalid flags, 1 for every other error.
const EXIT_FLAGS: u8 = 2;
const EXIT_FAILED: u8 = 1;

/// Settings of the log output.
#[derive(Debug)]
pub struct LogOptions {
    pub level: Level,
    pub format: LogFormat,
    /// Each line is written to all of them.
    pub outputs: Vec<LogOutput>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Json,
    /// Aligned columns, for people.
    Console,
}

#[derive(Debug)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// Opened for appending.
    File(File),
}

/// Why the log output cannot be set up.
#[derive(Debug, thiserror::Error)]
enum LogError {
    #[error("unrecognized level: {0:?}")]
    Level(String),
    #[error("unknown log format, got: {0:?}, want json or console")]
    Format(String),
    #[error("open sink {path:?}: {source}")]
    Open { path: String, source: io::Error },
    #[error("--log-outputs needs at least one output")]
    NoOutput,
}

impl LogOptions {
    fn from_flags(flags: &Flags) -> Result<LogOptions, LogError> {
        let level = flags.value("log-level");
        let format = match flags.value("log-format") {
            "json" | "" => LogFormat::Json,
            "console" => LogFormat::Console,
            other => return Err(LogError::Format(other.to_owned())),
        };
        let names = flags.value("log-outputs").split(',').map(str::trim).filter(|name| !name.is_empty());
        let outputs: Vec<LogOutput> = names.map(output).collect::<Result<_, _>>()?;
        if outputs.is_empty() {
            return Err(LogError::NoOutput);
        }
        let level = self::level(level).ok_or_else(|| LogError::Level(level.to_owned()))?;
        Ok(LogOptions { level, format, outputs })
    }
}

#[derive(Debug, thiserror::Error)]
enum TracingError {
    #[error("--distributed-tracing-sampling-rate must be between 0 and 1000000, got {0:?}")]
    Rate(String),
    #[error(transparent)]
    Export(#[from] telemetry::ExportError),
}

fn export_traces(flags: &Flags) -> Result<Option<telemetry::Exporter>, TracingError> {
    if !flags.is_on("enable-distributed-tracing") {
        return Ok(None);
    }
    let rate = flags.value("distributed-tracing-sampling-rate");
    let samples_per_million = rate.parse().ok().filter(|rate| *rate <= telemetry::SAMPLES_PER_MILLION_MAX);
    Ok(Some(telemetry::export(&telemetry::Settings {
        endpoint: flags.value("distributed-tracing-address").to_owned(),
        service_name: flags.value("distributed-tracing-service-name").to_owned(),
        instance_id: flags.value("distributed-tracing-instance-id").to_owned(),
        samples_per_million: samples_per_million.ok_or_else(|| TracingError::Rate(rate.to_owned()))?,
    })?))
}

/// systemd sends standard error to the journal.
fn output(name: &str) -> Result<LogOutput, LogError> {
    Ok(match name {
        "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
        "stdout" => LogOutput::Stdout,
        path => {
            let opened = OpenOptions::new().append(true).create(true).open(path);
            LogOutput::File(opened.map_err(|source| LogError::Open { path: path.to_owned(), source })?)
        }
    })
}

/// Runs a member until a signal stops it. `arguments` lack the program's name. `install_logging` is called once.
pub fn main(arguments: Vec<OsString>, install_logging: impl FnOnce(LogOptions)) -> ExitCode {
    // Not generic, so that it is compiled with this crate and not with the binary.
    start_and_run(arguments, Box::new(install_logging))
}

fn start_and_run(arguments: Vec<OsString>, install_logging: Box<dyn FnOnce(LogOptions) + '_>) -> ExitCode {
    let flags = match Flags::parse(arguments, std::env::vars_os()) {
        Ok(flags) => flags,
        Err(error @ flags::FlagError::Unknown(_)) => {
            return fail(EXIT_FLAGS, &format!("{error}; --help lists all flags"));
        }
        Err(error) => return fail(EXIT_FLAGS, &error),
    };
    if flags.version {
        let text = format!(
            "etcd Version: {VERSION}\nGit SHA: Not provided (Binnacle {})\nGo Version: none (Rust)\nGo OS/Arch: {}/{}\n",
            env!("CARGO_PKG_VERSION"),
            std::env::consts::OS,
            std::env::consts::ARCH
        );
        return print(&text);
    }
    if flags.help {
        return print(&flags::help());
    }
    let log = match LogOptions::from_flags(&flags) {
        Ok(log) => log,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    let backup = match past::backup_settings(&flags) {
        Ok(backup) => backup,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    let _exporter = match export_traces(&flags) {
        Ok(exporter) => exporter,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    install_logging(log);
    let config = match Config::from_flags(&flags) {
        Ok(config) => config,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    for warning in &flags.warnings {
        tracing::warn!("{warning}");
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    let code = runtime.block_on(run(config, backup));
    // Running password hashes must not delay the exit.
    runtime.shutdown_background();
    code
}

async fn run(config: Config, backup: Option<backup::Settings>) -> ExitCode {
    let signals =
        signal(SignalKind::terminate()).and_then(|term| Ok((term, signal(SignalKind::interrupt())?)));
    let (mut term, mut interrupt) = match signals {
        Ok(signals) => signals,
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    let shutdown = CancellationToken::new();
    let started = tokio::select! {
        started = start_with_backup(config, backup, shutdown.clone()) => started,
        () = next(&mut term, &mut interrupt) => return ExitCode::SUCCESS,
    };
    let store = match started {
        Ok(store) => store,
        Err(error) if is_data_unusable(&error) => return fail_for_data(&error),
        Err(error) => return fail(EXIT_FAILED, &error),
    };
    let handle = store.handle();
    let second_signal = async {
        next(&mut term, &mut interrupt).await;
        tracing::info!("signal received, stopping");
        shutdown.cancel();
        next(&mut term, &mut interrupt).await;
    };
    tokio::select! {
        ended = store.stopped() => match ended {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) if handle.has_diverged() => fail_for_data(&error),
            Err(error) => fail(EXIT_FAILED, &error),
        },
        () = second_signal => fail(EXIT_FAILED, &"second signal received, exiting at once"),
    }
}

/// Whether only another data directory lets the member start.
fn is_data_unusable(error: &StartError) -> bool {
    use replica::RestoreError;
    use replica::StartError::{
        Corrupt, Gap, Inconsistent, LogContent, Restore, StateFile, WrongCluster, WrongMember,
    };
    let (StartError::Replica(error) | StartError::Bootstrap(BootstrapError::DataDir(error))) = error else {
        return false;
    };
    match error {
        StateFile(error) | Restore(RestoreError::StateFile(error)) => error.is_damage(),
        Restore(RestoreError::Store { source, .. }) => !matches!(source, mvcc::RestoreError::Newer { .. }),
        Corrupt { .. }
        | Gap { .. }
        | Inconsistent(_)
        | LogContent(_)
        | WrongCluster { .. }
        | WrongMember { .. } => true,
        _ => false,
    }
}

/// Also logs at etcd's level `fatal`. Bitnami's start script then deletes the data directory and adds the member
/// again, so other failures must not use that level.
fn fail_for_data(error: &dyn std::fmt::Display) -> ExitCode {
    tracing::error!(level = "fatal", %error, "the member cannot use its data directory");
    fail(EXIT_FAILED, error)
}

/// Waits for SIGTERM or SIGINT.
async fn next(term: &mut Signal, interrupt: &mut Signal) {
    tokio::select! {
        _ = term.recv() => {}
        _ = interrupt.recv() => {}
    }
}

fn level(text: &str) -> Option<Level> {
    match text.to_ascii_lowercase().as_str() {
        "debug" => Some(Level::DEBUG),
        "info" | "" => Some(Level::INFO),
        "warn" | "warning" => Some(Level::WARN),
        "error" | "dpanic" | "panic" | "fatal" => Some(Level::ERROR),
        _ => None,
    }
}

/// Waits for SIGTERM or SIGINT, with handlers of its own.
pub(crate) async fn signalled() -> ExitCode {
    let signals =
        signal(SignalKind::terminate()).and_then(|term| Ok((term, signal(SignalKind::interrupt())?)));
    match signals {
        Ok((mut term, mut interrupt)) => {
            next(&mut term, &mut interrupt).await;
            ExitCode::SUCCESS
        }
        Err(error) => fail(EXIT_FAILED, &error),
    }
}

/// Prints one line on standard error.
pub(crate) fn fail(code: u8, error: &dyn std::fmt::Display) -> ExitCode {
    let line = format!("etcd: {error}").replace('\n', " ");
    // A failed write to standard error cannot be reported.
    let _ = writeln!(io::stderr(), "{line}");
    ExitCode::from(code)
}

pub(crate) fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::from(EXIT_FAILED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Result<LogOptions, String> {
        let flags = Flags::parse(line.split_whitespace().map(OsString::from), []).unwrap();
        LogOptions::from_flags(&flags).map_err(|error| error.to_string())
    }

    #[test]
    fn data_is_not_given_up_for_a_permission_or_a_newer_format() {
        use replica::StateFileError::{Checksum, Format, Io};
        let is_unusable = |error| is_data_unusable(&replica::StartError::StateFile(error).into());
        assert!(is_unusable(Checksum { path: "state".into(), key: String::new() }));
        assert!(!is_unusable(Io {
            path: "state".into(),
            source: std::io::ErrorKind::PermissionDenied.into()
        }));
        assert!(!is_unusable(Format { path: "state".into(), found: 99 }));
    }

    #[test]
    fn log_lines_go_where_the_flags_say() {
        let folder = tempfile::TempDir::new().unwrap();
        let path = folder.path().join("store.log");
        let line =
            format!("--log-outputs=stderr,stdout,{} --log-format=console --log-level=warn", path.display());
        let parsed = options(&line).unwrap();
        assert_eq!((parsed.level, parsed.format), (Level::WARN, LogFormat::Console));
        let [LogOutput::Stderr, LogOutput::Stdout, LogOutput::File(_)] = &parsed.outputs[..] else {
            panic!("{parsed:?}");
        };
        assert!(path.exists());
        for (line, text) in [
            ("--log-level=loud", "unrecognized level: \"loud\""),
            ("--log-format=xml", "unknown log format, got: \"xml\", want json or console"),
            ("--log-outputs=,", "--log-outputs needs at least one output"),
            (
                "--log-outputs=/nonexistent/a",
                "open sink \"/nonexistent/a\": No such file or directory (os error 2)",
            ),
        ] {
            assert_eq!(options(line).unwrap_err(), text);
        }
    }
}
