//! Metrics of this process.

/// Processor time and memory from Linux' /proc, under the names of Prometheus' libraries.
pub(crate) fn metrics() -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the name in parentheses. It may contain any character.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let field =
        |number: usize| fields.get(number - 3).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0);
    let system = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let booted = system.lines().find_map(|line| line.strip_prefix("btime "));
    let booted_s: f64 = booted.and_then(|text| text.trim().parse().ok()).unwrap_or(0.0);
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let mut page = String::new();
    for (name, kind, help, value) in [
        ("process_cpu_seconds_total", "counter", "Processor time.", (field(14) + field(15)) / 100.0),
        ("process_resident_memory_bytes", "gauge", "Resident memory.", field(24) * 4096.0),
        (
            "process_start_time_seconds",
            "gauge",
            "Start, in seconds since 1970.",
            booted_s + field(22) / 100.0,
        ),
        ("process_open_fds", "gauge", "Open files.", f64::from(u32::try_from(files).unwrap_or(u32::MAX))),
    ] {
        page.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n"));
    }
    page
}
