//! Records histories with the real programs, and checks our controllers and scheduler against recordings.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use apimachinery::version::Release;
use clap::Parser;
use histories::Recording;
use tracing_subscriber::EnvFilter;

#[derive(Parser)]
enum Command {
    /// Generates histories on the real programs, and replaces the files of their families
    Record {
        folder: PathBuf,
        /// All by default
        families: Vec<String>,
        #[arg(long, default_value_t = 1)]
        first_seed: u64,
        /// Histories of each family
        #[arg(long, default_value_t = 8)]
        count: u64,
        /// Of Kubernetes
        #[arg(long, default_value_t = Release::DEFAULT)]
        release: Release,
    },
    /// Replays histories on our programs, and prints where they differ
    Check {
        folder: PathBuf,
        /// Families or histories, such as job or job-3; all by default
        only: Vec<String>,
        /// Runs those that differ on the real programs again, up to this many times, and keeps those runs too
        #[arg(long, default_value_t = 0)]
        again: usize,
        /// Decides our generated names and the order of our hash maps
        #[arg(long, default_value_t = 0)]
        chance: u64,
    },
    /// Replays histories on the real programs, and prints where this run, called ours, differs from their first
    Repeat {
        folder: PathBuf,
        /// Families or histories, such as job or job-3; all by default
        only: Vec<String>,
    },
}

fn read(folder: &Path, only: &[String]) -> Result<Vec<Recording>> {
    let mut runs = histories::read(folder)?;
    runs.retain(|run| only.is_empty() || only.contains(&run.name()) || only.contains(&run.family));
    Ok(runs)
}

fn main() -> Result<ExitCode> {
    tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env()).init();
    match Command::parse() {
        Command::Record { folder, families, first_seed, count, release } => {
            histories::record(&folder, &families, first_seed..=first_seed + count - 1, release)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Check { folder, mut only, again, chance } => {
            for left in (0..=again).rev() {
                let report = histories::check(&read(&folder, &only)?, chance)?;
                println!("{report}");
                only = report.failures.into_keys().collect();
                if only.is_empty() {
                    return Ok(ExitCode::SUCCESS);
                }
                if left > 0 {
                    histories::record_again(&folder, &only)?;
                }
            }
            Ok(ExitCode::FAILURE)
        }
        Command::Repeat { folder, only } => {
            let report = histories::check_upstream(&read(&folder, &only)?)?;
            println!("{report}");
            Ok(if report.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
    }
}
