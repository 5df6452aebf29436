//! What a kind says about its objects: one [`Strategy`], and one [`Subresource`] for each part that is written alone.
//!
//! The implementations are in groups/, and each row of kinds/rows.rs names its own, so a kind or a subresource without
//! validation does not compile. Steps see the stored form, after pruning and defaults, and read no clock.
//! Not here: the order of the steps (rest.rs, validate.rs), rules that need other objects (the registry, admission).

pub(crate) mod erased;

use std::collections::BTreeMap;

use crate::amounts::Amounts;
use crate::gates::Gates;
use crate::printer::{AGE, Column, NAME, Now};
use crate::version::Release;
use crate::views::corev1::ScopedResourceSelectorRequirement;
use crate::views::resourcev1::DeviceSelector;
use crate::views::{At, ListAt, View, Writable};
use crate::{Value, meta, names};

pub(crate) type Mut<'a, V> = <V as Writable<'a>>::Mut;

/// What is wrong with a name
pub(crate) type NameFormat = fn(&str) -> Vec<String>;

pub(crate) type FieldPaths = &'static [&'static [&'static str]];

/// The rules of a kind. Validation reports errors in upstream's order and words, and never panics.
pub(crate) trait Strategy<'a> {
    /// The stored form
    type Object: Writable<'a>;

    const OPTIONS: Options = Options::DEFAULT;
    /// What `kubectl get` shows
    const COLUMNS: &'static [Column<'static>] = &[NAME, AGE];

    /// Completes the status that replaces the client's in a new object. It starts with Go's zero values.
    fn initial_status(_object: Self::Object, _status: &mut Value) {}

    fn prepare_create(_new: Mut<'a, Self::Object>, _context: &Context<'_>) {}

    /// What holds for every object, apart from its metadata. In an update, errors that `old` has too are ignored.
    fn validate(new: At<'a, Self::Object>, old: Option<Self::Object>);

    fn prepare_update(_new: Mut<'a, Self::Object>, _old: Self::Object, _context: &Context<'_>) {}

    /// What depends on the release, after the other preparations of any write. `old` is `None` for a new object.
    fn complete(_release: Release, _part: Part, _new: Mut<'a, Self::Object>, _old: Option<Self::Object>) {}

    /// What may not change.
    fn validate_update(new: At<'a, Self::Object>, old: Self::Object);

    /// Calls `warn` on fields that are valid but probably mistakes; on the object itself for a text without a path.
    fn warnings(_new: At<'a, Self::Object>) {}

    fn create_warnings(new: At<'a, Self::Object>) {
        Self::warnings(new);
    }

    /// Called as [`Options::update_warnings`] says.
    fn update_warnings(new: At<'a, Self::Object>, _old: Self::Object) {
        Self::warnings(new);
    }

    /// About what `prepare_create` is going to change. The client gets them also if the object is invalid.
    fn prepare_warnings(_sent: At<'a, Self::Object>) {}

    /// The lists of CEL selectors that the API server must compile.
    fn device_selectors(_new: At<'a, Self::Object>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        Vec::new()
    }

    /// One for each column.
    fn cells(object: Self::Object, now: Now) -> Vec<Value> {
        vec![meta::of(object.json()).name().into(), now.age(object).into()]
    }

    fn row_condition(_object: Self::Object) -> Option<Value> {
        None
    }

    /// Seconds between a DELETE and the removal, if the row has `graceful_delete`.
    fn grace_period_s(_object: Self::Object, _requested_s: Option<i64>) -> i64 {
        0
    }

    fn prepare_delete(_object: Mut<'a, Self::Object>, _now_s: i64) {}

    /// Whether something other than `metadata.finalizers` delays the removal.
    fn delays_deletion(_object: Self::Object) -> bool {
        false
    }

    /// Adds what a ResourceQuota counts besides `count/<resource>`.
    fn quota_usage(_object: Self::Object, _now_s: i64, _used: &mut Amounts) {}

    fn matches_quota_scope(_object: Self::Object, _scope: ScopedResourceSelectorRequirement<'_>) -> bool {
        false
    }
}

/// The rules of the subresource `P`. What the part may not change is reset before `prepare` ([`crate::rest`]).
pub(crate) trait Subresource<'a, P: SubresourceName>: Strategy<'a> {
    /// What this subresource cannot change either
    const KEPT_METADATA: &'static [MetadataField] = &[];
    /// What a write to it does not own. Upstream: `GetResetFields`
    const RESET_FIELDS: FieldPaths = match (P::PART, Self::KEPT_METADATA) {
        (Part::Finalize, _) => &[&["status"]],
        (Part::EphemeralContainers, _) => &[&["status"]],
        (Part::Approval, _) => &[&["spec"], &["status", "certificate"]],
        (Part::Resize, _) => &[],
        (_, []) => &[&["spec"]],
        (_, [MetadataField::Labels]) => &[&["spec"], &["metadata", "labels"]],
        (_, [MetadataField::OwnerReferences]) => &[&["spec"], &["metadata", "ownerReferences"]],
        _ => &[&["spec"], &["metadata"]],
    };

    fn prepare(_new: Mut<'a, Self::Object>, _old: Self::Object, _context: &Context<'_>) {}

    /// The only error for an object that can never be written in this way.
    fn refusal(_old: Self::Object) -> Option<&'static str> {
        None
    }

    fn validate(new: At<'a, Self::Object>, old: Self::Object);

    fn part_warnings(_new: At<'a, Self::Object>) {}
}

/// A kind with `spec.replicas`, `status.replicas` and the subresource `scale`.
pub(crate) trait Scalable<'a>: Strategy<'a> {
    /// `status.selector` of the Scale
    fn selector_text(object: Self::Object) -> String;
}

/// The part of an object that a request may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    Main,
    Status,
    /// `certificatesigningrequests/approval`: only the conditions.
    Approval,
    /// `namespaces/finalize`: `spec.finalizers` and the metadata.
    Finalize,
    /// `pods/ephemeralcontainers`: containers for debugging are added.
    EphemeralContainers,
    /// `pods/resize`: only the resources of the pod and its containers.
    Resize,
}

/// A [`Part`] as a type.
pub(crate) trait SubresourceName: 'static {
    const PART: Part;
}

macro_rules! subresource_names {
    ($($name:ident),*) => {$(
        pub(crate) enum $name {}

        impl SubresourceName for $name {
            const PART: Part = Part::$name;
        }
    )*};
}

subresource_names!(Status, Approval, Finalize, EphemeralContainers, Resize);

/// When and by whom an object is written.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    pub now_s: i64,
    pub user: Caller<'a>,
}

/// The authenticated user.
#[derive(Debug, Clone, Copy)]
pub struct Caller<'a> {
    pub name: &'a str,
    pub uid: &'a str,
    pub groups: &'a [String],
    pub extra: &'a BTreeMap<String, Vec<String>>,
}

/// How a kind differs from most, where that needs no code.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Options {
    pub(crate) name_format: NameFormat,
    /// Replaces `name_format` for a new object
    pub(crate) gated_name_format: Option<fn(&Gates) -> NameFormat>,
    /// By the name of the object
    pub(crate) deletion_refusal: fn(&str) -> Option<&'static str>,
    pub(crate) prefix_check: PrefixCheck,
    /// The refusal of a field selector, if the row names fields that can be selected
    pub unknown_selector: fn(&str) -> String,
    /// Counts only if the row has `generation`
    pub(crate) generation: Generation,
    pub(crate) update_warnings: UpdateWarnings,
    /// For a version that is served but not stored
    pub(crate) conversion: Option<Conversion>,
    /// The way to the stored version and back adds and removes fields, and a field manager owns what comes back
    pub is_owned_as_converted: bool,
    /// A field whose gate is off makes a new generation although it is dropped
    pub counts_dropped_fields: bool,
    /// False spares writes to `/status` the defaults outside of the status
    pub status_has_defaults: bool,
    /// The fields that lead to the pod spec, for pods and kinds with a pod template
    pub pod_spec_path: Option<&'static [&'static str]>,
    /// Admission plugins decide by objects of this kind
    pub configures_admission: bool,
    /// What a write to the object itself does not own, if it has the subresource `status`
    pub(crate) reset_fields: FieldPaths,
    /// Finalizers need no domain
    pub(crate) has_plain_finalizers: bool,
    /// The same for a write to `/status`
    pub(crate) status_has_plain_finalizers: bool,
    /// A new object without labels gets those of its template, including the generated ones
    pub inherits_labels: bool,
    /// As stored
    pub size_bytes_max: usize,
    /// A completed DELETE returns the object instead of a Status. Upstream: `ReturnDeletedObject`
    pub returns_deleted_object: bool,
    /// A DELETE without a propagation policy orphans the dependents, as before garbage collection existed
    pub orphans_by_default: bool,
    /// For a deletion that does not say what becomes of the dependents
    pub orphaning_warning: Option<&'static str>,
    /// A DELETE adds no finalizer of the garbage collector
    pub cannot_own: bool,
    /// A DELETE sets only `deletionTimestamp`: no grace period, no new generation
    pub deletion_sets_only_timestamp: bool,
    /// A DELETE adds this finalizer
    pub deletion_finalizer: Option<&'static str>,
    /// An object with neither `name` nor `generateName` gets a UUID as its name
    pub name_is_optional: bool,
    /// `generateName` is the whole name
    pub generates_no_suffix: bool,
    /// Objects are removed after `--event-ttl`
    pub expires: bool,
    /// A watch that selects one `spec.nodeName` is woken only by changes on that node
    pub indexed_by_node: bool,
    /// An annotation that upstream stores as a field, so PartialObjectMetadata lacks it
    pub field_annotation: Option<&'static str>,
    /// Sent with every response of the resource itself
    pub deprecation_warning: Option<&'static str>,
}

impl Options {
    pub(crate) const DEFAULT: Options = Options {
        name_format: names::dns1123_subdomain,
        gated_name_format: None,
        deletion_refusal: |_| None,
        prefix_check: PrefixCheck::Always,
        unknown_selector: |field| format!("field label not supported: {field}"),
        generation: Generation::Spec,
        update_warnings: UpdateWarnings::OnNewGeneration,
        conversion: None,
        is_owned_as_converted: false,
        counts_dropped_fields: false,
        status_has_defaults: true,
        pod_spec_path: None,
        configures_admission: false,
        // etcd's default `--max-request-bytes`, minus the key and the compare
        size_bytes_max: 1_570_000,
        reset_fields: &[&["status"]],
        has_plain_finalizers: false,
        status_has_plain_finalizers: false,
        inherits_labels: false,
        returns_deleted_object: false,
        orphans_by_default: false,
        orphaning_warning: None,
        cannot_own: false,
        deletion_sets_only_timestamp: false,
        deletion_finalizer: None,
        name_is_optional: false,
        generates_no_suffix: false,
        expires: false,
        indexed_by_node: false,
        field_annotation: None,
        deprecation_warning: None,
    };
}

/// When `metadata.generateName` must have the format of the kind's names. It always must fit into a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PrefixCheck {
    Always,
    OnCreate,
    Never,
}

/// What `metadata.generation` counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Generation {
    /// Changes of what is neither metadata nor status, from 1
    Spec,
    SpecFromZero,
    SpecAndAnnotations,
    AlwaysOne,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateWarnings {
    Never,
    OnNewGeneration,
    Always,
}

/// Between a served version and the stored one. Neither direction loses what the other form can hold.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conversion {
    /// Group and version
    pub(crate) stored_as: (&'static str, &'static str),
    pub(crate) to_storage: fn(Value) -> Value,
    pub(crate) from_storage: fn(Value) -> Value,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum MetadataField {
    GenerateName,
    Labels,
    Annotations,
    Finalizers,
    OwnerReferences,
}

impl MetadataField {
    /// Source: upstream `ResetObjectMetaForStatus`.
    pub(crate) const OF_CLIENTS: &[MetadataField] =
        &[Self::Labels, Self::Annotations, Self::Finalizers, Self::OwnerReferences];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::GenerateName => "generateName",
            Self::Labels => "labels",
            Self::Annotations => "annotations",
            Self::Finalizers => "finalizers",
            Self::OwnerReferences => "ownerReferences",
        }
    }
}
