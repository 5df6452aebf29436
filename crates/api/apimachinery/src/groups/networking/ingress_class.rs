//! IngressClass.

use super::ingress;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy};
use crate::views::View;
use crate::views::networkingv1::{IngressClass, IngressClassAt, IngressClassParametersReferenceMut};
use crate::{Value, checks, names};

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut parameters: IngressClassParametersReferenceMut<'_>| parameters
        .scope()
        .set_default("Cluster")];

pub(crate) struct IngressClassStrategy;

impl<'a> Strategy<'a> for IngressClassStrategy {
    type Object = IngressClass<'a>;

    const OPTIONS: Options = Options { configures_admission: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Controller", "Controller that is responsible for handling this class"),
        column("Parameters", "A reference to a resource with additional parameters"),
        AGE,
    ];

    fn validate(class: IngressClassAt<'_>, _old: Option<IngressClass<'_>>) {
        let spec = class.spec();
        let (controller, parameters) = (spec.controller(), spec.parameters());
        controller.max_bytes(250);
        checks::domain_prefixed_path(&controller);
        if !parameters.is_set() {
            return;
        }
        ingress::object_reference(parameters.cast());
        let (scope, namespace) = (parameters.scope(), parameters.namespace());
        scope.one_of_even_empty(&["Cluster", "Namespace"]);
        match scope.text() {
            "Namespace" if namespace.is_set() => namespace.format_even_empty(names::dns1123_label),
            "Namespace" => namespace.required("`parameters.scope` is set to 'Namespace'"),
            "Cluster" if namespace.is_set() => namespace.forbidden("`parameters.scope` is set to 'Cluster'"),
            _ => {}
        }
    }

    fn validate_update(class: IngressClassAt<'_>, old: IngressClass<'_>) {
        class.spec().controller().require_unchanged(old.spec().controller());
    }

    fn cells(class: IngressClass<'_>, now: Now) -> Vec<Value> {
        let parameters = class.spec().parameters().option().map(|parameters| match parameters.api_group() {
            None | Some("") => format!("{}/{}", parameters.kind(), parameters.name()),
            Some(group) => format!("{}.{group}/{}", parameters.kind(), parameters.name()),
        });
        cells![
            class.metadata().name(),
            class.spec().controller(),
            parameters.as_deref().unwrap_or("<none>"),
            now.age(class)
        ]
    }
}
