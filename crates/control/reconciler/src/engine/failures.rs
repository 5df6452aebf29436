//! Logs failed plans, and turns panics of controllers into failures.
//!
//! A failure is logged above debug when it is the first of its key and no conflict, and again and again while the key
//! keeps failing. Each controller has a limited number of such lines per minute.

use std::any::Any;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tracing::{debug, error, warn};

use crate::object::Key;
use crate::plan::{Failure, Verb};

/// Every this many failures in a row are logged: first after a few seconds, in the end every eight minutes.
const REPEAT: u32 = 8;
const LINES_MAX: u32 = 10;
const PERIOD_MS: u64 = 60_000;

/// Controllers only read the cache, so a panic leaves it intact.
pub(super) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| panicked(&*panic))
}

pub(super) fn panicked(panic: &(dyn Any + Send)) -> Failure {
    let text =
        panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Failure { verb: Verb::Panic, message: text.unwrap_or("no message").to_owned(), conflict: false }
}

/// First failures, repeated ones and panics have separate limits, so that the former do not hide the latter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Severity {
    First,
    Repeated,
    Panic,
}

#[derive(Debug, Default)]
struct Allowance {
    until_ms: u64,
    lines: u32,
    /// Lines left out since the last one.
    suppressed: u32,
}

#[derive(Debug, Default)]
pub(super) struct FailureLog(HashMap<(&'static str, Severity), Allowance>);

impl FailureLog {
    /// `failures` counts the failures of the key in a row.
    pub(super) fn log(
        &mut self,
        controller: &'static str,
        key: &Key,
        failure: &Failure,
        failures: u32,
        now_ms: u64,
    ) {
        let (namespace, name, error) = (&*key.namespace, &*key.name, &*failure.message);
        match self.admit(controller, failure, failures, now_ms) {
            Some((Severity::Panic, suppressed)) => {
                error!(controller, namespace, name, error, failures, suppressed, "controller panicked");
            }
            Some((Severity::Repeated, suppressed)) => {
                warn!(
                    controller,
                    namespace, name, error, failures, suppressed, "plan keeps failing, retrying"
                );
            }
            Some((Severity::First, suppressed)) => {
                warn!(controller, namespace, name, error, suppressed, "plan failed, retrying");
            }
            None => debug!(controller, namespace, name, error, failures, "plan failed, retrying"),
        }
    }

    /// `None` if the failure is logged at debug only; otherwise also how many lines were left out before it.
    fn admit(
        &mut self,
        controller: &'static str,
        failure: &Failure,
        failures: u32,
        now_ms: u64,
    ) -> Option<(Severity, u32)> {
        let (is_first, is_repeated) = (failures == 1 && !failure.conflict, failures.is_multiple_of(REPEAT));
        let severity = match failure.verb {
            _ if !is_first && !is_repeated => return None,
            Verb::Panic => Severity::Panic,
            _ if is_first => Severity::First,
            _ => Severity::Repeated,
        };
        let allowance = self.0.entry((controller, severity)).or_default();
        if now_ms >= allowance.until_ms {
            (allowance.until_ms, allowance.lines) = (now_ms + PERIOD_MS, 0);
        }
        if allowance.lines >= LINES_MAX {
            allowance.suppressed = allowance.suppressed.saturating_add(1);
            return None;
        }
        allowance.lines += 1;
        Some((severity, std::mem::take(&mut allowance.suppressed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(conflict: bool) -> Failure {
        Failure { verb: Verb::Create, message: "refused".to_owned(), conflict }
    }

    #[test]
    fn a_key_that_keeps_failing_is_logged_again_even_for_conflicts() {
        for (conflict, expected) in [(false, &[1, 8, 16][..]), (true, &[8, 16])] {
            let mut log = FailureLog::default();
            let logged =
                (1..20).filter(|failures| log.admit("job", &failure(conflict), *failures, 0).is_some());
            assert_eq!(logged.collect::<Vec<u32>>(), expected);
        }
    }

    #[test]
    fn many_failing_keys_do_not_flood_the_log_or_hide_other_lines() {
        let (mut log, refused) = (FailureLog::default(), failure(false));
        assert_eq!((0..100).filter_map(|_| log.admit("job", &refused, 1, 0)).count(), 10);
        assert_eq!(log.admit("job", &refused, REPEAT, 0), Some((Severity::Repeated, 0)));
        assert_eq!(log.admit("deployment", &refused, 1, 0), Some((Severity::First, 0)));
        assert_eq!(log.admit("job", &refused, 1, PERIOD_MS), Some((Severity::First, 90)));
    }

    #[test]
    fn a_panic_becomes_a_failure_with_its_message() {
        let index = 7;
        let failure = catch_panic::<()>(|| panic!("no index {index}")).unwrap_err();
        assert_eq!(failure.message, "no index 7");
        assert_eq!(FailureLog::default().admit("job", &failure, 1, 0), Some((Severity::Panic, 0)));
    }
}
