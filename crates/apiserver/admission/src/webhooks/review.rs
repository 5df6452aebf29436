//! AdmissionReview: the request to a webhook, and its response.
//!
//! Source: apiserver `pkg/admission/plugin/webhook/request/admissionreview.go`, `…/errors/statuserror.go`.

use apimachinery::status::{Status, quote};
use apimachinery::views::metav1::StatusMut;
use apimachinery::views::{List, ViewMut};
use apimachinery::{Object, Value, meta};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

const GROUP: &str = "admission.k8s.io";
pub(super) const JSON_PATCH: &str = "JSONPatch";
const KIND: &str = "AdmissionReview";

pub(super) struct Request {
    pub(super) review: Value,
    uid: String,
    version: &'static str,
}

pub(super) struct Response {
    pub(super) allowed: bool,
    pub(super) warnings: Vec<String>,
    pub(super) annotations: Vec<(String, String)>,
    /// A Status, or null
    pub(super) result: Value,
    pub(super) patch: Option<Vec<u8>>,
    pub(super) patch_type: String,
}

/// The response does not belong to the request, or contradicts itself.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error("webhook response was absent")]
    Absent,
    #[error("response.patch is not base64: {0}")]
    PatchEncoding(#[from] base64::DecodeError),
    #[error("expected response.uid={}, got {}", quote(.expected), quote(.found))]
    Uid { expected: String, found: String },
    #[error("expected webhook response of {expected}, Kind={KIND}, got {found}, Kind={kind}")]
    Kind { expected: String, found: String, kind: String },
    #[error("validating webhook may not return response.{0}")]
    NotMutating(&'static str),
    #[error("webhook returned response.patch but not response.patchType")]
    NoPatchType,
    #[error("webhook returned response.patchType but not response.patch")]
    NoPatch,
    #[error("webhook returned invalid response.patchType of \"\"")]
    EmptyPatchType,
}

pub(super) fn first_known_version(versions: List<'_, &str>) -> Option<&'static str> {
    versions.iter().find_map(|version| ["v1", "v1beta1"].into_iter().find(|known| *known == version))
}

impl Request {
    pub(super) fn new(
        version: &'static str,
        request: Object,
        object: Option<&Value>,
        old: Option<Value>,
    ) -> Request {
        let uid = uuid::Uuid::new_v4().to_string();
        let mut whole = Object::new();
        whole.insert("uid".to_owned(), json!(uid));
        whole.extend(request);
        whole.insert("object".to_owned(), object.cloned().unwrap_or_default());
        whole.insert("oldObject".to_owned(), old.unwrap_or_default());
        let review = json!({"kind": KIND, "apiVersion": format!("{GROUP}/{version}"), "request": whole});
        Request { review, uid, version }
    }

    /// Parses the response.
    pub(super) fn verify_response(&self, review: &Value, may_patch: bool) -> Result<Response, ResponseError> {
        let response = &review["response"];
        if !response.is_object() {
            return Err(ResponseError::Absent);
        }
        let text = |field: &str| response[field].as_str().unwrap_or_default();
        let patch = match text("patch") {
            "" => None,
            patch => Some(STANDARD.decode(patch)?),
        };
        if self.version == "v1" {
            self.check(review, text("uid"))?;
            let has_type = !response["patchType"].is_null();
            match (may_patch, patch.is_some(), has_type) {
                (false, true, _) => return Err(ResponseError::NotMutating("patch")),
                (false, _, true) => return Err(ResponseError::NotMutating("patchType")),
                (true, true, false) => return Err(ResponseError::NoPatchType),
                (true, false, true) => return Err(ResponseError::NoPatch),
                _ => {}
            }
            if has_type && text("patchType").is_empty() {
                return Err(ResponseError::EmptyPatchType);
            }
        }
        let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
        let annotations =
            annotations.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
        let warnings = response["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(Response {
            allowed: response["allowed"] == true,
            warnings: warnings.map(str::to_owned).collect(),
            annotations: annotations.collect(),
            // In JSON, upstream's name of the field is `status`.
            result: response["status"].clone(),
            patch: patch.filter(|_| may_patch),
            patch_type: if self.version == "v1" { text("patchType") } else { JSON_PATCH }.to_owned(),
        })
    }

    fn check(&self, review: &Value, uid: &str) -> Result<(), ResponseError> {
        if uid != self.uid {
            return Err(ResponseError::Uid { expected: self.uid.clone(), found: uid.to_owned() });
        }
        let sent = meta::of(review);
        let expected = format!("{GROUP}/{}", self.version);
        if sent.api_version() == expected && sent.kind() == KIND {
            return Ok(());
        }
        let found = match sent.api_version() {
            version if version.contains('/') => version.to_owned(),
            version => format!("/{version}"),
        };
        Err(ResponseError::Kind { expected, found, kind: sent.kind().to_owned() })
    }
}

/// The error for a client whose request was refused by a webhook.
pub(super) fn denial(webhook: &str, mut result: Value) -> Status {
    let mut status = StatusMut::of(&mut result);
    let sent = status.view();
    let why = match (sent.message(), sent.reason()) {
        ("", "") => " without explanation".to_owned(),
        ("", text) | (text, _) => format!(": {text}"),
    };
    let message = format!("admission webhook {} denied the request{why}", quote(webhook));
    if !(400..600).contains(&sent.code()) {
        status.code().set(400);
    }
    status.message().set(message.as_str());
    status.status().set("Failure");
    status.kind().set("Status");
    status.api_version().set("v1");
    Status::from_value(&result).unwrap_or_else(|| Status::bad_request(message))
}

#[cfg(test)]
mod tests {
    use apimachinery::views::View;

    use super::*;

    fn request(version: &str) -> Request {
        let version = first_known_version(List::of(&json!(["v7", version]))).unwrap();
        let request = Request::new(version, Object::new(), None, None);
        Request { uid: "1".to_owned(), ..request }
    }

    #[test]
    fn a_response_must_belong_to_the_request() {
        let v1 = |response: Value| json!({"kind": KIND, "apiVersion": "admission.k8s.io/v1", "response": response});
        let patch = STANDARD.encode("[]");
        for (response, may_patch, why) in [
            (json!({}), true, "webhook response was absent"),
            (v1(json!({"uid": "2"})), true, r#"expected response.uid="1", got "2""#),
            (
                json!({"response": {"uid": "1"}}),
                true,
                "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=",
            ),
            (
                v1(json!({"uid": "1", "patch": patch})),
                true,
                "webhook returned response.patch but not response.patchType",
            ),
            (
                v1(json!({"uid": "1", "patch": patch})),
                false,
                "validating webhook may not return response.patch",
            ),
            (
                v1(json!({"uid": "1", "patch": patch, "patchType": ""})),
                true,
                r#"webhook returned invalid response.patchType of """#,
            ),
        ] {
            assert_eq!(
                request("v1").verify_response(&response, may_patch).err().unwrap().to_string(),
                why,
                "{response}"
            );
        }
        let older =
            request("v1beta1").verify_response(&json!({"response": {"allowed": true, "patch": patch}}), true);
        assert_eq!(older.unwrap().patch, Some(b"[]".to_vec()));
        assert_eq!(first_known_version(List::of(&json!(["v7"]))), None);
    }

    #[test]
    fn a_denial_names_the_webhook_and_has_a_code_of_an_error() {
        for (result, code, message) in [
            (json!(null), 400, r#"admission webhook "a.b.c" denied the request without explanation"#),
            (json!({"reason": "no"}), 400, r#"admission webhook "a.b.c" denied the request: no"#),
            (
                json!({"code": 403, "message": "not you", "reason": "Forbidden"}),
                403,
                r#"admission webhook "a.b.c" denied the request: not you"#,
            ),
            (json!({"code": 200, "message": "x"}), 400, r#"admission webhook "a.b.c" denied the request: x"#),
        ] {
            let status = denial("a.b.c", result);
            assert_eq!((status.code, status.message.as_str()), (code, message));
        }
    }
}
