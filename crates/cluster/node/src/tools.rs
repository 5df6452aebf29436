//! Finds and calls the machine's programs.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

/// `sudo`, `su` and services leave some of these out of `PATH`.
const SYSTEM_FOLDERS: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn find(program: &str) -> Option<PathBuf> {
    folders().into_iter().map(|folder| folder.join(program)).find(|path| is_program(path))
}

pub(crate) fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Without the token, and without systemd's socket: neither is meant for another program.
pub(crate) fn command(program: &str) -> std::process::Command {
    let mut command = std::process::Command::new(find(program).unwrap_or_else(|| program.into()));
    command.env_remove(machines::token::VARIABLE).env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    if let Ok(path) = std::env::join_paths(folders()) {
        command.env("PATH", path);
    }
    command
}

/// Returns the standard output.
pub(crate) async fn call(program: &str, arguments: &[impl AsRef<OsStr>]) -> Result<String> {
    feed(program, arguments, "").await
}

/// Like `call`, with a text for the standard input.
pub(crate) async fn feed(program: &str, arguments: &[impl AsRef<OsStr>], input: &str) -> Result<String> {
    let mut command = Command::from(command(program));
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn().with_context(|| format!("cannot run {program}"))?;

    let stdin = child.stdin.take();
    let writing = async move {
        // A program that ends early says why in its status.
        drop(stdin?.write_all(input.as_bytes()).await);
        Some(())
    };
    let running = async { tokio::join!(writing, child.wait_with_output()).1 };
    let ended = tokio::time::timeout(CALL_TIMEOUT, running).await;
    let output = ended.with_context(|| format!("{program} does not end"))??;

    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} failed: {}", said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn folders() -> Vec<PathBuf> {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let absolute = std::env::split_paths(&own).filter(|folder| folder.is_absolute());
    absolute.chain(SYSTEM_FOLDERS.map(PathBuf::from)).collect()
}
