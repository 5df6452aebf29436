//! Memory, processor time and open files of this process from Linux' `/proc`, under the names of Prometheus' libraries.
//! Other systems lack them.

use std::fmt::Write as _;
use std::fs;

/// Unit of times in `/proc`. Linux reports 100 ticks per second on every machine.
const TICKS_PER_S: f64 = 100.0;

/// Lines in the text format.
pub(super) fn text() -> String {
    let mut text = String::new();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let files = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as f64);
    for (name, kind, help, value) in [
        ("process_resident_memory_bytes", "gauge", "Resident memory.", resident_bytes(&status)),
        ("process_cpu_seconds_total", "counter", "Processor time.", used_s(&stat)),
        ("process_open_fds", "gauge", "Open files.", files),
    ] {
        if let Some(value) = value {
            let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
        }
    }
    text
}

fn resident_bytes(status: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: f64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kilobytes * 1024.0)
}

/// User and system time: the fields 14 and 15. The second field is a name in parentheses with any characters.
fn used_s(stat: &str) -> Option<f64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_proc_are_parsed() {
        assert_eq!(used_s("7 (a ) b) S 1 7 7 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 4 0 12345 6 7"), Some(2.0));
        assert_eq!(used_s("7 (a) S 1"), None);
        assert_eq!(resident_bytes("Name:\ta\nVmRSS:\t    12 kB\n"), Some(12_288.0));
    }
}
