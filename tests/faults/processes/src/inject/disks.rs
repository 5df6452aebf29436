//! Disk faults in system calls: a tracer makes reads, writes and fdatasync fail or wait, or kills the process there.
//!
//! The effect is counted from the tracer's output. Not here: faults of whole disks (crate::disk).

use std::path::Path;

use anyhow::Result;
use rand::Rng as _;

use super::{Injector, Undo};
use crate::schedule::Kind;

impl Injector<'_> {
    /// Restarts the member under a tracer that makes a system call fail.
    pub(super) fn trace(&mut self, kind: Kind, member: usize) -> Result<(u64, String, Undo)> {
        self.hold(&[member]);
        let calls = self.random.random_range(2..15);
        let (inject, said) = match kind {
            Kind::SyncError => (format!("fdatasync:error=EIO:when={calls}"), "INJECTED"),
            // pread64 and pwrite64 are used only for files.
            Kind::ReadError => (format!("pread64:error=EIO:when={calls}"), "INJECTED"),
            Kind::WriteError => (format!("pwrite64:error=ENOSPC:when={calls}"), "INJECTED"),
            Kind::SlowSync => ("fdatasync:delay_enter=300000:when=2+2".to_owned(), "DELAYED"),
            _ => (format!("fdatasync:signal=SIGKILL:when={calls}"), "killed by SIGKILL"),
        };
        let output = self.cluster.dir.path().join(format!("trace-{}", self.shared.now_ns()));
        self.kill(member)?;
        let call = inject.split(':').next().unwrap_or_default();
        self.cluster.wrap(member, tracer(&output, call, &inject));
        if kind != Kind::SlowSync {
            self.traced.insert(member);
        }
        self.restart(member)?;
        Ok((0, inject, Undo::Untrace(output, said)))
    }
}

/// The tracer detaches (`strace -D`), so that the harness stays the parent of the member.
pub fn tracer(output: &Path, calls: &str, inject: &str) -> Vec<String> {
    let output = output.display().to_string();
    let (trace, inject) = (format!("trace={calls}"), format!("inject={inject}"));
    ["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", &output, "-e", &trace, "-e", &inject]
        .map(str::to_owned)
        .to_vec()
}
