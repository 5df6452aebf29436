//! Makes the packages: a Debian package, a tar archive with the same files, and a container image.
//!
//! Needs no container engine or packaging tools. The program writes its own completion scripts and manual pages. The
//! same program, time and maintainer give the same bytes. Not here: files that users configure (`xtask/packaging`).

mod build;
mod deb;
mod image;
mod licences;
mod program;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use self::program::Program;
use self::tree::Tree;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Program to pack, also of the other architecture. Without it, cargo builds one with the profile `dist`
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Build the program twice, and measure in between which code matters. It is smaller in memory and faster then.
    /// Needs `llvm-profdata` of the compiler's LLVM version, from `rustup component add llvm-tools` or on the PATH
    #[arg(long, conflicts_with = "binary")]
    profile_guided: bool,
    /// Folder for the packages; existing packages in it are replaced
    #[arg(long, default_value = "target/packages")]
    out: PathBuf,
    /// From 1 (fast) to 9 (small)
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=9))]
    compression: u32,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Names under which the program replaces another one.
const NAMES: [&str; 6] =
    ["etcd", "etcdctl", "etcdutl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let root = &std::env::current_dir().context("cannot tell the current folder")?;
    ensure!(root.join("xtask").is_dir(), "run it in the folder that has xtask/");
    let binary = match &arguments.binary {
        Some(binary) => binary.clone(),
        None if arguments.profile_guided => build::profile_guided(root)?,
        None => build::plain(root)?,
    };
    let program = Program::read(&binary)?;
    report(&binary, program.bytes.len());
    let copyright = licences::collect(root, program.target())?;
    let time_s = time_s(root);

    let mut files = Tree::default();
    files.file("usr/bin/binnacle", 0o755, program.bytes.clone());
    for name in NAMES {
        files.link(&format!("usr/lib/binnacle/{name}"), "../../bin/binnacle");
    }
    for (shell, path) in [
        ("bash", "usr/share/bash-completion/completions/binnacle"),
        ("zsh", "usr/share/zsh/vendor-completions/_binnacle"),
        ("fish", "usr/share/fish/vendor_completions.d/binnacle.fish"),
        ("powershell", "usr/share/binnacle/completion.ps1"),
    ] {
        files.file(path, 0o644, program.output(&["completion", shell])?);
    }
    for (name, page) in program.manual()? {
        files.file(&format!("usr/share/man/man1/{name}"), 0o644, page);
    }
    files.file("usr/share/doc/binnacle/copyright", 0o644, copyright.clone());
    files.file("usr/share/doc/binnacle/NOTICE", 0o644, fs::read(root.join("NOTICE"))?);
    for (path, text) in deb::CONFIGURATION {
        files.file(path, 0o644, text.into());
    }

    fs::create_dir_all(&arguments.out)
        .with_context(|| format!("cannot create {}", arguments.out.display()))?;
    let archive = files.archive(time_s, arguments.compression)?;
    let architecture = program.architecture();
    let write = |name: String, content: &[u8]| {
        let path = arguments.out.join(name);
        fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
        report(&path, content.len());
        anyhow::Ok(())
    };
    let package = deb::package(&program, &files, &archive, time_s)?;
    write(format!("binnacle-{VERSION}-{architecture}.tar.gz"), &archive.bytes)?;
    write(format!("binnacle_{VERSION}_{architecture}.deb"), &package)?;
    let image = arguments.out.join("image");
    let size = image::write(&image, &program, copyright, time_s, arguments.compression)?;
    report(&image, size);
    Ok(())
}

#[expect(clippy::print_stdout, reason = "the chore's answer")]
fn report(path: &Path, bytes: usize) {
    println!("{} ({:.1} MiB)", path.display(), bytes as f64 / f64::from(1 << 20));
}

fn metadata(root: &Path, arguments: &[&str]) -> Result<Value> {
    let output = Command::new(crate::cargo())
        .args(["metadata", "--locked", "--format-version", "1"])
        .args(arguments)
        .current_dir(root)
        .output()
        .context("cannot run cargo")?;
    ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The modification time of all files: `SOURCE_DATE_EPOCH`, or the time of the commit, or 1970.
fn time_s(root: &Path) -> u64 {
    if let Some(given) = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|text| text.parse().ok()) {
        return given;
    }
    let commit = Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(root).output();
    let text = commit.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}
