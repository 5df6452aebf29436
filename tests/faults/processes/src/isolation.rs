//! Runs the harness in its own process, mount and network namespaces.
//!
//! Invariant: everything that a run creates (members, tracers, links, rules, mounts, loop devices) ends with its
//! process tree, even after a panic, Ctrl-C or SIGKILL, and is invisible outside. Control groups (`groups`) are the
//! only exception. Without root or the required tools, the harness reports what is missing and continues with the
//! remaining faults.

use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use crate::delay;
use crate::disk;
use crate::groups;
use crate::inject::can_fake_time;
use crate::schedule::Capability;

/// Environment variable that marks the harness inside its namespaces.
const INSIDE: &str = "FAULTS_INSIDE_NAMESPACES";
const UNSHARE: [&str; 6] = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

fn runs(command: &[&str]) -> bool {
    Command::new(command[0]).args(&command[1..]).output().is_ok_and(|output| output.status.success())
}

fn present(tool: &str) -> bool {
    ["/usr/sbin", "/usr/bin", "/sbin", "/bin"].iter().any(|dir| Path::new(dir).join(tool).exists())
}

/// Runs this program again inside new namespaces and returns its status. `None` means that this process should
/// continue: it is inside already, or namespaces are not available.
pub fn enter() -> Result<Option<ExitCode>> {
    if std::env::var_os(INSIDE).is_some() {
        return Ok(None);
    }
    if !rustix::process::geteuid().is_root() {
        eprintln!("not root: only faults of processes");
        return Ok(None);
    }
    let missing: Vec<&str> = ["ip", "iptables", "tc", "ss", "unshare", "nsenter", "setpriv"]
        .into_iter()
        .filter(|tool| !present(tool))
        .collect();
    if !missing.is_empty() {
        eprintln!("{missing:?} not installed: only faults of processes");
        return Ok(None);
    }
    if !runs(&[&["unshare"], &UNSHARE[..], &["ip", "link", "add", "br0", "type", "bridge"]].concat()) {
        eprintln!("this machine allows no namespaces: only faults of processes");
        return Ok(None);
    }
    let program = std::env::current_exe().context("cannot find this program")?;
    // Killing this process also kills `unshare` and everything that it started.
    let mut inside = Command::new("setpriv");
    inside.args(["--pdeathsig", "KILL", "unshare"]).args(UNSHARE).arg(program);
    inside.args(std::env::args_os().skip(1)).env(INSIDE, "1");
    // The parent-death signal is bound to the thread that started `unshare`, so everything runs on this one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(wait_for(inside))?;
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    Ok(Some(ExitCode::from(code)))
}

/// Forwards SIGINT and SIGTERM to the program inside, which thaws frozen members before it ends. `unshare` itself
/// ignores these signals.
async fn wait_for(inside: Command) -> Result<ExitStatus> {
    let mut interrupted = signal(SignalKind::interrupt())?;
    let mut terminated = signal(SignalKind::terminate())?;
    let mut unshare = tokio::process::Command::from(inside).spawn().context("cannot run setpriv")?;
    loop {
        tokio::select! {
            status = unshare.wait() => return Ok(status?),
            _ = interrupted.recv() => {}
            _ = terminated.recv() => {}
        }
        let process = unshare.id().unwrap_or_default();
        let children = std::fs::read_to_string(format!("/proc/{process}/task/{process}/children"));
        let child = children.unwrap_or_default().trim().parse().ok().and_then(Pid::from_raw);
        match child {
            // Fails if it has just ended.
            Some(child) => drop(kill_process(child, Signal::TERM)),
            None => unshare.start_kill()?,
        }
    }
}

/// Tests whether a disk image can be created and mounted.
fn can_mount() -> bool {
    let Ok(dir) = tempfile::tempdir() else { return false };
    let image = dir.path().join("image").display().to_string();
    let home = dir.path().display().to_string();
    runs(&["truncate", "-s", "16M", &image])
        && runs(&["mkfs.ext4", "-q", "-F", &image])
        && runs(&["mount", "-o", "loop", &image, &home])
        && runs(&["umount", &home])
}

/// Tests whether iptables accepts a rule with this target, on an unused chain.
fn takes_rule(target: &[&str]) -> bool {
    let iptables = ["iptables", "-w", "-t", "mangle"];
    let rule = [&iptables[..], &["-A", "PROBE", "-j"], target].concat();
    runs(&[&iptables[..], &["-N", "PROBE"]].concat())
        && runs(&rule)
        && runs(&[&iptables[..], &["-F", "PROBE"]].concat())
        && runs(&[&iptables[..], &["-X", "PROBE"]].concat())
}

/// Detects which kinds of faults this machine supports. Prints the missing ones to standard error.
pub fn capabilities() -> Vec<Capability> {
    let mut capabilities = vec![Capability::Processes];
    if std::env::var_os(INSIDE).is_none() {
        return capabilities;
    }
    capabilities.push(Capability::Namespaces);
    let mut offer = |allowed: bool, offered: Capability, without: &str| match allowed {
        true => capabilities.push(offered),
        false => eprintln!("{without}"),
    };
    offer(
        delay::is_possible() && takes_rule(&["NFQUEUE", "--queue-num", "1", "--queue-bypass"]),
        Capability::PacketQueues,
        "no packet queues for user space: no delay or reordering of packets",
    );
    offer(
        takes_rule(&["TEE", "--gateway", "127.0.0.1"]),
        Capability::PacketCopies,
        "iptables cannot copy packets: none is sent twice",
    );
    let disks = present("fallocate") && runs(&["python3", "-c", "import fcntl"]) && can_mount();
    offer(
        disks,
        Capability::Disks,
        "fallocate, python3, mkfs.ext4 or loop devices missing: no faults of disks",
    );
    offer(
        disks && disk::can_copy(),
        Capability::DiskCopies,
        "no disks, or none that can be copied (mkfs.xfs with reflink, cp --reflink): no crash images",
    );
    offer(
        runs(&["strace", "-qq", "-o", "/dev/null", "true"]),
        Capability::Strace,
        "strace not installed or not allowed: no failing calls on files",
    );
    offer(can_fake_time(), Capability::Faketime, "libfaketime not installed: no jumps or drift of clocks");
    offer(
        runs(&["unshare", "--time", "--monotonic", "1000", "true"]),
        Capability::TimeNamespaces,
        "no time namespaces: no offset of clocks",
    );
    offer(
        groups::is_possible(),
        Capability::ControlGroups,
        "no control groups of version 1 for memory, cpu and freezer: no member lacks memory or processor, or is frozen",
    );
    capabilities
}
