//! The position of a watcher in the history of a resource.

use std::sync::Arc;

use tokio::sync::watch;

use super::followers::Follower;
use super::scopes::{Scope, Unread};
use super::{CacheEvent, KindCache, TooOld};

/// Position of a watcher.
pub struct Cursor {
    kind: Arc<KindCache>,
    next: u64,
    /// Only later revisions are delivered, for a watch that starts in the future.
    after: i64,
    /// `next` has yet to be found from `after`.
    is_seeking: bool,
    pub(super) changed: watch::Receiver<u64>,
    follower: Option<Follower>,
    scope: Option<(Scope, Arc<Unread>)>,
}

impl Cursor {
    pub(super) fn new(kind: &Arc<KindCache>, next: u64, after: i64) -> Cursor {
        let changed = kind.wakes.subscribe();
        Cursor { kind: kind.clone(), next, after, is_seeking: false, changed, follower: None, scope: None }
    }

    /// The next events, about `events_max` at most; events of one revision stay together. Empty if there is nothing
    /// new. A cursor with a scope gets all events of that, and may get others between them.
    pub fn read(&mut self, events_max: usize) -> Result<Vec<Arc<CacheEvent>>, TooOld> {
        self.changed.mark_unchanged();
        let state = self.kind.state.read();
        if self.is_seeking && self.next >= state.reset_at {
            self.next = state.find_after(self.after)?;
            self.is_seeking = false;
            self.keep_unread();
        }
        if let Some((_, unread)) = &self.scope {
            self.next = self.next.max(unread.take().min(state.next()));
        }
        let Some(skipped) = self.next.checked_sub(state.first) else {
            self.keep_unread();
            return Err(TooOld { wanted: self.after, oldest: state.oldest });
        };

        let mut start = usize::try_from(skipped).unwrap_or(usize::MAX);
        while state.history.get(start).is_some_and(|event| event.revision <= self.after) {
            start += 1;
        }
        let mut events: Vec<_> = state.history.range(start..).take(events_max).cloned().collect();
        if let Some(last) = events.last().map(|event| event.revision) {
            let rest = state.history.range(start + events.len()..);
            events.extend(rest.take_while(|event| event.revision == last).cloned());
            self.after = last;
        }

        self.next = state.first + (start + events.len()) as u64;
        if self.next < state.next() {
            self.keep_unread();
        }
        drop(state);
        self.note_progress();
        Ok(events)
    }

    /// Continues after `revision`, because the watcher has got the events up to it from the store.
    pub(crate) fn seek(&mut self, revision: i64) {
        (self.after, self.is_seeking) = (revision, true);
    }

    /// Whether the state was replaced while the watch ran. The events that it has got may then be incomplete.
    pub(crate) fn has_missed_reset(&self) -> bool {
        self.next < self.kind.state.read().reset_at
    }

    fn keep_unread(&self) {
        if let Some((_, unread)) = &self.scope {
            unread.add(self.next);
        }
    }

    /// For a watcher in this process: from now on writers and the history wait for it, within limits.
    pub fn hold_back_writers(&mut self) {
        self.follower = Some(self.kind.followers.add(self.next));
    }

    /// Tells that the watcher still reads, such as the objects that come before its events.
    pub fn note_progress(&self) {
        if let Some(follower) = &self.follower {
            self.kind.followers.advance(follower, self.next);
        }
    }

    /// From now on waits only for changes in the scope. Call `read` before `changed`.
    #[doc(hidden)]
    pub fn follow(&mut self, scope: Scope) {
        self.leave_scope();
        let (unread, changed) = self.kind.state.write().scopes.add(&scope, self.next);
        self.changed = changed;
        self.scope = Some((scope, unread));
    }

    fn leave_scope(&mut self) {
        if let Some((scope, unread)) = self.scope.take() {
            self.kind.state.write().scopes.remove(&scope, &unread);
        }
    }

    /// Resolves when there may be new events since the last `read`.
    pub async fn changed(&mut self) {
        if self.changed.changed().await.is_err() {
            // The cache lives as long as the server, whose end is signalled by the shutdown token.
            std::future::pending::<()>().await;
        }
    }

    pub fn kind(&self) -> &KindCache {
        &self.kind
    }

    /// All events up to here were delivered or skipped.
    pub fn after(&self) -> i64 {
        self.after
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.leave_scope();
    }
}
