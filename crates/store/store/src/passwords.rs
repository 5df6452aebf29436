//! Hashes and compares passwords with bcrypt, which is slow on purpose.
//!
//! Invariants: at most one bcrypt job per processor runs, so other blocking work, such as reading the log, gets a
//! thread. The number of waiting jobs and their waiting time are bounded, and they run in order. A cancelled request
//! leaves the queue. Not here: users (auth.rs).

use std::{sync::Arc, time::Duration};

use replica::Environment;
use tokio::sync::Semaphore;

use crate::status::Refusal;

/// Most jobs that wait, and how long each may wait. One job takes about 50 ms of processor time.
const WAITING_MAX: usize = 1024;
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Passwords {
    surroundings: Environment,
    running: Arc<Semaphore>,
    waiting: Semaphore,
}

impl Passwords {
    pub(crate) fn new(surroundings: Environment) -> Passwords {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Passwords::with_limits(surroundings, processors, WAITING_MAX)
    }

    fn with_limits(surroundings: Environment, running: usize, waiting: usize) -> Passwords {
        let running = Arc::new(Semaphore::new(running));
        Passwords { surroundings, running, waiting: Semaphore::new(waiting) }
    }

    pub(crate) async fn verify(&self, password: String, hash: String) -> Result<bool, Refusal> {
        // An unreadable hash matches no password.
        self.work(move || bcrypt::verify(password, &hash).unwrap_or(false)).await
    }

    pub(crate) async fn hash(
        &self,
        password: String,
        cost: u32,
    ) -> Result<Result<String, bcrypt::BcryptError>, Refusal> {
        self.work(move || bcrypt::hash(password, cost)).await
    }

    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
        let slot = self.waiting.try_acquire().map_err(|_| Refusal::TooManyRequests)?;
        let permit = tokio::time::timeout(WAIT_MAX, self.running.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| Refusal::TooManyRequests)?.map_err(|_| Refusal::Stopped)?;
        drop(slot);
        let working = self.surroundings.blocking(move || {
            // Held until the job ends, even if the request was cancelled.
            let _permit = permit;
            work()
        });
        working.await.map_err(|_| Refusal::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn jobs_beyond_the_queue_are_refused_until_one_is_cancelled() {
        let passwords = Passwords::with_limits(Environment::system(), 1, 1);
        let (finish, finished) = mpsc::channel::<()>();
        let mut working = Box::pin(passwords.work(move || finished.recv().is_ok()));
        assert!(working.as_mut().now_or_never().is_none());
        let mut waiting = Box::pin(passwords.work(|| 2));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(passwords.work(|| 3).now_or_never(), Some(Err(Refusal::TooManyRequests)));
        drop(waiting);
        let mut waiting = Box::pin(passwords.work(|| 4));
        assert!(waiting.as_mut().now_or_never().is_none(), "the cancelled job left the queue");
        finish.send(()).unwrap();
        assert_eq!(working.await, Ok(true));
        assert_eq!(waiting.await, Ok(4));
    }

    #[tokio::test]
    async fn a_cancelled_job_keeps_its_permit_until_it_ends() {
        let passwords = Passwords::with_limits(Environment::system(), 1, 8);
        let (finish, finished) = mpsc::channel::<()>();
        let mut gone = Box::pin(passwords.work(move || finished.recv().is_ok()));
        assert!(gone.as_mut().now_or_never().is_none());
        drop(gone);
        let mut next = Box::pin(passwords.work(|| ()));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(passwords.running.available_permits(), 0);
        finish.send(()).unwrap();
        assert_eq!(next.await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_job_times_out() {
        let passwords = Passwords::with_limits(Environment::system(), 0, 8);
        assert_eq!(passwords.work(|| ()).await, Err(Refusal::TooManyRequests));
    }

    #[tokio::test]
    async fn only_the_right_password_matches_a_hash() {
        let passwords = Passwords::new(Environment::system());
        let hash = passwords.hash("right".to_owned(), 4).await.unwrap().unwrap();
        assert_eq!(passwords.verify("right".to_owned(), hash.clone()).await, Ok(true));
        assert_eq!(passwords.verify("wrong".to_owned(), hash).await, Ok(false));
        assert_eq!(passwords.verify("right".to_owned(), "junk".to_owned()).await, Ok(false));
    }
}
