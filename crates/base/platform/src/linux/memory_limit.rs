//! The memory that the machine and the process's control groups allow.

use std::path::Path;

pub fn memory_limit_bytes() -> Option<usize> {
    memory_bytes(|path| std::fs::read_to_string(path).ok())
}

fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let installed = read(Path::new("/proc/meminfo")).and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.trim().strip_suffix(" kB")?.parse::<usize>().ok()?.checked_mul(1024)
    });
    let mut limits: Vec<usize> = installed.into_iter().collect();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // The limits of all parents apply. In a container, the root may be the container's own group.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = read(&Path::new(root).join(group).join(file));
            limits.extend(limit.and_then(|text| text.trim().parse::<usize>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_control_groups_counts() {
        let machine = ("/proc/meminfo", "MemTotal:        8 kB\nMemFree: 1 kB\n");
        let (new, old) = (("/proc/self/cgroup", "0::/a/b\n"), ("/proc/self/cgroup", "4:memory:/a\n0::/\n"));
        let unlimited = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(memory_bytes(|_| None), None);
        for (files, expected) in [
            (vec![machine, new, unlimited], 8192),
            (vec![machine, new, unlimited, ("/sys/fs/cgroup/a/memory.max", "5000\n")], 5000),
            (vec![machine, new, ("/sys/fs/cgroup/memory.max", "4000\n")], 4000),
            (vec![machine, old, ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "3000\n")], 3000),
            (vec![machine, old, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9000\n")], 8192),
        ] {
            let read = |path: &Path| {
                files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
            };
            assert_eq!(memory_bytes(read), Some(expected), "{files:?}");
        }
    }
}
