//! Certificate signing requests: approves those of kubelets, signs approved ones, and removes old ones.
//!
//! Invariant: a request is approved only if the API server confirms that its author may request such a certificate.
//! Source of rules and texts: upstream's `pkg/controller/certificates`. Not here: the signature (signer.rs).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::authorizationv1::{SubjectAccessReview, SubjectAccessReviewSpecMut};
use apimachinery::views::certificatesv1::{
    CertificateSigningRequest, CertificateSigningRequestCondition, CertificateSigningRequestConditionMut,
    CertificateSigningRequestMut, RequestConditionType,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::{Client, Error};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;
use tracing::error;

use super::signer::{CertificateRequest, Signer, not_after_s};

pub(crate) const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub(crate) const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
pub(crate) const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub(crate) const LEGACY: &str = "kubernetes.io/legacy-unknown";
const NODES: &str = "system:nodes";
/// How long a request is kept after it was issued or refused, and while it waits for that.
/// Source: upstream's `cleaner.go`.
const DECIDED_S_MAX: i64 = 3600;
const PENDING_S_MAX: i64 = 24 * 3600;
/// The longest pause before a request whose author lacked the permission is reviewed again. Source: upstream's
/// `certificate_controller.go`.
const REVIEW_PAUSE_S_MAX: i64 = 1000;

pub(crate) const APPROVING: Stateless = Stateless {
    name: "certificatesigningrequest-approving-controller",
    watches: &[Kind::CertificateSigningRequest],
    affected,
    plan: plan_approval,
};

pub(crate) struct SigningController {
    /// For the names that `by_name` lacks. Without it, their requests are left to others.
    pub(crate) signer: Option<Arc<Signer>>,
    pub(crate) by_name: BTreeMap<String, Arc<Signer>>,
}

impl Controller for SigningController {
    fn name(&self) -> &'static str {
        "certificatesigningrequest-signing-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::CertificateSigningRequest]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        affected(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let Some(request) = context.cache.get::<CertificateSigningRequest>("", &key.name) else {
            return Plan::default();
        };
        let signer = self.by_name.get(request.spec().signer_name()).or(self.signer.as_ref());
        signer.map(|signer| plan_signature(signer, context, request)).unwrap_or_default()
    }
}

pub(crate) const CLEANING: Stateless = Stateless {
    name: "certificatesigningrequest-cleaner-controller",
    watches: &[Kind::CertificateSigningRequest],
    affected,
    plan: plan_cleaning,
};

fn affected(_: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    keys.push(change.key());
}

/// Why the signer refuses the request.
fn refusal(signer: &str, requested: &CertificateRequest, usages: &[&str]) -> Option<String> {
    let purpose = match signer {
        KUBELET_CLIENT => "client auth",
        KUBELET_SERVING => "server auth",
        CLIENT => return refusal_of_client(usages),
        _ => return None,
    };
    let mut needed = [purpose, "digital signature", "key encipherment"];
    needed.sort_unstable();
    // `key encipherment` is optional, because only RSA keys have that usage.
    let is_needed = |usage: &&str| needed.contains(usage);
    let fits =
        usages.iter().all(is_needed) && [purpose, "digital signature"].iter().all(|u| usages.contains(u));
    let (allowed, forbidden): (_, &[&str]) = match signer {
        KUBELET_CLIENT => (None, &["DNS", "Email", "IP", "URI"]),
        _ => (Some(["DNS", "IP"]), &["Email", "URI"]),
    };
    if requested.organizations != [NODES] {
        return Some("subject organization is not system:nodes".to_owned());
    }
    if allowed.is_some_and(|kinds| !kinds.iter().any(|kind| requested.has_name(kind))) {
        return Some("DNS or IP subjectAltName is required".to_owned());
    }
    if let Some(kind) = forbidden.iter().find(|kind| requested.has_name(kind)) {
        return Some(format!("{kind} subjectAltNames are not allowed"));
    }
    let of_name = (!requested.common_name.starts_with("system:node:"))
        .then(|| "subject common name does not begin with system:node:".to_owned());
    let of_usages = (!fits).then(|| format!("usages did not match [{}]", needed.join(" ")));
    if signer == KUBELET_CLIENT { of_name.or(of_usages) } else { of_usages.or(of_name) }
}

fn refusal_of_client(usages: &[&str]) -> Option<String> {
    let allowed = ["digital signature", "key encipherment", "client auth"];
    match usages.iter().find(|usage| !allowed.contains(usage)) {
        Some(usage) => Some(format!("invalid usage for client certificate: {usage}")),
        None if usages.contains(&"client auth") => None,
        None => Some("missing required usage for client certificate: client auth".to_owned()),
    }
}

fn usages(request: CertificateSigningRequest<'_>) -> Vec<&str> {
    request.spec().usages().iter().collect()
}

fn plan_approval(context: &Context<'_>, key: &Key) -> Plan {
    let Some(request) = context.cache.get::<CertificateSigningRequest>("", &key.name) else {
        return Plan::default();
    };
    let is_decided = ["Approved", "Denied"].iter().any(|kind| request.condition(kind).is_some());
    let is_open = !is_decided && request.status().certificate().is_empty();
    if !is_open || request.spec().signer_name() != KUBELET_CLIENT {
        return Plan::default();
    }
    let Ok(requested) = CertificateRequest::read(request) else { return Plan::default() };
    if refusal(KUBELET_CLIENT, &requested, &usages(request)).is_some() {
        return Plan::default();
    }
    let is_own = requested.common_name == request.spec().username();
    let age_s = context.now.wall_s - request.object_meta().creation_timestamp().unix_s().unwrap_or(0);
    let (request, now) = (context.cache.share(request), context.now);
    Action::live("approve certificate", move |client| async move {
        let ways = [
            (
                "selfnodeclient",
                is_own,
                "Auto approving self kubelet client certificate after SubjectAccessReview.",
            ),
            ("nodeclient", true, "Auto approving kubelet client certificate after SubjectAccessReview."),
        ];
        for (subresource, _, message) in ways.into_iter().filter(|(_, applies, _)| *applies) {
            if !is_authorized(&client, CertificateSigningRequest::of(&request), subresource).await? {
                continue;
            }
            let mut approved = (*request).clone();
            let mut condition = conditions::condition("Approved", "True", "AutoApproved", message, now);
            CertificateSigningRequestConditionMut::of(&mut condition).last_update_time().set(now.text());
            CertificateSigningRequestMut::of(&mut approved).status().conditions().push(condition);
            Kind::CertificateSigningRequest.api(&client).update_subresource("approval", &approved).await?;
            return Ok(After::Change);
        }
        // The author may get the permission later.
        Ok(After::Time(Duration::from_secs(age_s.clamp(1, REVIEW_PAUSE_S_MAX).unsigned_abs())))
    })
    .into()
}

/// Whether the author of the request has a permission on signing requests.
async fn is_authorized(
    client: &Client,
    request: CertificateSigningRequest<'_>,
    subresource: &str,
) -> Result<bool, Error> {
    let mut spec = json!({"user": request.spec().username(), "resourceAttributes": {
        "group": "certificates.k8s.io", "version": "*", "resource": "certificatesigningrequests",
        "verb": "create", "subresource": subresource}});
    let mut user = SubjectAccessReviewSpecMut::of(&mut spec);
    user.groups().set_json(request.spec().groups().json().clone());
    user.uid().set(request.spec().uid());
    user.extra().set_json(request.spec().extra().json().clone());
    let review =
        json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec});
    let answer = client.api("authorization.k8s.io", "v1", "subjectaccessreviews").create(&review).await?;
    Ok(SubjectAccessReview::of(&answer).status().allowed())
}

fn plan_signature(signer: &Signer, context: &Context<'_>, request: CertificateSigningRequest<'_>) -> Plan {
    let name = request.spec().signer_name();
    let is_due = request.is_true("Approved")
        && !request.is_true("Failed")
        && request.status().certificate().is_empty();
    if !is_due || ![KUBELET_CLIENT, KUBELET_SERVING, CLIENT, LEGACY].contains(&name) {
        return Plan::default();
    }
    if signer.has_expired(context.now.wall_s) {
        // It has not failed: another CA may sign it.
        error!(request = request.meta().name(), "cannot sign a certificate, because the CA has expired");
        return Plan::default();
    }
    let mut changed = request.to_json();
    let refused =
        CertificateRequest::read(request).map(|requested| refusal(name, &requested, &usages(request)));
    let result = match refused {
        Ok(Some(why)) => Err(why),
        Ok(None) => signer.sign(request, context.now.wall_s).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match result {
        Ok(pem) => {
            CertificateSigningRequestMut::of(&mut changed).status().certificate().set(STANDARD.encode(pem))
        }
        Err(why) => {
            let mut known = request.copy_conditions();
            let mut condition =
                conditions::condition("Failed", "True", "SignerValidationFailure", &why, context.now);
            CertificateSigningRequestConditionMut::of(&mut condition)
                .last_update_time()
                .set(context.now.text());
            conditions::set(&mut known, condition);
            CertificateSigningRequestMut::of(&mut changed).status().conditions().set_json(json!(known));
        }
    }
    Action::status(Kind::CertificateSigningRequest, changed).into()
}

/// `None` for a request that has only conditions of other types.
fn kept_until_s(request: CertificateSigningRequest<'_>) -> Option<i64> {
    let conditions = request.status().conditions();
    if conditions.is_empty() {
        return Some(request.object_meta().creation_timestamp().unix_s()? + PENDING_S_MAX);
    }
    let end_s = |condition: CertificateSigningRequestCondition<'_>| {
        let kept_s = match condition.type_enum() {
            RequestConditionType::Approved if request.status().certificate().is_empty() => PENDING_S_MAX,
            RequestConditionType::Approved | RequestConditionType::Denied | RequestConditionType::Failed => {
                DECIDED_S_MAX
            }
            _ => return None,
        };
        Some(condition.last_update_time().unix_s()? + kept_s)
    };
    let certificate =
        STANDARD.decode(request.status().certificate()).ok().filter(|_| request.is_true("Approved"));
    conditions.iter().filter_map(end_s).chain(certificate.and_then(|pem| not_after_s(&pem))).min()
}

fn plan_cleaning(context: &Context<'_>, key: &Key) -> Plan {
    let Some(request) = context.cache.get::<CertificateSigningRequest>("", &key.name) else {
        return Plan::default();
    };
    let Some(end_s) = kept_until_s(request) else { return Plan::default() };
    if end_s <= context.now.wall_s {
        return Action::delete(request).into();
    }
    let mut plan = Plan::default();
    plan.wake_in_s(end_s - context.now.wall_s);
    plan
}

#[cfg(test)]
mod tests {
    use apimachinery::Value;
    use kubeclient::ObjectText;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

    use super::*;

    fn signer() -> Signer {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        let certificate = params.self_signed(&key).unwrap();
        Signer::new(&certificate.pem(), &key.serialize_pem()).unwrap()
    }

    fn request(organization: &str, usages: &[&str]) -> Value {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.distinguished_name.push(DnType::CommonName, "system:node:n1");
        let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
        json!({"metadata": {"name": "a", "resourceVersion": "1"},
               "spec": {"request": STANDARD.encode(pem), "signerName": KUBELET_CLIENT, "usages": usages, "expirationSeconds": 864_000},
               "status": {"conditions": [{"type": "Approved", "status": "True"}]}})
    }

    fn plan(controller: &SigningController, request: Value) -> Plan {
        let mut cache = Cache::default();
        cache.apply(Kind::CertificateSigningRequest, ObjectText::of(&Arc::new(request)), 0);
        let context = Context { cache: &cache, now: Now { wall_s: 1_800_000_000, ms: 0 }, failure: None };
        controller.plan(&context, &Key::new("", "a"))
    }

    #[test]
    fn a_ca_of_one_signer_signs_for_no_other() {
        for (name, actions) in [(KUBELET_CLIENT, 1), (KUBELET_SERVING, 0), (CLIENT, 0)] {
            let by_name = BTreeMap::from([(name.to_owned(), signer().into())]);
            let plan = plan(
                &SigningController { signer: None, by_name },
                request(NODES, &["digital signature", "client auth"]),
            );
            assert_eq!(plan.actions.len(), actions, "{name}");
        }
    }

    #[test]
    fn an_approved_kubelet_gets_its_certificate_and_nobody_else_does() {
        let good = ["digital signature", "client auth"];
        let wrong = "usages did not match [client auth digital signature key encipherment]";
        for (organization, usages, refusal) in [
            (NODES, good.as_slice(), ""),
            ("dev", &good, "subject organization is not system:nodes"),
            (NODES, &["digital signature", "server auth"], wrong),
        ] {
            let controller = SigningController { signer: Some(signer().into()), by_name: BTreeMap::new() };
            let plan = plan(&controller, request(organization, usages));
            let [Action::Update { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
            let object = CertificateSigningRequest::of(object);
            assert_eq!(!object.status().certificate().is_empty(), refusal.is_empty(), "{usages:?}");
            assert_eq!(object.is_true("Failed"), !refusal.is_empty());
            let last = object.status().conditions().iter().next_back().unwrap();
            assert_eq!(last.message(), refusal);
        }
    }

    #[test]
    fn a_request_that_waits_for_its_signer_is_kept_for_a_day() {
        for (condition, certificate, expected) in [
            ("Approved", "", Some(PENDING_S_MAX)),
            ("Approved", "issued", Some(DECIDED_S_MAX)),
            ("Denied", "", Some(DECIDED_S_MAX)),
            ("Reviewed", "", None),
        ] {
            let conditions = json!([{"type": condition, "lastUpdateTime": "1970-01-01T00:00:00Z"}]);
            let request = json!({"status": {"conditions": conditions, "certificate": certificate}});
            assert_eq!(kept_until_s(View::of(&request)), expected, "{request}");
        }
    }

    #[test]
    fn a_request_is_not_kept_longer_than_its_certificate_is_valid() {
        let mut request = request(NODES, &["client auth"]);
        request["spec"]["expirationSeconds"] = json!(600);
        request["status"]["conditions"][0]["lastUpdateTime"] = json!("1970-01-01T00:16:40Z");
        let certificate = signer().sign(View::of(&request), 1000).unwrap();
        request["status"]["certificate"] = json!(STANDARD.encode(certificate));
        assert_eq!(kept_until_s(View::of(&request)), Some(1600));
    }
}
