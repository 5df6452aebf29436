//! Concurrent clients that write keys, and the verdict on their times.
//!
//! Not here: the number and pace of writes (check.rs).

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::{
    sync::{Mutex, mpsc},
    task::JoinSet,
};
use wire::etcdserverpb::PutRequest;

use crate::{failure::Failure, session::Session};

/// Concurrent clients, each with its own connection.
pub(super) struct Writers {
    keys: mpsc::Sender<PutRequest>,
    tasks: JoinSet<Report>,
}

impl Writers {
    pub(super) fn start(session: &Session, clients: usize) -> Result<Writers, Failure> {
        let (keys, waiting) = mpsc::channel::<PutRequest>(clients);
        let waiting = Arc::new(Mutex::new(waiting));
        let mut tasks = JoinSet::new();
        for _ in 0..clients {
            let (session, waiting) = (session.reconnected()?, waiting.clone());
            tasks.spawn(async move {
                let mut report = Report::default();
                loop {
                    let next = waiting.lock().await.recv().await;
                    let Some(put) = next else { return report };
                    let started = Instant::now();
                    match session.client.kv.clone().put(session.request(put)).await {
                        Ok(_) => report.times_s.push(started.elapsed().as_secs_f64()),
                        Err(status) => *report.errors.entry(session.failed(&status).text).or_default() += 1,
                    }
                }
            });
        }
        Ok(Writers { keys, tasks })
    }

    /// Waits until a client is free and passes it a write.
    pub(super) async fn write(&self, prefix: &str, key_bytes: usize, value_bytes: usize) {
        let mut key = prefix.as_bytes().to_vec();
        key.extend_from_slice(&rand::random::<u64>().to_be_bytes());
        key.resize(prefix.len() + key_bytes, 0);
        let value = Bytes::from(vec![0; value_bytes]);
        // The clients run until the sender is dropped.
        let _ = self.keys.send(PutRequest { key: key.into(), value, ..PutRequest::default() }).await;
    }

    pub(super) async fn finish(self) -> Report {
        drop(self.keys);
        let mut all = Report::default();
        for report in self.tasks.join_all().await {
            all.times_s.extend(report.times_s);
            for (error, count) in report.errors {
                *all.errors.entry(error).or_default() += count;
            }
        }
        all
    }
}

/// Results of the writes.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Duration of each successful write.
    times_s: Vec<f64>,
    errors: BTreeMap<String, u64>,
    pub(super) took: Duration,
}

impl Report {
    pub(super) fn error_lines(&self) -> Vec<String> {
        if self.errors.is_empty() {
            return Vec::new();
        }
        let each = self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
        std::iter::once("FAIL: too many errors".to_owned()).chain(each).collect()
    }

    /// The output of `check perf`, and whether the cluster passed.
    #[expect(clippy::cast_precision_loss, reason = "counts of writes are far below 2^52")]
    pub(super) fn verdict(&self, writes_per_s: f64) -> (Vec<String>, bool) {
        const SLOWEST_S_MAX: f64 = 0.5;
        const DEVIATION_S_MAX: f64 = 0.1;
        let count = self.times_s.len().max(1) as f64;
        let reached = self.times_s.len() as f64 / self.took.as_secs_f64().max(f64::EPSILON);
        let slowest = self.times_s.iter().copied().fold(0.0, f64::max);
        let mean = self.times_s.iter().sum::<f64>() / count;
        let deviation = (self.times_s.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / count).sqrt();
        let mut lines = self.error_lines();
        let mut passed = lines.is_empty();
        let mut judge = |good: bool, pass: String, fail: String| {
            passed &= good;
            lines.push(if good { pass } else { fail });
        };
        let shown = reached as u64 + 1;
        judge(
            reached / writes_per_s > 0.9,
            format!("PASS: Throughput is {shown} writes/s"),
            format!("FAIL: Throughput too low: {shown} writes/s"),
        );
        judge(
            slowest <= SLOWEST_S_MAX,
            format!("PASS: Slowest request took {slowest:.6}s"),
            format!("Slowest request took too long: {slowest:.6}s"),
        );
        judge(
            deviation <= DEVIATION_S_MAX,
            format!("PASS: Stddev is {deviation:.6}s"),
            format!("Stddev too high: {deviation:.6}s"),
        );
        lines.push(if passed { "PASS" } else { "FAIL" }.to_owned());
        (lines, passed)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Report};

    #[test]
    fn verdicts_have_etcdctls_texts_and_limits() {
        let mut report =
            Report { times_s: vec![0.01; 9000], took: Duration::from_secs(60), ..Report::default() };
        let (lines, passed) = report.verdict(150.0);
        assert!(passed);
        assert_eq!(
            lines,
            [
                "PASS: Throughput is 151 writes/s",
                "PASS: Slowest request took 0.010000s",
                "PASS: Stddev is 0.000000s",
                "PASS"
            ]
        );
        report.times_s[0] = 0.7;
        report.errors.insert("no".to_owned(), 2);
        let (lines, passed) = report.verdict(1000.0);
        assert!(!passed);
        assert_eq!(
            lines[..3],
            ["FAIL: too many errors", "FAIL: ERROR(no) -> 2", "FAIL: Throughput too low: 151 writes/s"]
        );
        assert_eq!(lines[3], "Slowest request took too long: 0.700000s");
        assert_eq!(lines.last().map(String::as_str), Some("FAIL"));
    }
}
