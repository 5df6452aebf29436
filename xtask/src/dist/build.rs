//! Builds the program that is packed. It contains no paths of this machine.
//!
//! A profile-guided build takes two passes. The program of the first one counts which code runs while `bench` loads it.
//! The second one optimizes that code more, and keeps it apart from code that never ran, so less of the program is in
//! memory. Cargo names functions alike in both passes only if they differ in nothing but `rustflags`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Loads of the first pass, as arguments of `bench`.
const LOADS: [&str; 3] = [
    "store --clients 1,64 --seconds 2 --rounds 1",
    "api --seconds 3",
    "scheduling --nodes 200 --pods 3000 --kubelets",
];
/// Keeps functions that never ran apart, and such parts of the others.
const SEPARATE: [&str; 2] =
    ["-Clink-arg=-Wl,-z,keep-text-section-prefix", "-Cllvm-args=-enable-split-machine-functions"];

pub(super) fn plain(root: &Path) -> Result<PathBuf> {
    let target = target_directory(root)?;
    program(root, &target, None, &[], &[])?;
    Ok(target.join("dist/binnacle"))
}

pub(super) fn profile_guided(root: &Path) -> Result<PathBuf> {
    let compiler = output(Command::new("rustc").arg("-vV"))?;
    let host = compiler.lines().find_map(|line| line.strip_prefix("host: "));
    let host = host.context("rustc does not tell its host")?;
    let profdata = llvm_profdata(host, llvm_major(&compiler).context("rustc does not tell its LLVM")?)?;
    let target = target_directory(root)?;
    let folder = target.join("profile-guided");
    let built = |pass: &str| folder.join(pass).join(host).join("dist/binnacle");

    program(root, &folder.join("first"), Some(host), &["-Cprofile-generate"], &[])?;
    let bench = ["build", "--locked", "--package", "bench", "--target-dir"];
    run(Command::new(crate::cargo()).args(bench).arg(&target).current_dir(root))?;
    let counts = folder.join("counts");
    if counts.exists() {
        fs::remove_dir_all(&counts).with_context(|| format!("cannot remove {}", counts.display()))?;
    }
    for load in LOADS {
        let mut bench = Command::new(target.join("debug/bench"));
        bench.args(load.split(' ')).arg("--binnacle").arg(built("first"));
        run(bench.env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
    }
    let profile = folder.join("profile");
    run(Command::new(&profdata).arg("merge").arg("--output").arg(&profile).arg(&counts))?;
    let shown = output(Command::new(&profdata).args(["show", "--all-functions", "--counts"]).arg(&profile))?;
    let order = folder.join("order");
    fs::write(&order, functions_that_ran(&shown).collect::<Vec<_>>().join("\n"))
        .with_context(|| format!("cannot write {}", order.display()))?;

    let [separate, split] = SEPARATE;
    let flags = [&format!("-Cprofile-use={}", profile.display()), separate, split];
    let order = format!("-Clink-arg=-Wl,--symbol-ordering-file={}", order.display());
    // Inlined functions are in the file, but not in the program.
    let link = [&order, "-Clink-arg=-Wl,--no-warn-symbol-ordering"];
    program(root, &folder.join("second"), Some(host), &flags, &link)?;
    Ok(built("second"))
}

/// Names of the functions that ran during the loads. The linker places them next to each other, so the kernel need not
/// load memory pages of functions that never ran. The compiler alone would mix rarely used functions with unused ones.
fn functions_that_ran(shown: &str) -> impl Iterator<Item = &str> {
    let mut name = "";
    shown.lines().filter_map(move |line| {
        if let Some(counts) = line.strip_prefix("    Block counts:") {
            return counts.contains(|digit| matches!(digit, '1'..='9')).then_some(name);
        }
        if let Some(function) = line.strip_prefix("  ").and_then(|line| line.strip_suffix(':')) {
            // A private function has its file before its name.
            name = function.rsplit(';').next().unwrap_or(function);
        }
        None
    })
}

/// With a `host`, the flags do not apply to build scripts and macros. `link` applies to the program alone.
fn program(root: &Path, target: &Path, host: Option<&str>, flags: &[&str], link: &[&str]) -> Result<()> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| std::env::home_dir().map(|home| home.join(".cargo")));
    let flags: Vec<String> = [(home.as_deref(), "/cargo"), (Some(root), "/binnacle")]
        .into_iter()
        .filter_map(|(from, to)| Some(format!("--remap-path-prefix={}={to}", from?.display())))
        .chain(flags.iter().map(|flag| (*flag).to_owned()))
        .map(|flag| format!("'{flag}'"))
        .collect();
    let mut cargo = Command::new(crate::cargo());
    cargo.args(["rustc", "--locked", "--bin", "binnacle", "--profile", "dist", "--config"]);
    cargo.arg(format!("build.rustflags=[{}]", flags.join(",")));
    cargo.args(host.map(|host| format!("--target={host}"))).arg("--target-dir").arg(target);
    run(cargo.arg("--").args(link).current_dir(root))
}

fn target_directory(root: &Path) -> Result<PathBuf> {
    let metadata: Value = super::metadata(root, &["--no-deps"])?;
    let target = metadata["target_directory"].as_str().context("cargo metadata tells no target directory")?;
    Ok(target.into())
}

/// The program that reads the counts, from rustup or from the `PATH`. Their format changes with LLVM's major version.
fn llvm_profdata(host: &str, major: u32) -> Result<PathBuf> {
    let sysroot = output(Command::new("rustc").args(["--print", "sysroot"]))?;
    let of_rustup = Path::new(sysroot.trim()).join("lib/rustlib").join(host).join("bin/llvm-profdata");
    let fits = |program: &PathBuf| {
        output(Command::new(program).arg("--version")).is_ok_and(|text| llvm_major(&text) == Some(major))
    };
    let programs = [of_rustup, format!("llvm-profdata-{major}").into(), "llvm-profdata".into()];
    programs.into_iter().find(fits).with_context(|| {
        format!(
            "llvm-profdata of LLVM {major} is missing: run `rustup component add llvm-tools`, or put it on the PATH"
        )
    })
}

/// From the version text of rustc or of a program of LLVM.
fn llvm_major(text: &str) -> Option<u32> {
    let (_, version) = text.split_once("LLVM version")?;
    version.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

fn run(command: &mut Command) -> Result<()> {
    let name = command.get_program().display().to_string();
    let status = command.status().with_context(|| format!("cannot run {name}"))?;
    ensure!(status.success(), "{name} failed ({status})");
    Ok(())
}

fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_of_llvm_is_read_from_rustc_and_from_its_own_programs() {
        assert_eq!(llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"), Some(22));
        assert_eq!(
            llvm_major("LLVM (http://llvm.org/):\n  LLVM version 22.1.2-rust-1.95.0-stable\n"),
            Some(22)
        );
        assert_eq!(llvm_major("Debian LLVM version 19.1.7\n  Optimized build.\n"), Some(19));
        assert_eq!(llvm_major("llvm-profdata: Unknown command!"), None);
    }

    #[test]
    fn only_functions_that_ran_are_ordered() {
        let shown = "Counters:\n  \
                     _ZN4idleE:\n    Hash: 0x1\n    Counters: 2\n    Block counts: [0, 0]\n  \
                     _ZN4busyE:\n    Hash: 0x2\n    Counters: 2\n    Block counts: [0, 30]\n  \
                     store.1-cgu.0;_ZN7privateE:\n    Hash: 0x3\n    Counters: 1\n    Block counts: [1]\n\
                     Instrumentation level: IR\n";
        assert_eq!(functions_that_ran(shown).collect::<Vec<_>>(), ["_ZN4busyE", "_ZN7privateE"]);
    }
}
