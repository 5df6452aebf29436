//! Binding: the assignment of a pod to a node. It is not stored.

use crate::checks::labels;
use crate::names;
use crate::strategy::Strategy;
use crate::views::corev1::{Binding, BindingAt};

pub(crate) struct BindingStrategy;

impl<'a> Strategy<'a> for BindingStrategy {
    type Object = Binding<'a>;

    fn validate(binding: BindingAt<'_>, _old: Option<Binding<'_>>) {
        let target = binding.target();
        let kind = target.kind();
        if !matches!(kind.text(), "" | "Node") {
            kind.unsupported(&["Node", "<empty>"]);
        }
        target.name().require("");
        if binding.is_since(37) {
            if matches!(kind.text(), "" | "Node") {
                target.name().format(names::dns1123_subdomain);
            }
            labels::annotations(binding.metadata().annotations());
            labels::labels(binding.metadata().labels());
        }
    }

    fn validate_update(_new: BindingAt<'_>, _old: Binding<'_>) {}
}
