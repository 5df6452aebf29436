//! What a controller is: the kinds that it watches, the keys that a change affects, and the plan for a key.
//!
//! Invariants: no method does I/O. A plan is made only when the cache contains the writes of the previous one, so a
//! controller needs state only for what objects do not record. A restart forgets that state, as in upstream.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::meta::{self, Meta};
use kubeclient::ApiResource;

use crate::cache::Cache;
use crate::kinds::Kind;
use crate::now::Now;
use crate::object::{Key, Object};
use crate::plan::{Failure, Plan};

const FRESH_MS: u64 = 1000;

pub trait Controller: Send + Sync {
    /// As in kube-controller-manager's `--controllers`.
    fn name(&self) -> &'static str;

    /// Its plans wait until these kinds were listed.
    fn watches(&self) -> &'static [Kind];

    /// Adds the keys to plan after a change of a watched kind, which the cache already contains.
    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>);

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan;

    /// Whether `plan` remembers nothing, so that the engine may drop a plan and ask for it again later.
    fn is_stateless(&self) -> bool {
        false
    }

    /// Whether its plans follow a period, and not the changes of the many objects that they read. Other such plans
    /// share a budget of reads.
    fn is_periodic(&self) -> bool {
        false
    }

    /// Whether it needs `observe`, `take_keys` or [`Cache::served`]. The engine then watches the metadata of all served
    /// resources.
    fn watches_all_resources(&self) -> bool {
        false
    }

    /// Sees a change of any resource before the cache does. Returns keys to plan, each with a delay in milliseconds.
    fn observe(
        &mut self,
        _: &Cache,
        _: &Arc<ApiResource>,
        _old: Option<&Value>,
        _new: Option<&Value>,
    ) -> Vec<(Key, u64)> {
        Vec::new()
    }

    /// More keys to plan. The engine asks only while all served resources are listed.
    fn take_keys(&mut self) -> Vec<Key> {
        Vec::new()
    }
}

/// A controller without settings and state.
pub struct Stateless {
    pub name: &'static str,
    pub watches: &'static [Kind],
    pub affected: fn(&Cache, &Change<'_>, &mut Vec<Key>),
    pub plan: fn(&Context<'_>, &Key) -> Plan,
}

impl Controller for Stateless {
    fn is_stateless(&self) -> bool {
        true
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn watches(&self) -> &'static [Kind] {
        self.watches
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        (self.affected)(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        (self.plan)(context, key)
    }
}

/// An object that was created, changed or deleted.
pub struct Change<'a> {
    pub kind: Kind,
    pub old: Option<&'a Value>,
    pub new: Option<&'a Value>,
    /// When the change arrived, on the clock of [`Now::ms`].
    pub at_ms: u64,
}

/// A [`Change`] of a known kind.
#[derive(Clone, Copy)]
pub struct Versions<T> {
    pub old: Option<T>,
    pub new: Option<T>,
    /// The last version of a deleted object, otherwise the new one.
    pub latest: T,
}

impl<'a> Change<'a> {
    /// `None` if the object is of another kind.
    pub fn of<T: Object<'a>>(&self) -> Option<Versions<T>> {
        let latest = T::of(self.latest());
        (self.kind == T::KIND).then(|| Versions {
            old: self.old.map(T::of),
            new: self.new.map(T::of),
            latest,
        })
    }

    /// The states before and after.
    pub fn versions(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.old.into_iter().chain(self.new)
    }

    pub fn meta(&self) -> Meta<'a> {
        meta::of(self.latest())
    }

    pub fn key(&self) -> Key {
        Key::of(self.latest())
    }

    fn latest(&self) -> &'a Value {
        const NULL: &Value = &Value::Null;
        self.new.or(self.old).unwrap_or(NULL)
    }
}

impl<T: Copy> Versions<T> {
    /// The states before and after.
    pub fn versions(self) -> impl Iterator<Item = T> {
        self.old.into_iter().chain(self.new)
    }

    /// True if the object is new or gone, or if `fields` of it have changed.
    pub fn differs<F: PartialEq>(self, fields: impl Fn(T) -> F) -> bool {
        self.old.zip(self.new).is_none_or(|(old, new)| fields(old) != fields(new))
    }
}

/// The inputs of a plan.
pub struct Context<'a> {
    pub cache: &'a Cache,
    pub now: Now,
    /// Why the last plan for this key failed.
    pub failure: Option<&'a Failure>,
}

impl Context<'_> {
    /// Whether this version of the object has just arrived. Events that should be sent once per version are sent then.
    pub fn is_fresh<'a, T: Object<'a>>(&self, object: T) -> bool {
        let seen_ms = self.cache.seen_ms(T::KIND, object.meta().namespace(), object.meta().name());
        self.now.ms.saturating_sub(seen_ms.unwrap_or(0)) <= FRESH_MS
    }
}
