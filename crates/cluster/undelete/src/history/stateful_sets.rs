//! Which PersistentVolumeClaims a StatefulSet uses, and which it deletes.

use std::ops::Range;

use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::appsv1::StatefulSet;
use serde_json::Value;

use super::kinds;
use super::plan::Former;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";

pub(super) fn has_claims(former: &Former) -> bool {
    kinds::name(&former.resource) == ("apps", "statefulsets") && !list_templates(&former.object).is_empty()
}

pub(super) fn list_templates(set: &Value) -> Vec<&str> {
    let templates = StatefulSet::of(set).spec().volume_claim_templates().iter();
    templates.map(|template| meta::of(template.json()).name()).collect()
}

/// Returns the ordinal of the StatefulSet's pod that uses the claim of this name.
pub(super) fn parse_ordinal(set: &Value, claim: &str) -> Option<i64> {
    let (prefix, ordinal) = claim.rsplit_once('-')?;
    let template = prefix.strip_suffix(meta::of(set).name())?.strip_suffix('-')?;
    ordinal.parse().ok().filter(|_| list_templates(set).contains(&template))
}

pub(super) fn uses_claim(set: &Value, claim: &str) -> bool {
    parse_ordinal(set, claim).is_some_and(|ordinal| ordinals(set).contains(&ordinal))
}

pub(super) fn ordinals(set: &Value) -> Range<i64> {
    let spec = StatefulSet::of(set).spec();
    let start = spec.ordinals().start();
    start..start.saturating_add(spec.replicas().unwrap_or(1))
}

pub(super) fn deletes_when_scaled(set: &Value) -> bool {
    StatefulSet::of(set).spec().persistent_volume_claim_retention_policy().when_scaled() == "Delete"
}

pub(super) fn deletes_claims_of(set: &Value, ordinal: i64) -> bool {
    deletes_when_scaled(set) && !ordinals(set).contains(&ordinal)
}
