//! Reads Linux' `/proc`.

mod memory_limit;

use std::fs::read_to_string;

pub use self::memory_limit::memory_limit_bytes;

pub(crate) const OPEN_FILES: &str = "/proc/self/fd";

/// Only the hard limit applies.
pub(crate) fn files_per_process_max() -> Option<u64> {
    None
}

/// Resident and virtual.
pub(crate) fn memory_bytes() -> Option<(f64, f64)> {
    let status = read_to_string("/proc/self/status").ok()?;
    Some((number_after(&status, "VmRSS:")? * 1024.0, number_after(&status, "VmSize:")? * 1024.0))
}

/// Received and sent by the whole network namespace, as in Prometheus' library.
pub(crate) fn network_bytes() -> Option<(f64, f64)> {
    let netstat = read_to_string("/proc/self/net/netstat").ok()?;
    octets(&netstat, "InOctets").zip(octets(&netstat, "OutOctets"))
}

pub(crate) fn start_time_s() -> Option<f64> {
    let boot_s = number_after(&read_to_string("/proc/stat").ok()?, "btime")?;
    let ticks = start_ticks(&read_to_string("/proc/self/stat").ok()?)?;
    Some(boot_s + ticks / rustix::param::clock_ticks_per_second() as f64)
}

fn number_after(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// The field 22. The second field is the name in parentheses, which may contain any character.
fn start_ticks(stat: &str) -> Option<f64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(22 - 3)?.parse().ok()
}

/// The first line has the names, the next one the numbers.
fn octets(text: &str, name: &str) -> Option<f64> {
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let place = lines.next()?.split_whitespace().position(|found| found == name)?;
    lines.next()?.split_whitespace().nth(place)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_proc_are_parsed() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 4 0 12345 6 7";
        assert_eq!(start_ticks(stat), Some(12345.0));
        assert_eq!(start_ticks("7 (a) S 1"), None);
        assert_eq!(number_after("Name:\ta\nVmRSS:\t    12 kB\n", "VmRSS:"), Some(12.0));

        let netstat = "TcpExt: A\nTcpExt: 1\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 11 22\n";
        assert_eq!(octets(netstat, "OutOctets"), Some(22.0));
        assert_eq!(octets("IpExt: A\n", "InOctets"), None);
    }
}
