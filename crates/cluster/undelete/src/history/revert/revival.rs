//! Applies the volume check of `revert` to `undelete`, because a restored object can scale a StatefulSet down.
//!
//! Invariant: it refuses only on evidence of a loss, so a safe undelete needs no further permissions.

use anyhow::{Result, ensure};
use kubeclient::ListOptions;

use super::effects::Effects;
use super::{trial, volumes};
use crate::history::objects::Cluster;
use crate::history::plan::{Former, Plan};
use crate::history::stateful_sets::{self, CLAIMS};
use crate::history::{kinds, say_limits};

/// Fails if a controller would delete an existing volume. `state` says what was written so far.
pub(in crate::history) async fn check_volumes(cluster: &Cluster, plan: &Plan, state: &str) -> Result<()> {
    let mut plan = plan.clone();
    plan.objects.retain(|former| former.present.is_none());

    let (mut losses, mut needs_rehearsal) = (Vec::new(), false);
    for former in plan.objects.iter().filter(|former| can_scale_down(former)) {
        losses.extend(check_orphans(cluster, former).await?);
        needs_rehearsal = needs_rehearsal || has_visible_claims(cluster, former.meta().namespace()).await?;
    }
    if losses.is_empty() && needs_rehearsal {
        match trial::rehearse(cluster, &plan).await {
            Ok((rehearsal, _)) => {
                let found = volumes::find_losses(&Effects::new(&plan, &rehearsal)).into_iter();
                losses.extend(found.filter(|loss| !loss.causes.is_empty()).map(|mut loss| {
                    loss.causes.sort();
                    loss.causes.dedup();
                    format!("{} (caused by {})", loss.text, loss.causes.join(", "))
                }));
            }
            Err(error) => {
                say_limits(&[format!("Warning: cannot check for lost volumes: {}", error.root_cause())]);
            }
        }
    }

    say_limits(&losses);
    ensure!(
        losses.is_empty(),
        "{state}, because volumes would be lost. To restore the last replica count, omit --since or choose a later time. \
         To scale down and keep the claims, first delete their orphaned pods, or set whenScaled: Retain if the StatefulSet exists"
    );
    Ok(())
}

fn can_scale_down(former: &Former) -> bool {
    match kinds::name(&former.resource) {
        ("autoscaling", _) => former.object["spec"]["scaleTargetRef"]["kind"] == "StatefulSet",
        // A StatefulSet adopts a surplus pod, and deletes it with its claims.
        ("", "pods") => former.meta().label("statefulset.kubernetes.io/pod-name").is_some(),
        _ => stateful_sets::has_claims(former) && stateful_sets::deletes_when_scaled(&former.object),
    }
}

async fn has_visible_claims(cluster: &Cluster, namespace: &str) -> Result<bool> {
    let api = cluster.api(cluster.find(CLAIMS).await?, namespace).metadata_only();
    match api.list(&ListOptions::default()).await {
        Err(error) if error.is_forbidden() => Ok(false),
        listed => Ok(!listed?.items.is_empty()),
    }
}

/// The history shows which pods a StatefulSet has left behind, even to a user who may not read pods or claims.
async fn check_orphans(cluster: &Cluster, set: &Former) -> Result<Vec<String>> {
    let (pods, claims) = (cluster.find("pods").await?, cluster.find(CLAIMS).await?);
    let (namespace, mut losses) = (set.meta().namespace(), Vec::new());
    for ordinal in set.orphans.clone().filter(|it| stateful_sets::deletes_claims_of(&set.object, *it)) {
        let pod = format!("{}-{ordinal}", set.meta().name());
        if cluster.is_missing(pods, namespace, &pod).await? {
            continue;
        }
        for template in stateful_sets::list_templates(&set.object) {
            let claim = format!("{template}-{pod}");
            if !cluster.is_missing(claims, namespace, &claim).await? {
                losses.push(format!(
                    "persistentvolumeclaim {namespace}/{claim}: would be deleted, because {} has whenScaled: Delete and would remove the orphaned pod {pod}",
                    set.label()
                ));
            }
        }
    }
    Ok(losses)
}
