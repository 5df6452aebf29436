//! Replays recordings against our API server, and prints how its answers differ.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

#[derive(Parser)]
#[command(about = "Replays recorded requests against our API server. BINNACLE_BIN names another program.")]
struct Arguments {
    #[arg(required = true)]
    recordings: Vec<PathBuf>,
    /// How many groups of differences are shown.
    #[arg(long, default_value_t = 60)]
    groups: usize,
    /// Write each difference, with the request and both answers, as a line of JSON into this file.
    #[arg(long)]
    details: Option<PathBuf>,
    /// Seconds that a case may wait for a cache or a controller.
    #[arg(long, default_value_t = 3)]
    patience: u64,
}

#[expect(clippy::print_stdout, reason = "the report is the output")]
fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let report = upstream::check(&arguments.recordings, Duration::from_secs(arguments.patience))?;
    print!("{}", report.summary(arguments.groups)?);
    report.gone.iter().for_each(|name| println!("listed, but not found: {name}"));
    if let Some(path) = &arguments.details {
        std::fs::write(path, report.details())?;
    }
    Ok(if report.has_unlisted() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
