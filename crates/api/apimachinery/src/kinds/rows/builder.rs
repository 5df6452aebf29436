//! Builds a row. The method for a subresource exists only if the row's strategy has rules for it.

use std::marker::PhantomData;
use std::sync::Arc;

use crate::kinds::{Resource, Strategy, Subresources, Text, Verbs};
use crate::strategy::erased::{AnyStrategy, Strategies};
use crate::strategy::{
    Approval, EphemeralContainers, Finalize, Resize, Scalable, Status, Subresource, SubresourceName,
};
use crate::version::Release;
use crate::views::View;

const ALL_VERBS: Verbs = Verbs {
    create: true,
    get: true,
    list: true,
    watch: true,
    update: true,
    patch: true,
    delete: true,
    delete_collection: true,
};

pub(super) const NO_VERBS: Verbs = Verbs {
    create: false,
    get: false,
    list: false,
    watch: false,
    update: false,
    patch: false,
    delete: false,
    delete_collection: false,
};

/// A resource whose strategy is `S`.
pub(super) struct Row<S>(Resource, PhantomData<S>);

impl<S: AnyStrategy + 'static> Row<S> {
    pub(super) fn new(
        strategy: S,
        type_name: &'static str,
        kind: &'static str,
        list_kind: &'static str,
        plural: &'static str,
        singular: &'static str,
    ) -> Self {
        let resource = Resource {
            group: Text::Borrowed(""),
            version: Text::Borrowed("v1"),
            kind: kind.into(),
            list_kind: list_kind.into(),
            plural: plural.into(),
            singular: singular.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
            namespaced: true,
            type_name,
            storage_prefix: plural.into(),
            stored: None,
            release: Release::DEFAULT,
            strategies: Strategies::new(Arc::new(strategy)),
            verbs: ALL_VERBS,
            subresources: Subresources::default(),
            strategy: Strategy {
                generation: false,
                unconditional_update: true,
                create_on_update: false,
                graceful_delete: false,
                status_reset: false,
                review: false,
            },
            selectable_fields: Vec::new(),
            custom: None,
        };
        Row(resource, PhantomData)
    }

    pub(super) fn of(mut self, group: &'static str) -> Self {
        self.0.group = group.into();
        self
    }

    pub(super) fn version(mut self, version: &'static str) -> Self {
        self.0.version = version.into();
        self
    }

    pub(super) fn short(mut self, short_names: &'static [&'static str]) -> Self {
        self.0.short_names = texts(short_names);
        self
    }

    /// Member of `kubectl get all`
    pub(super) fn in_all(mut self) -> Self {
        self.0.categories = texts(&["all"]);
        self
    }

    pub(super) fn api_extension(mut self) -> Self {
        self.0.categories = texts(&["api-extensions"]);
        self
    }

    pub(super) fn cluster(mut self) -> Self {
        self.0.namespaced = false;
        self
    }

    pub(super) fn stored_as(mut self, storage_prefix: &'static str) -> Self {
        self.0.storage_prefix = storage_prefix.into();
        self
    }

    pub(super) fn generation(mut self) -> Self {
        self.0.strategy.generation = true;
        self
    }

    /// PUT must carry `resourceVersion`
    pub(super) fn conditional(mut self) -> Self {
        self.0.strategy.unconditional_update = false;
        self
    }

    pub(super) fn create_on_update(mut self) -> Self {
        self.0.strategy.create_on_update = true;
        self
    }

    pub(super) fn status(mut self) -> Self
    where
        S: for<'a> Subresource<'a, Status>,
    {
        self.0.subresources.status = true;
        self.0.strategy.status_reset = true;
        self.subresource::<Status>()
    }

    pub(super) fn finalize(mut self) -> Self
    where
        S: for<'a> Subresource<'a, Finalize>,
    {
        self.0.subresources.finalize = true;
        self.subresource::<Finalize>()
    }

    pub(super) fn approval(mut self) -> Self
    where
        S: for<'a> Subresource<'a, Approval>,
    {
        self.0.subresources.approval = true;
        self.subresource::<Approval>()
    }

    pub(super) fn ephemeral_containers(mut self) -> Self
    where
        S: for<'a> Subresource<'a, EphemeralContainers>,
    {
        self.0.subresources.ephemeral_containers = true;
        self.subresource::<EphemeralContainers>()
    }

    pub(super) fn resize(mut self) -> Self
    where
        S: for<'a> Subresource<'a, Resize>,
    {
        self.0.subresources.resize = true;
        self.subresource::<Resize>()
    }

    pub(super) fn scale(mut self) -> Self
    where
        S: for<'a> Scalable<'a>,
    {
        self.0.subresources.scale = true;
        self.0.strategies.selector_text = Some(|object| S::selector_text(View::of(object)));
        self
    }

    pub(super) fn select(mut self, selectable_fields: &'static [&'static str]) -> Self {
        self.0.selectable_fields = texts(selectable_fields);
        self
    }

    /// Answers a POST and stores nothing
    pub(super) fn review(mut self) -> Self {
        self.0.strategy.review = true;
        self.0.strategy.unconditional_update = false;
        self.0.verbs = NO_VERBS;
        self.0.verbs.create = true;
        self
    }

    pub(super) fn done(self) -> Resource {
        self.0
    }

    fn subresource<P: SubresourceName>(mut self) -> Self
    where
        S: for<'a> Subresource<'a, P>,
    {
        self.0.strategies.add::<S, P>();
        self
    }
}

pub(super) fn texts(texts: &[&'static str]) -> Vec<Text> {
    texts.iter().map(|text| Text::Borrowed(text)).collect()
}
