//! Metrics of this process, under the names of Prometheus' libraries.

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::system;

pub struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    pub value: f64,
}

impl Metric {
    pub fn is_counter(&self) -> bool {
        self.name.ends_with("_total")
    }
}

pub fn metrics() -> Vec<Metric> {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    let used_s = used.tv_sec as f64 + used.tv_nsec as f64 / 1e9;
    let (resident, mapped) = system::memory_bytes().unzip();
    let (received, sent) = system::network_bytes().unzip();

    let all = [
        ("process_cpu_seconds_total", "Processor time.", Some(used_s)),
        (
            "process_start_time_seconds",
            "Start of the process, in seconds since 1970.",
            system::start_time_s(),
        ),
        ("process_resident_memory_bytes", "Resident memory.", resident),
        ("process_virtual_memory_bytes", "Virtual memory.", mapped),
        (
            "process_virtual_memory_max_bytes",
            "Virtual memory that may be used.",
            Some(limit(Resource::As) as f64),
        ),
        ("process_open_fds", "Open files.", open_files().map(|count| count as f64)),
        ("process_max_fds", "Files that may be open.", Some(open_files_max() as f64)),
        ("process_network_receive_bytes_total", "Bytes received in this network namespace.", received),
        ("process_network_transmit_bytes_total", "Bytes sent in this network namespace.", sent),
    ];
    all.into_iter().filter_map(|(name, help, value)| Some(Metric { name, help, value: value? })).collect()
}

/// In Prometheus' text format.
pub fn metrics_text() -> String {
    let mut text = String::new();
    for metric in metrics() {
        let kind = if metric.is_counter() { "counter" } else { "gauge" };
        let Metric { name, help, value } = metric;
        text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    }
    text
}

pub fn open_files() -> Option<usize> {
    std::fs::read_dir(system::OPEN_FILES).ok().map(Iterator::count)
}

pub fn open_files_max() -> u64 {
    limit(Resource::Nofile)
}

fn limit(resource: Resource) -> u64 {
    getrlimit(resource).current.unwrap_or(u64::MAX)
}
