//! A kubelet may request certificates only for its own pods, and from the signers that these pods name.
//!
//! What an outdated cache could explain is an internal error, as upstream, so that the kubelet tries again.

use apimachinery::meta;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::certificatesv1::PodCertificateRequest;
use apimachinery::views::corev1::{Pod, Volume};
use auth::authz::{self, Decision};
use auth::pod_references::MIRROR;
use storage::resources::{NODES, PODS, SERVICE_ACCOUNTS};

use super::get;
use crate::{Attributes, Operation};

pub(super) async fn check(
    attributes: &Attributes<'_>,
    node: &str,
    request: PodCertificateRequest<'_>,
) -> Result<(), Status> {
    let operation = if attributes.operation == Operation::Delete { "DELETE" } else { "UPDATE" };
    attributes.require(
        attributes.operation == Operation::Create,
        format_args!("unexpected operation {operation}"),
    )?;
    let (spec, namespace) = (request.spec(), attributes.namespace);
    let (named, account) = (spec.node_name(), spec.service_account_name());
    attributes.require(
        named == node,
        format_args!(
            "PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node {node:?}"
        ),
    )?;
    let missing = |noun: &str, name: &str, status: Status| {
        Status::unforeseen(format!(
            "while retrieving {noun} {name:?} named in the PodCertificateRequest: {}",
            status.message
        ))
    };
    let key = format!("{namespace}/{}", spec.pod_name());
    let about = format!("PodCertificateRequest for pod {key:?}");

    let found = get(attributes, NODES, "", node).await.map_err(|status| missing("node", node, status))?;
    let (sent, uid) = (spec.node_uid(), meta::of(found.value()).uid());
    if sent != uid {
        let why = format!("{about} names node UID {sent:?}, inconsistent with the running node ({uid:?})");
        return Err(Status::unforeseen(why));
    }

    let found = get(attributes, PODS, namespace, spec.pod_name())
        .await
        .map_err(|status| missing("pod", &key, status))?;
    let pod = Pod::of(found.value());
    let (sent, uid) = (spec.pod_uid(), pod.metadata().uid());
    if sent != uid {
        let why = format!("{about} contains pod UID ({sent:?}) which differs from running pod {uid:?}");
        return Err(Status::unforeseen(why));
    }
    attributes.require(
        pod.spec().node_name() == node,
        format_args!("pod {key:?} is not running on node {node:?} named in the PodCertificateRequest"),
    )?;
    attributes
        .require(pod.metadata().annotation(MIRROR).is_none(), format_args!("pod {key:?} is a mirror pod"))?;
    let own = pod.spec().service_account_name();
    attributes.require(
        own == account,
        format_args!(
            "{about} contains serviceAccountName ({account:?}) that differs from running pod ({own:?})"
        ),
    )?;

    let found = get(attributes, SERVICE_ACCOUNTS, namespace, account).await;
    let found =
        found.map_err(|status| missing("service account", &format!("{namespace}/{account}"), status))?;
    let (sent, uid) = (spec.service_account_uid(), meta::of(found.value()).uid());
    if sent != uid {
        return Err(Status::unforeseen(format!(
            "{about} names service account UID {sent:?}, which differs from the running service account ({uid:?})"
        )));
    }
    check_signer(attributes, pod, spec.signer_name()).await
}

/// The pod mounts a certificate of the signer, or the node has the permission for the pod's account.
async fn check_signer(attributes: &Attributes<'_>, pod: Pod<'_>, signer: &str) -> Result<(), Status> {
    let names_signer = |volume: Volume<'_>| {
        let mut sources =
            volume.projected().sources().iter().filter_map(|each| each.pod_certificate().option());
        sources.any(|certificate| certificate.signer_name() == signer)
    };
    if pod.spec().volumes().iter().any(names_signer) {
        return Ok(());
    }
    let resource = signer.replace('/', ":");
    let asked = authz::Attributes {
        verb: "request-serviceaccounts-podcertificate-signer",
        is_resource: true,
        namespace: attributes.namespace,
        api_group: &attributes.resource.group,
        api_version: &attributes.resource.version,
        resource: &resource,
        name: pod.spec().service_account_name(),
        ..authz::Attributes::of_user(attributes.caller)
    };
    let why = match attributes.environment.authorize(&asked).await {
        Decision::Allow(_) => return Ok(()),
        Decision::Deny(_) | Decision::NoOpinion(_) => {
            let key = format!("{}/{}", attributes.namespace, pod.metadata().name());
            format!("pod {key:?} does not mount a podCertificate projected volume for signer {signer:?}")
        }
        Decision::Failed(error) | Decision::FailedClosed(error) => {
            let user = &attributes.caller.name;
            format!(
                "error authorizing {user} to request podcertificaterequests for signer {signer:?}: {error}"
            )
        }
    };
    Err(attributes.forbidden(why))
}
