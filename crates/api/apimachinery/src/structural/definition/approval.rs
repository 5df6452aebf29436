//! Groups of the Kubernetes community need an annotation with an approval, or with a statement that there is none.

use std::mem::discriminant;

use crate::Value;
use crate::status::{FieldError, Path, quote};
use crate::url::Url;
use crate::views::View;
use crate::views::apiextensionsv1::CustomResourceDefinition;

const ANNOTATION: &str = "api-approved.kubernetes.io";

/// What the annotation says, with its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval<'a> {
    Missing,
    Invalid(&'a str),
    Unapproved(&'a str),
    Approved(&'a str),
}

impl<'a> Approval<'a> {
    /// `None` for a group that needs no approval.
    pub fn of(definition: &'a Value) -> Option<Approval<'a>> {
        let group = CustomResourceDefinition::of(definition).spec().group();
        let rest = group.strip_suffix("k8s.io").or_else(|| group.strip_suffix("kubernetes.io"))?;
        (rest.is_empty() || rest.ends_with('.')).then(|| Approval::annotated(definition))
    }

    fn annotated(definition: &'a Value) -> Approval<'a> {
        let is_url =
            |text| Url::parse_request(text).is_ok_and(|url| !url.host.is_empty() && !url.scheme.is_empty());
        match definition["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or_default() {
            "" => Approval::Missing,
            text if text.starts_with("unapproved") => Approval::Unapproved(text),
            text if is_url(text) => Approval::Approved(text),
            text => Approval::Invalid(text),
        }
    }

    /// For errors, and for the condition in the definition's status.
    pub fn message(self) -> String {
        const SEE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";
        let must = format!("protected groups must have approval annotation {}", quote(ANNOTATION));
        match self {
            Approval::Missing => format!("{must}, {SEE}"),
            Approval::Invalid(_) => {
                format!("{must} with either a URL or a reason starting with \"unapproved\", {SEE}")
            }
            Approval::Unapproved(text) => format!("not approved: {}", quote(text)),
            Approval::Approved(url) => format!("approved in {url}"),
        }
    }
}

pub(super) fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let Some(approval) = Approval::of(new) else { return };
    if old.is_some_and(|old| discriminant(&Approval::annotated(old)) == discriminant(&approval)) {
        return;
    }
    let metadata = Path::new("metadata");
    let annotations = metadata.child("annotations");
    let path = annotations.key(ANNOTATION);
    match approval {
        Approval::Missing => errors.push(FieldError::required(&path, approval.message())),
        Approval::Invalid(text) => errors.push(FieldError::invalid(&path, text, approval.message())),
        Approval::Unapproved(_) | Approval::Approved(_) => {}
    }
}
