//! Process faults: killed, suspended and restarted members. Also handles members that end by themselves.
//!
//! Invariants: a member that ends without a cause from a fault is a finding. Each start is recorded before the member
//! can answer requests.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::{Injector, POLL, Undo};
use crate::cluster;
use crate::record::{Finding, Injected};
use crate::schedule::Kind;
use crate::stale::ProcessStart;

/// A control plane finishes open requests before it ends, which takes seconds.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// A rolling restart waits this long for a member before it continues with the next one.
const BACK_WITHIN: Duration = Duration::from_secs(1);

/// Error messages with which a member may end if it lacks disk space or open files.
pub(super) const NO_SPACE: &str = "No space left on device";
pub(super) const NO_DESCRIPTORS: &str = "Too many open files";

/// A resource that a member lacks or lacked. It may end because of this until the given time.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissingResource {
    pub until: Instant,
    pub says: &'static str,
}

/// How a member ended after SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stopped {
    DidNotRun,
    Ended,
    /// It was killed after a timeout.
    Killed,
}

impl Injector<'_> {
    pub fn restart(&mut self, member: usize) -> Result<()> {
        if self.cluster.process_id(member).is_none() {
            // Recorded before the member can answer requests.
            let started = ProcessStart { member, at_ns: self.shared.now_ns() };
            self.shared.note("starts", &started);
            self.starts.push(started);
            self.cluster.restart(member)?;
        }
        self.processes[member].store(self.cluster.process_id(member).unwrap_or(0), Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn kill(&mut self, member: usize) -> Result<bool> {
        self.processes[member].store(0, Ordering::Relaxed);
        let _status = self.cluster.ended(member)?; // if it has ended there is nothing to kill
        self.cluster.kill(member)
    }

    /// Sends SIGTERM, and SIGKILL after a timeout.
    pub(super) async fn terminate(&mut self, member: usize) -> Result<Stopped> {
        if !self.cluster.terminate(member)? {
            return Ok(Stopped::DidNotRun);
        }
        let deadline = Instant::now() + ENDS_WITHIN;
        while self.cluster.process_id(member).is_some() && self.cluster.ended(member)?.is_none() {
            if Instant::now() > deadline {
                self.kill(member)?;
                return Ok(Stopped::Killed);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(Stopped::Ended)
    }

    /// Waits a short time for the member to answer.
    pub(super) async fn wait_for(&self, member: usize) {
        let back = Instant::now() + BACK_WITHIN;
        while Instant::now() < back && !cluster::answers(&self.cluster.client_urls[member], POLL * 2).await {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Restarts members that have ended by themselves. Those without a reason become findings.
    pub async fn supervise(&mut self) -> Result<()> {
        self.finish_replacement().await?;
        for member in 0..self.cluster.size() {
            if self.held.contains(&member) {
                continue;
            }
            if let Some(status) = self.cluster.ended(member)? {
                self.judge(member, status);
                self.restart(member)?;
            }
        }
        Ok(())
    }

    /// Checks a member that ended during a fault: it may only have ended because of that fault, and must say so in
    /// its log.
    pub(super) fn judge_end(&mut self, member: usize, record: &mut Injected) -> Result<()> {
        if let Some(status) = self.cluster.ended(member)? {
            record.evidence += &format!("; the member ended ({status})");
            self.judge(member, status);
        }
        Ok(())
    }

    /// Records a finding unless the member had a reason to end and logged it.
    fn judge(&mut self, member: usize, status: ExitStatus) {
        let log_end = last_lines(self.cluster.log(member), 20);
        let lacked = self.lacked.get(&member).copied();
        let joins = self.replaced == Some(member);
        let blameless = self.incomplete.contains(&member) || self.traced.contains(&member);
        if blameless || had_reason_to_end(lacked, joins, Instant::now(), &log_end) {
            return;
        }
        self.findings.push(Finding {
            checker: "LIV".to_owned(),
            sentence: format!(
                "m{} ended by itself ({status}) at {:.3} s; its log ends with:\n{}",
                member + 1,
                self.shared.started.elapsed().as_secs_f64(),
                last_lines(self.cluster.log(member), 3)
            ),
        });
    }

    pub(super) async fn stop_processes(
        &mut self,
        kind: Kind,
        members: &[usize],
    ) -> Result<(u64, String, Undo)> {
        self.hold(members);
        let mut effect = 0;
        let mut killed = 0;
        let mut evidence = String::new();
        for member in members.iter().copied() {
            match kind {
                Kind::Pause => {
                    self.cluster.pause(member)?;
                    let state = self.cluster.process_id(member).map(process_state);
                    effect += u64::from(state == Some('T'));
                    evidence = format!("state {state:?} in the process table");
                }
                Kind::PowerCut => {
                    evidence = self.disks.context("no disks")?.cut_power(member)?;
                    effect += 1;
                }
                Kind::RollingRestart => {
                    match self.terminate(member).await? {
                        Stopped::DidNotRun => {}
                        Stopped::Ended => effect += 1,
                        Stopped::Killed => killed += 1,
                    }
                    self.restart(member)?;
                    evidence =
                        format!("{effect} ended after SIGTERM, {killed} had to be killed; all started again");
                    self.wait_for(member).await;
                    self.held.remove(&member);
                }
                _ => {
                    effect += u64::from(self.kill(member)?);
                    evidence = "the process ended by signal 9".to_owned();
                }
            }
        }
        if kind == Kind::PowerCut {
            // Cut the power of all disks first, so that it happens to all members at once.
            for member in members.iter().copied() {
                self.kill(member)?;
            }
        }
        Ok((
            effect,
            evidence,
            match kind {
                Kind::Pause => Undo::Resume,
                Kind::PowerCut => Undo::Power,
                Kind::RollingRestart => Undo::Nothing,
                _ => Undo::Revive,
            },
        ))
    }
}

/// The state letter in the process table; T means stopped.
fn process_state(process: u32) -> char {
    // The state changes only after all threads have stopped.
    for _ in 0..50 {
        let state = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        let letter = state.rsplit(") ").next().and_then(|rest| rest.chars().next());
        if letter == Some('T') {
            return 'T';
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    '?'
}

/// Whether a member had a reason to end, which its log must also name: it `lacked` a resource recently, or it was
/// joining and reached no member of the cluster, where etcd ends too.
fn had_reason_to_end(lacked: Option<MissingResource>, joins: bool, now: Instant, log_end: &str) -> bool {
    lacked.is_some_and(|lacked| now < lacked.until && log_end.contains(lacked.says))
        || joins && log_end.contains("no peer answered")
}

fn last_lines(log: &Path, count: usize) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{MissingResource, NO_SPACE, had_reason_to_end};

    #[test]
    fn a_missing_resource_excuses_an_exit_that_names_it_for_a_limited_time() {
        let now = Instant::now();
        let later = Some(MissingResource { until: now + Duration::from_secs(1), says: NO_SPACE });
        let says = "the log failed: No space left on device (os error 28)";
        assert!(had_reason_to_end(later, false, now, says));
        assert!(!had_reason_to_end(later, true, now, "panicked at src/lib.rs"));
        assert!(
            !had_reason_to_end(later, true, now, "Too many open files (os error 24)"),
            "the excuse of another"
        );
        assert!(
            !had_reason_to_end(Some(MissingResource { until: now, says: NO_SPACE }), true, now, says),
            "the excuse stays"
        );
        assert!(!had_reason_to_end(None, false, now, says), "an excuse without a fault");
    }

    #[test]
    fn only_a_joining_member_may_end_when_no_member_answers() {
        let says = "etcd: --initial-cluster-state=existing: no peer answered: Connection refused";
        assert!(had_reason_to_end(None, true, Instant::now(), says));
        assert!(!had_reason_to_end(None, false, Instant::now(), says));
    }
}
