//! The program to pack: its architecture, its requirements, and the texts that it prints.
//!
//! It writes its completion scripts and manual pages itself. One of the other architecture runs under qemu-user, with
//! Debian's libraries for cross-compilers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

/// Position of the architecture in the ELF header, and its values.
const MACHINE_AT: usize = 18;
const X86_64: u8 = 62;
const ARM64: u8 = 183;

pub(super) struct Program {
    path: PathBuf,
    pub(super) bytes: Vec<u8>,
    machine: u8,
}

impl Program {
    pub(super) fn read(path: &Path) -> Result<Program> {
        let path = path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?;
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(bytes.starts_with(b"\x7fELF"), "{} is no program for Linux", path.display());
        match bytes.get(MACHINE_AT).copied() {
            Some(machine @ (X86_64 | ARM64)) => Ok(Program { path, bytes, machine }),
            other => bail!("{} is for a machine that has no packages (ELF number {other:?})", path.display()),
        }
    }

    /// The name used by Debian and OCI.
    pub(super) fn architecture(&self) -> &'static str {
        if self.machine == X86_64 { "amd64" } else { "arm64" }
    }

    /// The name used by rustc.
    pub(super) fn target(&self) -> &'static str {
        if self.machine == X86_64 { "x86_64-unknown-linux-gnu" } else { "aarch64-unknown-linux-gnu" }
    }

    /// The name used by qemu and gcc, if this machine has another processor.
    fn foreign_processor(&self) -> Option<&'static str> {
        self.target().split('-').next().filter(|processor| *processor != std::env::consts::ARCH)
    }

    /// The folder in which the paths of its libraries start.
    pub(super) fn system_root(&self) -> PathBuf {
        self.foreign_processor().map_or("/".into(), |processor| format!("/usr/{processor}-linux-gnu").into())
    }

    /// `variables` are `NAME=VALUE`, and do not apply to the emulator.
    fn command(&self, variables: &[&str]) -> Command {
        let mut command = Command::new("env");
        if let Some(processor) = self.foreign_processor() {
            command.arg(format!("qemu-{processor}")).arg("-L").arg(self.system_root());
            command.args(variables.iter().flat_map(|variable| ["-E", variable]));
        } else {
            command.args(variables);
        }
        command.arg(&self.path);
        command
    }

    pub(super) fn output(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let command = format!("{} {}", self.path.display(), arguments.join(" "));
        let output = self.command(&[]).args(arguments).output();
        let output = output.with_context(|| format!("cannot run {command}"))?;
        ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    /// Names and contents of the manual pages.
    pub(super) fn manual(&self) -> Result<Vec<(String, Vec<u8>)>> {
        let folder = std::env::temp_dir().join(format!("binnacle-manual-{}", std::process::id()));
        let written = self.output(&["manual", &folder.to_string_lossy()]).and_then(|_| {
            let mut pages = Vec::new();
            for entry in fs::read_dir(&folder)? {
                let entry = entry?;
                pages.push((entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path())?));
            }
            Ok(pages)
        });
        fs::remove_dir_all(&folder).ok();
        written
    }

    /// The shared libraries that it is linked to, including the loader.
    pub(super) fn libraries(&self) -> Result<Vec<PathBuf>> {
        let output =
            self.command(&["LD_TRACE_LOADED_OBJECTS=1"]).output().context("cannot run the loader")?;
        let listed = String::from_utf8_lossy(&output.stdout);
        ensure!(
            output.status.success() && !listed.contains("not found"),
            "the libraries of {}: {listed}",
            self.path.display()
        );
        let absolute =
            |line: &str| line.split_whitespace().find(|word| word.starts_with('/')).map(PathBuf::from);
        Ok(listed.lines().filter_map(absolute).collect())
    }

    /// The minor version of glibc that it needs, for example 36 for 2.36.
    pub(super) fn glibc_minor(&self) -> u32 {
        let prefix = b"GLIBC_2.";
        let version = |at: usize| {
            let digits =
                self.bytes[at + prefix.len()..].iter().take(3).take_while(|byte| byte.is_ascii_digit());
            digits.fold(0, |number, digit| number * 10 + u32::from(digit - b'0'))
        };
        let found = self.bytes.windows(prefix.len()).enumerate().filter(|(_, window)| window == prefix);
        found.map(|(at, _)| version(at)).max().unwrap_or(0)
    }
}
