//! Encoded events that several watches have in common.
//!
//! Most watches of a resource want the same events in the same form, and read them at the same time: the first one
//! encodes them for all. Invariants: only the latest frames are kept, at most `FRAMES_MAX` with `FRAMES_BYTES_MAX`
//! together. Not here: encoding (crates/apiserver/apiserver).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::CacheEvent;

const FRAMES_MAX: usize = 16;
const FRAMES_BYTES_MAX: usize = 512 * 1024;

#[derive(Default)]
pub struct Frames(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    frames: VecDeque<Frame>,
    size_bytes: usize,
}

struct Frame {
    /// Everything on which the encoding depends, except the events.
    form: Arc<str>,
    events: Span,
    bytes: Bytes,
}

/// Events of one resource that follow each other, by the revisions of the first and the last one.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Span {
    first: i64,
    last: i64,
    count: usize,
}

impl Span {
    fn of(events: &[Arc<CacheEvent>]) -> Option<Span> {
        let (first, last) = (events.first()?.revision, events.last()?.revision);
        Some(Span { first, last, count: events.len() })
    }
}

impl Frames {
    pub fn find(&self, form: &str, events: &[Arc<CacheEvent>]) -> Option<Bytes> {
        let events = Span::of(events)?;
        let kept = self.0.lock();
        let found = kept.frames.iter().rev().find(|frame| frame.events == events && &*frame.form == form)?;
        Some(found.bytes.clone())
    }

    /// Empty `bytes`: the watches get none of these events.
    pub fn keep(&self, form: &Arc<str>, events: &[Arc<CacheEvent>], bytes: &Bytes) {
        let Some(events) = Span::of(events).filter(|_| bytes.len() <= FRAMES_BYTES_MAX) else { return };
        let mut kept = self.0.lock();
        kept.size_bytes += bytes.len();
        kept.frames.push_back(Frame { form: form.clone(), events, bytes: bytes.clone() });
        while kept.frames.len() > FRAMES_MAX || kept.size_bytes > FRAMES_BYTES_MAX {
            let Some(frame) = kept.frames.pop_front() else { return };
            kept.size_bytes -= frame.bytes.len();
        }
    }

    /// A restored store may use the same revisions for other events.
    pub(super) fn clear(&self) {
        *self.0.lock() = Kept::default();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use super::*;

    #[test]
    fn a_frame_is_for_its_form_and_events_and_old_ones_go() {
        let events = |revisions: &[i64]| -> Vec<Arc<CacheEvent>> {
            let event = |revision: &i64| CacheEvent {
                revision: *revision,
                item: Arc::from("d/a"),
                old: None,
                new: None,
                gone: OnceLock::new(),
            };
            revisions.iter().map(event).map(Arc::new).collect()
        };
        let (frames, form) = (Frames::default(), Arc::from("pods"));
        let bytes = Bytes::from_static(b"{}");
        frames.keep(&form, &events(&[1, 2]), &bytes);
        assert_eq!(frames.find("pods", &events(&[1, 2])), Some(bytes.clone()));
        assert_eq!(frames.find("pods", &events(&[1, 2, 2])), None);
        assert_eq!(frames.find("pods", &events(&[2])), None);
        assert_eq!(frames.find("nodes", &events(&[1, 2])), None);
        frames.keep(&form, &events(&[3]), &vec![7_u8; FRAMES_BYTES_MAX].into());
        assert_eq!(frames.find("pods", &events(&[1, 2])), None);
        assert!(frames.find("pods", &events(&[3])).is_some());
        for revision in 4..100 {
            frames.keep(&form, &events(&[revision]), &bytes);
        }
        let kept = frames.0.lock();
        assert_eq!((kept.frames.len(), kept.size_bytes), (FRAMES_MAX, FRAMES_MAX * bytes.len()));
    }
}
