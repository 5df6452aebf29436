//! Strategies behind `dyn`, over untyped objects: what generic code calls.
//!
//! Every typed strategy gets these traits from the blanket implementations; custom resources implement them directly.
//! The defaults of the methods are for the latter.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use super::{Context, FieldPaths, MetadataField, Options, Part, Strategy, Subresource, SubresourceName};
use crate::Value;
use crate::amounts::Amounts;
use crate::printer::{Column, Now};
use crate::version::Release;
use crate::views::resourcev1::DeviceSelector;
use crate::views::{Cursor, ListAt, View, ViewMut};

/// All strategies of a resource.
#[derive(Clone)]
pub(crate) struct Strategies {
    pub(crate) main: Arc<dyn AnyStrategy>,
    pub(crate) subresources: Vec<(Part, Arc<dyn AnySubresource>)>,
    /// `Scalable::selector_text` of a built-in kind
    pub(crate) selector_text: Option<fn(&Value) -> String>,
    /// Replaces the columns and cells of `main`
    pub(crate) table: Option<Table>,
}

pub(crate) type Table = (&'static [Column<'static>], fn(&Value) -> Vec<Value>);

impl Strategies {
    pub(crate) fn new(main: Arc<dyn AnyStrategy>) -> Strategies {
        Strategies { main, subresources: Vec::new(), selector_text: None, table: None }
    }

    pub(crate) fn add<S: for<'a> Subresource<'a, P> + 'static, P: SubresourceName>(&mut self) {
        self.subresources.push((P::PART, Arc::new(Typed::<S, P>(PhantomData))));
    }

    pub(crate) fn subresource(&self, part: Part) -> Option<&dyn AnySubresource> {
        self.subresources.iter().find(|(known, _)| *known == part).map(|(_, strategy)| &**strategy)
    }
}

impl fmt::Debug for Strategies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Strategies").finish_non_exhaustive()
    }
}

/// The steps of [`Strategy`].
pub(crate) trait AnyStrategy: Send + Sync + RefUnwindSafe {
    fn options(&self) -> &'static Options {
        &Options::DEFAULT
    }

    fn initial_status(&self, _object: &Value, _status: &mut Value) {}

    fn prepare_create(&self, _new: &mut Value, _context: &Context<'_>) {}

    fn validate<'a>(&self, new: Cursor<'a>, old: Option<&'a Value>);

    fn prepare_update<'a>(&self, _new: &'a mut Value, _old: &'a Value, _context: &Context<'_>) {}

    fn complete<'a>(&self, _release: Release, _part: Part, _new: &'a mut Value, _old: Option<&'a Value>) {}

    fn validate_update<'a>(&self, _new: Cursor<'a>, _old: &'a Value) {}

    /// `old` is `None` for a new object.
    fn warnings<'a>(&self, _new: Cursor<'a>, _old: Option<&'a Value>) {}

    fn prepare_warnings(&self, _sent: Cursor<'_>) {}

    fn device_selectors<'a>(&self, _new: Cursor<'a>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        Vec::new()
    }

    fn columns(&self) -> Cow<'_, [Column<'_>]>;

    fn cells(&self, object: &Value, now: Now) -> Vec<Value>;

    fn row_condition(&self, _object: &Value) -> Option<Value> {
        None
    }

    fn grace_period_s(&self, _object: &Value, _requested_s: Option<i64>) -> i64 {
        0
    }

    fn prepare_delete(&self, _object: &mut Value, _now_s: i64) {}

    fn delays_deletion(&self, _object: &Value) -> bool {
        false
    }

    fn quota_usage(&self, _object: &Value, _now_s: i64, _used: &mut Amounts) {}

    fn matches_quota_scope(&self, _object: &Value, _scope: &Value) -> bool {
        false
    }
}

impl<S: for<'a> Strategy<'a> + Send + Sync + RefUnwindSafe> AnyStrategy for S {
    fn options(&self) -> &'static Options {
        &<S as Strategy<'static>>::OPTIONS
    }

    fn initial_status(&self, object: &Value, status: &mut Value) {
        <S as Strategy>::initial_status(View::of(object), status);
    }

    fn complete<'a>(&self, release: Release, part: Part, new: &'a mut Value, old: Option<&'a Value>) {
        <S as Strategy<'a>>::complete(release, part, ViewMut::of(new), old.map(View::of));
    }

    fn prepare_create(&self, new: &mut Value, context: &Context<'_>) {
        <S as Strategy>::prepare_create(ViewMut::of(new), context);
    }

    fn validate<'a>(&self, new: Cursor<'a>, old: Option<&'a Value>) {
        <S as Strategy>::validate(new.typed(), old.map(View::of));
    }

    fn prepare_update<'a>(&self, new: &'a mut Value, old: &'a Value, context: &Context<'_>) {
        <S as Strategy>::prepare_update(ViewMut::of(new), View::of(old), context);
    }

    fn validate_update<'a>(&self, new: Cursor<'a>, old: &'a Value) {
        <S as Strategy>::validate_update(new.typed(), View::of(old));
    }

    fn warnings<'a>(&self, new: Cursor<'a>, old: Option<&'a Value>) {
        match old {
            None => <S as Strategy>::create_warnings(new.typed()),
            Some(old) => <S as Strategy>::update_warnings(new.typed(), View::of(old)),
        }
    }

    fn prepare_warnings(&self, sent: Cursor<'_>) {
        <S as Strategy>::prepare_warnings(sent.typed());
    }

    fn device_selectors<'a>(&self, new: Cursor<'a>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        <S as Strategy>::device_selectors(new.typed())
    }

    fn columns(&self) -> Cow<'_, [Column<'_>]> {
        <S as Strategy<'static>>::COLUMNS.into()
    }

    fn cells(&self, object: &Value, now: Now) -> Vec<Value> {
        <S as Strategy>::cells(View::of(object), now)
    }

    fn row_condition(&self, object: &Value) -> Option<Value> {
        <S as Strategy>::row_condition(View::of(object))
    }

    fn grace_period_s(&self, object: &Value, requested_s: Option<i64>) -> i64 {
        <S as Strategy>::grace_period_s(View::of(object), requested_s)
    }

    fn prepare_delete(&self, object: &mut Value, now_s: i64) {
        <S as Strategy>::prepare_delete(ViewMut::of(object), now_s);
    }

    fn delays_deletion(&self, object: &Value) -> bool {
        <S as Strategy>::delays_deletion(View::of(object))
    }

    fn quota_usage(&self, object: &Value, now_s: i64, used: &mut Amounts) {
        <S as Strategy>::quota_usage(View::of(object), now_s, used);
    }

    fn matches_quota_scope(&self, object: &Value, scope: &Value) -> bool {
        <S as Strategy>::matches_quota_scope(View::of(object), View::of(scope))
    }
}

/// The steps of [`Subresource`].
pub(crate) trait AnySubresource: Send + Sync + RefUnwindSafe {
    fn kept_metadata(&self) -> &'static [MetadataField] {
        &[]
    }

    fn reset_fields(&self) -> FieldPaths;

    fn prepare<'a>(&self, _new: &'a mut Value, _old: &'a Value, _context: &Context<'_>) {}

    fn refusal(&self, _old: &Value) -> Option<&'static str> {
        None
    }

    fn validate<'a>(&self, new: Cursor<'a>, old: &'a Value);

    fn warnings(&self, _new: Cursor<'_>) {}
}

struct Typed<S, P>(PhantomData<fn(S, P)>);

impl<S: for<'a> Subresource<'a, P>, P: SubresourceName> AnySubresource for Typed<S, P> {
    fn kept_metadata(&self) -> &'static [MetadataField] {
        <S as Subresource<'static, P>>::KEPT_METADATA
    }

    fn reset_fields(&self) -> FieldPaths {
        <S as Subresource<'static, P>>::RESET_FIELDS
    }

    fn prepare<'a>(&self, new: &'a mut Value, old: &'a Value, context: &Context<'_>) {
        <S as Subresource<P>>::prepare(ViewMut::of(new), View::of(old), context);
    }

    fn refusal(&self, old: &Value) -> Option<&'static str> {
        <S as Subresource<P>>::refusal(View::of(old))
    }

    fn validate<'a>(&self, new: Cursor<'a>, old: &'a Value) {
        <S as Subresource<P>>::validate(new.typed(), View::of(old));
    }

    fn warnings(&self, new: Cursor<'_>) {
        <S as Subresource<P>>::part_warnings(new.typed());
    }
}
