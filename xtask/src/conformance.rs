//! Builds what Kubernetes' end-to-end tests need, and starts `tests/kubernetes/conformance/run.py`, which runs them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::upstream::{Cache, Program};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The program to test. Default: an optimized one is built.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Only the tests that need no containers, on simulated nodes.
    #[arg(long)]
    simulated: bool,
    #[command(flatten)]
    cache: Cache,
    /// Which tests to run, and how; `-- --help` lists these options.
    #[arg(last = true)]
    options: Vec<OsString>,
}

const FOR_TESTS: &[Program] = &[Program::E2e, Program::Ginkgo, Program::Kubectl];
const FOR_NODES: &[Program] = &[
    Program::Kubelet,
    Program::KubeProxy,
    Program::Agnhost,
    Program::Pause,
    Program::SampleApiserver,
    Program::Etcd,
];

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let built =
        arguments.cache.build(&[FOR_TESTS, if arguments.simulated { &[] } else { FOR_NODES }].concat())?;
    let binary = arguments.binary.clone().map_or_else(|| build_binnacle(&root), Ok)?;
    let mut command = Command::new(root.join("tests/kubernetes/conformance/run.py"));
    command.args([binary, built.programs, built.sources]);
    command.args(arguments.simulated.then_some("--simulated")).args(&arguments.options);
    let status = command.status().context("cannot run tests/kubernetes/conformance/run.py")?;
    ensure!(status.success(), "the run failed: {status}");
    Ok(())
}

fn build_binnacle(root: &Path) -> Result<PathBuf> {
    let target = root.join("target");
    let mut cargo = Command::new(crate::cargo());
    cargo.args(["build", "--locked", "--release", "--package", "binnacle", "--target-dir"]).arg(&target);
    let status = cargo.current_dir(root).status().context("cannot run cargo")?;
    ensure!(status.success(), "cannot build binnacle: {status}");
    Ok(target.join("release/binnacle"))
}
