//! Why a plugin or an extender rejects a node: kube-scheduler's `Status`.

use std::borrow::Cow;

/// The name under which rejections by extenders are counted.
pub(crate) const EXTENDER: &str = "Extender";

/// Why a node cannot run a pod, in kube-scheduler's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) reasons: Vec<Cow<'static, str>>,
    pub(crate) kind: RejectionKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionKind {
    /// The pod could run here if other pods left.
    Resolvable,
    /// Removing pods does not help.
    Unresolvable,
    /// The plugin could not decide; the pod is tried again later.
    Error,
}

impl Rejection {
    pub(crate) fn resolvable(reason: impl Into<Cow<'static, str>>) -> Rejection {
        Rejection { reasons: vec![reason.into()], kind: RejectionKind::Resolvable }
    }

    pub(crate) fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Rejection {
        Rejection { reasons: vec![reason.into()], kind: RejectionKind::Unresolvable }
    }

    pub(crate) fn error(reason: String) -> Rejection {
        Rejection { reasons: vec![Cow::Owned(reason)], kind: RejectionKind::Error }
    }

    pub(crate) fn message(&self) -> String {
        self.reasons.join(", ")
    }
}

/// The name of kube-scheduler's status code.
pub(crate) fn status(rejection: Option<&Rejection>) -> &'static str {
    match rejection.map(|rejection| rejection.kind) {
        None => "Success",
        Some(RejectionKind::Resolvable) => "Unschedulable",
        Some(RejectionKind::Unresolvable) => "UnschedulableAndUnresolvable",
        Some(RejectionKind::Error) => "Error",
    }
}
