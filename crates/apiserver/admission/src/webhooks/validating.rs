//! Calls validating webhooks concurrently, with the final object.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use futures_util::future::join_all;

use super::Webhooks;
use crate::policies::versioned_attributes::VersionedAttributes;
use crate::{Attributes, Operation};

const FAILED_OPEN: &str = "failed-open.validating.webhook.admission.k8s.io";

impl Webhooks {
    /// `value` is in the version `form`.
    pub(crate) async fn validate(
        &self,
        attributes: &Attributes<'_>,
        form: &Arc<Resource>,
        value: &Value,
    ) -> Result<(), Status> {
        let webhooks = self.validating.about(attributes.resource);
        if webhooks.is_empty() || !super::apply_to(attributes) {
            return Ok(());
        }
        let versioned = VersionedAttributes::new(attributes, form).await?;
        let object = Some(value).filter(|_| attributes.operation != Operation::Delete);
        let mut matching = Vec::new();
        for webhook in webhooks {
            if let Some(matched) = webhook.matched(&versioned, object).await? {
                matching.push((webhook, matched));
            }
        }
        let responses = matching.iter().map(async |(webhook, matched)| {
            let shown = match object {
                Some(object) => Some(versioned.object(object, matched).await?),
                None => None,
            };
            webhook.call(&versioned, matched, shown.as_ref(), false).await
        });
        // The error is that of the first refusing webhook in configuration order, not of the fastest one.
        for (index, ((webhook, _), response)) in matching.iter().zip(join_all(responses).await).enumerate() {
            if let Err(refusal) = response {
                webhook.apply_failure_policy(
                    attributes,
                    refusal,
                    &format!("{FAILED_OPEN}/round_0_index_{index}"),
                )?;
            }
        }
        Ok(())
    }
}
