//! Calls mutating webhooks one after the other, each with the result of the previous one.

use apimachinery::status::{Status, quote};
use apimachinery::{Value, patch};
use serde_json::json;

use super::Webhooks;
use crate::policies::reinvocation::Reinvocation;
use crate::policies::versioned_attributes::{VersionedAttributes, prune_and_default};
use crate::{Attributes, Operation};

const MUTATION: &str = "mutation.webhook.admission.k8s.io";
const PATCH: &str = "patch.webhook.admission.k8s.io";

impl Webhooks {
    /// `value` is in the version of the request; `None` for a deletion.
    pub(crate) async fn mutate(
        &self,
        attributes: &Attributes<'_>,
        mut value: Option<&mut Value>,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let webhooks = self.mutating.about(attributes.resource);
        if webhooks.is_empty() || !super::apply_to(attributes) {
            return Ok(());
        }
        let versioned = VersionedAttributes::new(attributes, attributes.resource).await?;
        reinvocation.webhooks.begin(reinvocation.is_reinvocation, value.as_deref());
        for webhook in webhooks {
            let Some(matched) = webhook.matched(&versioned, value.as_deref()).await? else { continue };
            let key = format!("{}/{}/{}", webhook.configuration, webhook.name, webhook.index);
            if reinvocation.is_reinvocation && !reinvocation.webhooks.should_reinvoke(&key) {
                continue;
            }
            let shown = match value.as_deref() {
                Some(value) => Some(versioned.object(value, &matched).await?),
                None => None,
            };
            let place = format!("round_{}_index_{}", u8::from(reinvocation.is_reinvocation), webhook.index);
            let response = webhook.call(&versioned, &matched, shown.as_ref(), true).await;
            let changed = match (&response, &shown) {
                (Ok(Some(_)), shown) if shown.is_none() || attributes.operation == Operation::Connect => {
                    let name = quote(&webhook.name);
                    return Err(Status::internal(format!(
                        "admission webhook {name} attempted to modify the object, which is not supported for this operation"
                    )));
                }
                (Ok(Some(operations)), Some(shown)) => {
                    let mut new = shown.clone();
                    patch::json_patch(&mut new, operations).map_err(Status::internal)?;
                    prune_and_default(&matched, versioned.type_name(&matched), &mut new)
                        .map_err(Status::internal)?;
                    Some(new).filter(|new| new != shown)
                }
                _ => None,
            };
            let annotation = json!({
                "configuration": webhook.configuration, "webhook": webhook.name, "mutated": changed.is_some(),
            });
            attributes.annotate(&format!("{MUTATION}/{place}"), annotation.to_string());
            if let Ok(Some(operations)) = &response {
                let annotation = || {
                    json!({
                        "configuration": webhook.configuration, "webhook": webhook.name,
                        "patch": operations, "patchType": "JSONPatch",
                    })
                };
                attributes.annotate_content(&format!("{PATCH}/{place}"), || annotation().to_string());
            }
            if let (Some(new), Some(value)) = (changed, value.as_deref_mut()) {
                versioned.write_back(new, &matched, value).await?;
                reinvocation.webhooks.object_changed();
                reinvocation.changed = true;
            }
            if webhook.reinvoke_if_needed {
                reinvocation.webhooks.remember(&key);
            }
            if let Err(refusal) = response {
                webhook.apply_failure_policy(
                    attributes,
                    refusal,
                    &format!("failed-open.{MUTATION}/{place}"),
                )?;
            }
        }
        reinvocation.webhooks.end(value.as_deref());
        Ok(())
    }
}
