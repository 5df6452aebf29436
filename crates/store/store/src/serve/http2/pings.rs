//! Limits how often a client may ping (`--grpc-keepalive-min-time`), with the rules of grpc-go, which etcd uses.
//!
//! Invariants: a ping is a strike if it comes less than the least time after the previous one, or less than two hours
//! if no call is open. An answer to a call clears all strikes and permits the next ping. More than two strikes are too
//! many: the connection ends with a text that gRPC clients recognize, and they ping less often afterwards.
//! Source: grpc-go internal/transport/http2_server.go, `handlePing`. Not here: pings from the server.

use std::time::Duration;

use tokio::time::Instant;

/// Strikes that a client may have.
const STRIKES_MAX: u32 = 2;
/// Least time between pings while no call is open.
const IDLE_TIME_MIN: Duration = Duration::from_secs(2 * 3600);
/// Used for a least time of zero, as in grpc-go.
const DEFAULT_TIME_MIN: Duration = Duration::from_secs(300);
/// What the client is told at the end.
pub(super) const TOO_MANY: &str = "too_many_pings";

#[derive(Debug)]
pub(super) struct Pings {
    time_min: Duration,
    strikes: u32,
    last: Option<Instant>,
}

impl Pings {
    pub(super) fn new(time_min: Duration) -> Pings {
        let time_min = if time_min.is_zero() { DEFAULT_TIME_MIN } else { time_min };
        Pings { time_min, strikes: 0, last: None }
    }

    /// Whether this ping is one too many. `answered`: a call was answered since the previous one.
    pub(super) fn is_too_many(&mut self, now: Instant, is_idle: bool, answered: bool) -> bool {
        let last = self.last.replace(now);
        if answered {
            self.strikes = 0;
            return false;
        }
        let wanted = if is_idle { IDLE_TIME_MIN } else { self.time_min };
        if last.is_some_and(|last| now.duration_since(last) < wanted) {
            self.strikes += 1;
        }
        self.strikes > STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Script: `ping AFTER_S`, `call` opens a call, `answer` sends data on it, `end` ends it. `goaway` follows a ping
    /// that exceeds the limit.
    #[test]
    fn strikes_are_counted_as_grpc_go_counts_them() {
        for script in [
            // During a call, the flag permits one ping every five seconds.
            "call ping 0 ping 5 ping 5 ping 5 ping 5",
            "call ping 0 ping 4 ping 4 ping 4 goaway",
            // Only an answer clears strikes.
            "call ping 0 ping 4 ping 60 ping 4 ping 60 ping 4 goaway",
            "call ping 0 ping 1 ping 1 answer ping 1 ping 1 ping 1 ping 1 goaway",
            "call ping 0 ping 1 answer ping 1 answer ping 1 answer ping 1 answer ping 1",
            // Without a call, one ping every two hours is permitted.
            "ping 0 ping 7200 ping 7200 ping 7200",
            "ping 0 ping 3600 ping 3600 ping 3600 goaway",
            "call end ping 0 ping 60 ping 60 ping 60 goaway",
            "call call end ping 0 ping 60 ping 60 ping 60 ping 60 ping 60",
        ] {
            let (mut pings, mut now) = (Pings::new(Duration::from_secs(5)), Instant::now());
            let (mut open, mut answered) = (0, false);
            let mut words = script.split(' ').peekable();
            while let Some(word) = words.next() {
                match word {
                    "call" => open += 1,
                    "answer" => answered = true,
                    "end" => {
                        answered = true;
                        open -= 1;
                    }
                    "ping" => {
                        now += Duration::from_secs(words.next().unwrap().parse().unwrap());
                        let too_many = pings.is_too_many(now, open == 0, std::mem::take(&mut answered));
                        assert_eq!(too_many, words.next_if_eq(&"goaway").is_some(), "{script}");
                    }
                    other => panic!("{other}"),
                }
            }
        }
    }
}
