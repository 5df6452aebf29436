//! POST of a TokenRequest to `serviceaccounts/{name}/token`.
//!
//! Rules and texts are upstream's (`pkg/registry/core/serviceaccount/storage/token.go`). Not here: content and
//! verification of tokens (crates/apiserver/auth).

use apimachinery::patch::apply;
use apimachinery::status::{FieldError, GroupKind, GroupResource, Path, Status};
use apimachinery::views::View;
use apimachinery::views::authenticationv1::{BoundObjectReference, TokenRequest};
use apimachinery::views::corev1::Pod;
use apimachinery::{Value, defaults, kinds, managed_fields, meta, time};
use apirequest::options::{Freshness, WriteOptions};
use apirequest::{Body, negotiate, now_s};
use auth::authn::service_accounts::{Bound, Grant};
use http::{Response, StatusCode};
use serde_json::json;

use super::Call;
use super::body::{self, Expected};

const KIND: GroupKind<'static> = GroupKind::new("authentication.k8s.io", "TokenRequest");
const TYPE_NAME: &str = "authentication.v1.TokenRequest";
const VALID_S_MIN: i64 = 600;
const VALID_S_MAX: i64 = 1 << 32;
/// Pods request this lifetime, and their programs may not reload the token. So the token is valid for longer, and late
/// use is recorded. Source: upstream pkg/serviceaccount `WarnOnlyBoundTokenExpirationSeconds`,
/// `ExpirationExtensionSeconds`.
const POD_VALID_S: i64 = 3_607;
const POD_VALID_S_EXTENDED: i64 = 365 * 24 * 3_600;

pub(super) async fn create(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let options = WriteOptions::parse(call.query(), "CreateOptions")?;
    let bytes = call.request.read_body().await?;
    let release = call.server.config().feature_gates.releases().emulated;
    let expected = Expected::named("authentication.k8s.io/v1", "TokenRequest", TYPE_NAME).in_release(release);
    let (mut sent, _) =
        body::read(&expected, &call.content_type(), &bytes, options.field_validation, call.request.notes())?;
    body::place(&mut sent, &call.namespace)?;
    defaults::apply_type(TYPE_NAME, &mut sent);
    let write = call.write(options);
    let ownership = write.ownership(&expected.api_version);
    let ownership = apply::Write { type_name: TYPE_NAME, kind: KIND.kind, ignored: &[], ..ownership };
    apply::record_update(ownership, &Value::Null, &mut sent);
    call.server.registry().admit_body(&write, &call.name, &mut sent).await?;
    let name = meta::of(&sent).name();
    if !name.is_empty() && name != call.name {
        let (metadata, why) = (Path::new("metadata"), "must match the service account name if specified");
        return Err(Status::invalid(
            KIND,
            &call.name,
            &[FieldError::invalid(&metadata.child("name"), name, why)],
        ));
    }
    let account = get(&call, "serviceaccounts", &call.namespace, &call.name).await?;
    let uid = meta::of(&account).uid().to_owned();
    let config = call.server.config();
    let checks_uid = config.feature_gates.is_on("TokenRequestServiceAccountUIDValidation");
    let sent_uid = meta::of(&sent).uid();
    if !sent_uid.is_empty() && sent_uid != uid {
        let why = format!(
            "the UID in the token request ({sent_uid}) does not match the UID of the service account ({uid})"
        );
        if checks_uid {
            return Err(Status::conflict(GroupResource::new(KIND.group, KIND.kind), &call.name, why));
        }
        call.request.notes().warn(format!(
            "{why} but TokenRequestServiceAccountUIDValidation is not enabled. In the future, this will return a \
             conflict error"
        ));
    }
    let spec = TokenRequest::of(&sent).spec();
    let mut valid_s = spec.expiration_seconds().unwrap_or_default();
    // Only tokens for webhooks have attestations, and their gate is off.
    if !spec.attestations().is_empty() {
        let why = "attestations may only be specified with a webhook bound object reference";
        let error =
            FieldError::invalid(&Path::new("spec.attestations"), spec.attestations().json().clone(), why);
        return Err(Status::invalid(KIND, "", &[error]));
    }
    check_validity(valid_s)?;
    let bound = bound(&call, spec.bound_object_ref()).await?;

    let longest_s = i64::try_from(config.service_account_max_token_expiration.as_secs()).unwrap_or(0);
    if longest_s > 0 && valid_s > longest_s {
        call.request
            .notes()
            .warn(format!("requested expiration of {valid_s} seconds shortened to {longest_s} seconds"));
        valid_s = longest_s;
    }
    let tokens = call.server.authenticator().service_accounts();
    valid_s = valid_s.min(tokens.valid_s_max());
    let mut audiences: Vec<String> = spec.audiences().iter().map(str::to_owned).collect();
    if audiences.is_empty() {
        audiences = tokens.audiences().to_vec();
    }
    let is_ours = audiences.iter().all(|audience| tokens.audiences().contains(audience));
    let of_pod = bound.iter().any(|bound| bound.claim == "pod");
    let extended =
        config.service_account_extend_token_expiration && of_pod && is_ours && valid_s == POD_VALID_S;
    let now_s = now_s();
    let grant = Grant {
        namespace: &call.namespace,
        account: &call.name,
        account_uid: &uid,
        bound: &bound,
        audiences: &audiences,
        now_s,
        valid_s: if extended { POD_VALID_S_EXTENDED.min(tokens.valid_s_max()) } else { valid_s },
        warn_after_s: extended.then_some(valid_s),
    };
    let token = match tokens.issue(&grant).await {
        Some(token) => token.map_err(|why| Status::internal(format!("failed to generate token: {why}")))?,
        None => {
            let what = "a token without --service-account-signing-key-file and --service-account-issuer";
            return Err(Status::not_implemented(what));
        }
    };
    let mut issued = json!({
        "kind": KIND.kind, "apiVersion": expected.api_version, "metadata": sent["metadata"],
        "spec": {
            "audiences": audiences, "expirationSeconds": valid_s, "boundObjectRef": spec.bound_object_ref().json(),
        },
        "status": {"token": token, "expirationTimestamp": time::format_s(now_s.saturating_add(valid_s))},
    });
    let mut metadata = meta::of_mut(&mut issued);
    metadata.set_name(&call.name).set_uid(&uid);
    metadata.set_creation_timestamp(&time::format_s(now_s));
    managed_fields::unfold(&mut issued);
    let headers = &call.request.parts().headers;
    negotiate::encode_object(TYPE_NAME, headers, StatusCode::CREATED, &issued)
}

fn check_validity(valid_s: i64) -> Result<(), Status> {
    let why = match valid_s {
        ..VALID_S_MIN => "may not specify a duration less than 10 minutes",
        VALID_S_MIN..=VALID_S_MAX => return Ok(()),
        _ => "may not specify a duration larger than 2^32 seconds",
    };
    let spec = Path::new("spec");
    let error = FieldError::invalid(&spec.child("expirationSeconds"), valid_s, why);
    Err(Status::invalid(KIND, "", &[error]))
}

async fn get(call: &Call<'_>, plural: &str, namespace: &str, name: &str) -> Result<Value, Status> {
    let resource = kinds::find("", "v1", plural).ok_or_else(Status::no_such_resource)?;
    let registry = call.server.registry();
    let object =
        registry.cacher().get(resource, namespace, name, Freshness::Consistent, call.deadline()).await?;
    Ok((**object.value()).clone())
}

/// The objects to which the token is bound, as claims.
async fn bound(call: &Call<'_>, reference: BoundObjectReference<'_>) -> Result<Vec<Bound>, Status> {
    if !reference.is_set() {
        return Ok(Vec::new());
    }
    let (name, kind) = (reference.name(), reference.kind());
    let (group, version) = match reference.api_version().split_once('/') {
        // Upstream reads a malformed version as none.
        Some((_, version)) if version.contains('/') => ("", ""),
        parts => parts.unwrap_or(("", reference.api_version())),
    };
    let (claim, plural, namespace) = match (group, kind) {
        ("", "Pod") => ("pod", "pods", call.namespace.as_str()),
        ("", "Secret") => ("secret", "secrets", call.namespace.as_str()),
        ("", "Node") => ("node", "nodes", ""),
        _ => {
            let why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
            return Err(Status::bad_request(why));
        }
    };
    let object = get(call, plural, namespace, name).await?;
    let uid = meta::of(&object).uid().to_owned();
    let pod = (claim == "pod").then(|| Pod::of(&object).spec());
    if pod.is_some_and(|pod| pod.service_account_name() != call.name) {
        return Err(Status::bad_request(format!(
            "cannot bind token for serviceaccount \"{}\" to pod running with different serviceaccount name.",
            call.name
        )));
    }
    if !reference.uid().is_empty() && reference.uid() != uid {
        let why = format!(
            "the UID in the bound object reference ({}) does not match the UID in record. The object might have been deleted and then recreated",
            reference.uid()
        );
        return Err(Status::conflict(GroupResource::new("", kind), name, why));
    }
    let mut bound = vec![Bound { claim, name: name.to_owned(), uid }];
    if let Some(node) = pod.map(|pod| pod.node_name()).filter(|node| !node.is_empty()) {
        let found = get(call, "nodes", "", node).await;
        let uid = found.map(|node| meta::of(&node).uid().to_owned()).unwrap_or_default();
        bound.push(Bound { claim: "node", name: node.to_owned(), uid });
    }
    Ok(bound)
}
