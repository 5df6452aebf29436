//! Control groups (version 1): limit memory or processor time of a member, or freeze it.
//!
//! Invariants: a limit affects only its member. Dropping the value removes the group, and a later run thaws and
//! removes groups left by a killed harness. Control groups are the only resource outside of the harness's namespaces.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail};

const GROUPS: &str = "/sys/fs/cgroup";
const PREFIX: &str = "binnacle-faults-";
/// A member frozen for longer was left by a killed harness. It cannot even receive SIGKILL until it is thawed.
const FROZEN_AT_MOST: Duration = Duration::from_secs(60);
/// A group that is empty for longer was left by a killed harness.
const LEFT_BEHIND: Duration = Duration::from_secs(3600);
const MIB: u64 = 1024 * 1024;
const PERIOD_US: u64 = 100_000;
const FROZEN_WITHIN: Duration = Duration::from_secs(5);

/// The kernel's controller of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    Memory,
    Processor,
    Freezer,
}

impl Controller {
    fn dir(self) -> PathBuf {
        Path::new(GROUPS).join(match self {
            Controller::Memory => "memory",
            Controller::Processor => "cpu",
            Controller::Freezer => "freezer",
        })
    }

    /// A file that each group of this controller has.
    fn sign(self) -> &'static str {
        match self {
            Controller::Memory => "memory.limit_in_bytes",
            Controller::Processor => "cpu.cfs_quota_us",
            Controller::Freezer => "freezer.state",
        }
    }

    fn remove_left_behind(self) {
        for entry in fs::read_dir(self.dir()).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|meta| meta.modified()).ok().and_then(|at| at.elapsed().ok());
            if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
                continue;
            }
            if self == Controller::Freezer && age > Some(FROZEN_AT_MOST) {
                let _thawed = fs::write(entry.path().join("freezer.state"), "THAWED"); // fails if the group was removed meanwhile
            }
            if age > Some(LEFT_BEHIND) {
                let _removed = fs::remove_dir(entry.path()); // fails while the group has a process
            }
        }
    }
}

/// Whether groups can be created for every controller.
pub fn is_possible() -> bool {
    [Controller::Memory, Controller::Processor, Controller::Freezer].into_iter().all(|controller| {
        controller.remove_left_behind();
        Group::create(controller).is_ok_and(|group| group.dir.join(controller.sign()).exists())
    }) && Group::of_memory(64).is_ok_and(|group| group.kills().is_ok())
}

/// A control group. Dropping it moves its processes to the root group and removes it.
#[derive(Debug)]
pub struct Group {
    dir: PathBuf,
}

impl Group {
    fn create(controller: Controller) -> Result<Group> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let dir = controller.dir().join(format!("{PREFIX}{}", now.as_nanos()));
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        Ok(Group { dir })
    }

    pub fn of_memory(limit_mib: u64) -> Result<Group> {
        let group = Group::create(Controller::Memory)?;
        // Otherwise the kernel would swap instead of enforcing the limit.
        group.set("memory.swappiness", "0")?;
        group.set("memory.limit_in_bytes", &(limit_mib * MIB).to_string())?;
        Ok(group)
    }

    /// A group with `percent` of one processor.
    pub fn of_processor(percent: u64) -> Result<Group> {
        let group = Group::create(Controller::Processor)?;
        group.set("cpu.cfs_period_us", &PERIOD_US.to_string())?;
        group.set("cpu.cfs_quota_us", &(PERIOD_US * percent / 100).to_string())?;
        Ok(group)
    }

    /// A group whose processes [`freeze`](Group::freeze) suspends.
    pub fn of_freezer() -> Result<Group> {
        Group::create(Controller::Freezer)
    }

    fn set(&self, name: &str, value: &str) -> Result<()> {
        let path = self.dir.join(name);
        fs::write(&path, value).with_context(|| format!("cannot write {value} to {}", path.display()))
    }

    fn get(&self, name: &str) -> Result<String> {
        let path = self.dir.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Command prefix that runs a program in the group.
    pub fn wrapper(&self) -> Vec<String> {
        let enter = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", self.dir.display());
        ["sh", "-c", &enter, "sh"].map(str::to_owned).to_vec()
    }

    /// Moves a running process with all its threads into the group.
    pub fn take(&self, process: u32) -> Result<()> {
        self.set("cgroup.procs", &process.to_string())
    }

    /// Number of processes of the group that the kernel has killed.
    pub fn kills(&self) -> Result<u64> {
        number_after(&self.get("memory.oom_control")?, "oom_kill ")
    }

    /// Number of periods in which the group was throttled.
    pub fn denials(&self) -> Result<u64> {
        number_after(&self.get("cpu.stat")?, "nr_throttled ")
    }

    /// Freezes the group and waits until the kernel confirms it.
    pub fn freeze(&self) -> Result<()> {
        self.set("freezer.state", "FROZEN")?;
        let deadline = Instant::now() + FROZEN_WITHIN;
        while self.get("freezer.state")?.trim() != "FROZEN" {
            if Instant::now() > deadline {
                bail!("not frozen within {FROZEN_WITHIN:?}");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }
}

fn number_after(said: &str, name: &str) -> Result<u64> {
    let number = said.lines().find_map(|line| line.strip_prefix(name));
    number
        .and_then(|number| number.trim().parse().ok())
        .with_context(|| format!("the kernel does not say {name}"))
}

impl Drop for Group {
    fn drop(&mut self) {
        let _thawed = fs::write(self.dir.join("freezer.state"), "THAWED"); // only freezer groups have this file
        // A killed process leaves the group after a moment.
        for _ in 0..100 {
            for process in fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default().lines() {
                // Fails for a process that has just ended.
                let _moved = self.dir.parent().map(|parent| fs::write(parent.join("cgroup.procs"), process));
            }
            if fs::remove_dir(&self.dir).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
