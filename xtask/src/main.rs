//! Maintenance commands that are too long for a shell script: `cargo run -p xtask -- <command>`.
//!
//! A command writes only to the paths in its arguments or to their documented defaults. Nothing here is part of the
//! product.

mod conformance;
mod dist;
mod figures;
mod schema;
mod soak;
mod suites;
mod upstream;
mod zoo;

use std::ffi::OsString;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(about = "Chores of this repository")]
struct Arguments {
    #[command(subcommand)]
    chore: Chore,
}

#[derive(Subcommand)]
enum Chore {
    /// Runs the suites that every change must pass: lints, the tests, real clients, short faults.
    Ci(suites::Arguments),
    /// Runs Kubernetes' end-to-end tests against `binnacle up`, with two real nodes in namespaces of this machine.
    Conformance(conformance::Arguments),
    /// Runs the long suites: upgrades, etcd's own tests, faults, load, packages, planted bugs. Fails on any finding.
    Deep(suites::Arguments),
    /// Writes the descriptions of Kubernetes' types, for the OpenAPI documents.
    Descriptions(schema::descriptions::Arguments),
    /// Makes the packages: a Debian package, a tar archive, and a container image.
    Dist(dist::Arguments),
    /// Writes the table of enumerated fields from Go's types.
    Enums(schema::enums::Arguments),
    /// Writes the tables of figures in the READMEs from the results of runs.
    Figures(figures::Arguments),
    /// Writes the table of built-in types from the OpenAPI definitions, the protobuf sources and Go's types.
    Schema(schema::Arguments),
    /// Runs fault tests for hours, until the first violation.
    Soak(soak::Arguments),
    /// Builds Kubernetes' own programs, to compare with, and prints their folder.
    Upstream(upstream::Arguments),
    /// Plants bugs, one per process. The simulation and the crash suites must find each of them.
    Zoo(zoo::Arguments),
}

/// The cargo that runs or built this program.
fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| env!("CARGO").into())
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().chore {
        Chore::Ci(arguments) => suites::run(suites::Tier::Ci, &arguments),
        Chore::Conformance(arguments) => conformance::run(&arguments),
        Chore::Deep(arguments) => suites::run(suites::Tier::Deep, &arguments),
        Chore::Descriptions(arguments) => schema::descriptions::run(&arguments),
        Chore::Dist(arguments) => dist::run(&arguments),
        Chore::Enums(arguments) => schema::enums::run(&arguments),
        Chore::Figures(arguments) => figures::run(&arguments),
        Chore::Schema(arguments) => schema::run(&arguments),
        Chore::Soak(arguments) => soak::run(&arguments),
        Chore::Upstream(arguments) => upstream::run(&arguments),
        Chore::Zoo(arguments) => zoo::run(&arguments),
    }
}
