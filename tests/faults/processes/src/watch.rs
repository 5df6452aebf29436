//! WAT: checks every watch event against the log: value, previous value, and creation revision. Nothing may arrive
//! after a progress notification that covers it.
//!
//! `Log::merged` checks order, uniqueness, completeness, and agreement of the members.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::{Entry, Key, Value, Violation, held, key_name, seconds};
use crate::log::{Change, Log};

/// A watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub revision: i64,
    pub key: Key,
    /// `None` for a deletion.
    pub value: Option<Value>,
    /// Zero in a deletion.
    pub create_revision: i64,
    /// Zero in a deletion.
    pub version: i64,
    pub previous: Option<Entry>,
    /// Number of the response that contained the event.
    pub response: u64,
    pub arrived_ns: u64,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, arrived) = (key_name(self.key), seconds(self.arrived_ns));
        match self.value {
            Some(value) => write!(f, "at {arrived} revision {}: {key} = {value}", self.revision),
            None => write!(f, "at {arrived} revision {}: {key} deleted", self.revision),
        }
    }
}

/// A progress notification: all events up to `revision` were sent. It arrived after `events` events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub revision: i64,
    pub events: usize,
}

/// Everything that one watcher received, over all its connections to one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    pub events: Vec<Event>,
    pub progress: Vec<Progress>,
}

impl Stream {
    pub fn changes(&self) -> Vec<Change> {
        let change = |event: &Event| Change { revision: event.revision, key: event.key, value: event.value };
        self.events.iter().map(change).collect()
    }
}

/// Returns the number of checked events.
pub fn check(log: &Log, streams: &[Stream]) -> Result<usize, Violation> {
    for (member, stream) in streams.iter().enumerate() {
        // With incomplete streams, the log contains only events that all of them have.
        for event in stream.events.iter().filter(|event| event.revision <= log.last_revision()) {
            event_is_right(log, event)
                .map_err(|why| format!("the watch through m{}: {why}", member + 1))
                .map_err(|sentence| Violation::seen(event.arrived_ns, sentence))?;
        }
        if let Some(pair) = stream
            .events
            .windows(2)
            .find(|pair| pair[0].revision == pair[1].revision && pair[0].response != pair[1].response)
        {
            let sentence = format!(
                "the watch through m{} tore revision {} into two responses: {}; and {}",
                member + 1,
                pair[0].revision,
                pair[0],
                pair[1]
            );
            return Err(Violation::seen(pair[1].arrived_ns, sentence));
        }
        for progress in &stream.progress {
            if let Some(late) = stream.events[progress.events.min(stream.events.len())..]
                .iter()
                .find(|event| event.revision <= progress.revision)
            {
                let sentence = format!(
                    "the watch through m{} reported progress up to revision {}, then sent {late}",
                    member + 1,
                    progress.revision
                );
                return Err(Violation::seen(late.arrived_ns, sentence));
            }
        }
    }
    Ok(streams.iter().map(|stream| stream.events.len()).sum())
}

fn event_is_right(log: &Log, event: &Event) -> Result<(), String> {
    let before = log.entry(event.key, event.revision - 1);
    if event.previous != before {
        let (told, was) = (held(event.previous), held(before));
        return Err(format!("the previous value of {event} is {told}, but in the log it is {was}"));
    }
    let after = log.entry(event.key, event.revision);
    let right = match (event.value, after) {
        (Some(value), Some(entry)) => {
            (value, event.create_revision, event.version)
                == (entry.value, entry.create_revision, entry.version)
        }
        (None, None) => true,
        _ => false,
    };
    match right {
        true => Ok(()),
        false => Err(format!(
            "{event}, version {}, created at revision {}; but the log has {} then",
            event.version,
            event.create_revision,
            held(after)
        )),
    }
}
