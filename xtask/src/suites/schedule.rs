//! Decides which jobs run side by side.

use std::sync::mpsc;

use anyhow::Result;

use super::table::Job;

/// Starts each job as soon as its requirements have passed and it fits beside the running ones. Earlier jobs go first.
/// Returns the jobs that could not start because a requirement failed.
pub(super) fn run<'a, T: Send>(
    jobs: &[&'a Job],
    cpus: f64,
    run_job: impl Fn(&Job) -> Result<T> + Sync,
    mut report: impl FnMut(&'a Job, Result<T>),
) -> Vec<&'a Job> {
    let mut waiting = jobs.to_vec();
    let (mut running, mut passed) = (Vec::new(), Vec::new());
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        loop {
            waiting.retain(|&job| {
                let starts = job.needs.iter().all(|need| passed.contains(&need)) && fits(job, &running, cpus);
                if starts {
                    running.push(job);
                    let (sender, run_job) = (&sender, &run_job);
                    scope.spawn(move || sender.send((job, run_job(job))).is_ok());
                }
                !starts
            });
            if running.is_empty() {
                break;
            }

            let Ok((job, result)) = results.recv() else { break };
            running.retain(|other| other.name != job.name);
            passed.extend(result.is_ok().then_some(&job.name));
            report(job, result);
        }
    });
    waiting
}

/// A job that wants more processors than there are gets all of them.
fn fits(job: &Job, running: &[&Job], cpus: f64) -> bool {
    const ROUNDING: f64 = 1e-6;
    let busy: f64 = running.iter().chain([&job]).map(|job| job.cpus.min(cpus)).sum();
    busy <= cpus + ROUNDING && (job.queue.is_none() || running.iter().all(|other| other.queue != job.queue))
}
