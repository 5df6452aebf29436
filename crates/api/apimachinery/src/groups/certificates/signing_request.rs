//! CertificateSigningRequest: the server records the caller, and the request itself cannot be changed.
//!
//! `/approval` changes the conditions Approved and Denied; `/status` changes the certificate and other conditions.
//! Not here: the permission to approve or sign for a signer (admission).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::x509;
use crate::checks::signer;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Approval, Context, Options, Status, Strategy, Subresource};
use crate::views::certificatesv1::{
    CertificateSigningRequest, CertificateSigningRequestAt, CertificateSigningRequestCondition,
    CertificateSigningRequestMut, CertificateSigningRequestStatus, CertificateSigningRequestStatusAt,
    CertificateSigningRequestStatusMut,
};
use crate::views::{Fill, ListAt, View, ViewMut};
use crate::{Value, printer, time};

const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
const VALIDITY_S_MIN: i64 = 600;
const DENIED: &str = "Denied";
const APPROVED: &str = "Approved";
const FAILED: &str = "Failed";
/// Accepted in stored requests only.
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";

pub(crate) struct CertificateSigningRequestStrategy;

impl<'a> Strategy<'a> for CertificateSigningRequestStrategy {
    type Object = CertificateSigningRequest<'a>;

    const OPTIONS: Options = Options {
        name_format: crate::names::path_segment,
        reset_fields: &[&["spec"], &["status"]],
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        AGE,
        column("SignerName", "The signer that the request is meant for."),
        column("Requestor", "The user who made the request."),
        column("RequestedDuration", "How long the certificate should be valid."),
        column("Condition", "Conditions of the request."),
    ];

    /// Replaces the requester's identity in the object by that of the caller.
    fn prepare_create(mut request: CertificateSigningRequestMut<'_>, context: &Context<'_>) {
        let (mut spec, user) = (request.spec(), context.user);
        spec.username().remove();
        spec.uid().remove();
        spec.groups().remove();
        spec.extra().remove();
        spec.username().set(user.name);
        spec.uid().set(user.uid);
        if !user.groups.is_empty() {
            spec.groups().set_json(json!(user.groups));
        }
        if !user.extra.is_empty() {
            spec.extra().set_json(json!(user.extra));
        }
    }

    fn validate(request: CertificateSigningRequestAt<'_>, _old: Option<CertificateSigningRequest<'_>>) {
        let spec = request.spec();
        if let Err(why) = x509::subject_organizations(request.view()) {
            spec.request().invalid(why.to_string());
        }
        spec.usages().require("");
        let mut seen = BTreeSet::new();
        for usage in spec.usages() {
            usage.one_of_even_empty(USAGES);
            if !seen.insert(usage.text()) {
                usage.duplicate_as(usage.text());
            }
        }
        match spec.signer_name().text() {
            LEGACY_SIGNER => {
                spec.signer_name().invalid("the legacy signerName is not allowed via this API version")
            }
            _ => signer::name(&spec.signer_name()),
        }
        if spec.expiration_seconds().view().is_some_and(|validity_s| validity_s < VALIDITY_S_MIN) {
            spec.expiration_seconds()
                .invalid("may not specify a duration less than 600 seconds (10 minutes)");
        }
    }

    fn prepare_update(
        mut request: CertificateSigningRequestMut<'_>,
        old: CertificateSigningRequest<'_>,
        _context: &Context<'_>,
    ) {
        request.spec().copy_from(old.spec());
    }

    fn validate_update(request: CertificateSigningRequestAt<'_>, old: CertificateSigningRequest<'_>) {
        request.spec().require_unchanged(old.spec());
    }

    fn cells(request: CertificateSigningRequest<'_>, now: Now) -> Vec<Value> {
        let (spec, status) = (request.spec(), request.status());
        let has = |type_: &&str| !of_type(status, type_).is_empty();
        let decision = [DENIED, APPROVED].into_iter().find(has).unwrap_or("Pending");
        let states = [
            Some(decision),
            Some(FAILED).filter(has),
            (!status.certificate().is_empty()).then_some("Issued"),
        ];
        cells![
            request.metadata().name(),
            now.age(request),
            printer::or(spec.signer_name(), "<none>"),
            spec.username(),
            spec.expiration_seconds().map_or("<none>".to_owned(), time::human_duration),
            printer::join(states.into_iter().flatten(), ","),
        ]
    }
}

impl Subresource<'_, Status> for CertificateSigningRequestStrategy {
    const RESET_FIELDS: crate::strategy::FieldPaths = &[&["spec"], &["status", "conditions"]];

    fn prepare(
        mut request: CertificateSigningRequestMut<'_>,
        old: CertificateSigningRequest<'_>,
        context: &Context<'_>,
    ) {
        for decision in [APPROVED, DENIED] {
            keep_conditions(request.status(), old.status(), decision);
        }
        set_times(request.status(), old.status(), context.now_s);
    }

    /// A certificate can be issued once.
    fn validate(request: CertificateSigningRequestAt<'_>, old: CertificateSigningRequest<'_>) {
        conditions(request.status(), old.status(), false);
        let (certificate, known) = (request.status().certificate(), old.status().certificate());
        if !certificate.differs_from(known) {
            return;
        }
        if !known.is_empty() {
            certificate.forbidden("updates may not modify existing certificate content");
        }
        if !certificate.is_empty()
            && let Err(why) = x509::check_certificates(certificate.text())
        {
            certificate.invalid_as("<certificate data>", why.to_string());
        }
    }
}

impl Subresource<'_, Approval> for CertificateSigningRequestStrategy {
    /// Takes only the conditions from the request.
    fn prepare(
        mut request: CertificateSigningRequestMut<'_>,
        old: CertificateSigningRequest<'_>,
        context: &Context<'_>,
    ) {
        let sent = request.status().conditions().remove();
        request.status().set_json(old.status().option().map_or(json!({}), |status| status.json().clone()));
        request.status().conditions().set_json(sent);
        set_times(request.status(), old.status(), context.now_s);
    }

    fn validate(request: CertificateSigningRequestAt<'_>, old: CertificateSigningRequest<'_>) {
        conditions(request.status(), old.status(), true);
    }
}

fn of_type<'a>(status: CertificateSigningRequestStatus<'a>, type_: &str) -> Vec<&'a Value> {
    status.conditions().iter().filter(|condition| condition.type_() == type_).map(View::json).collect()
}

/// Restores the conditions of a type. If their number differs, validation refuses the write.
fn keep_conditions(
    mut status: CertificateSigningRequestStatusMut<'_>,
    old: CertificateSigningRequestStatus<'_>,
    type_: &str,
) {
    let kept = of_type(old, type_);
    if of_type(status.view(), type_).len() != kept.len() {
        return;
    }
    let mut kept = kept.into_iter().cloned();
    for mut condition in status.conditions().items() {
        if condition.view().type_() == type_ {
            condition.set_json(kept.next().into());
        }
    }
}

fn set_times(
    mut status: CertificateSigningRequestStatusMut<'_>,
    old: CertificateSigningRequestStatus<'_>,
    now_s: i64,
) {
    let now = time::format_s(now_s);
    let dated = old.conditions().iter().filter(|known| known.last_transition_time().is_set());
    let times: BTreeMap<_, _> = dated
        .rev()
        .map(|known| ((known.type_(), known.status()), known.last_transition_time().text()))
        .collect();
    for mut condition in status.conditions().items() {
        let sent = condition.view();
        let since = times.get(&(sent.type_(), sent.status())).map_or(now.clone(), |time| (*time).to_owned());
        condition.last_update_time().set_default(&*now);
        condition.last_transition_time().set_default(since);
    }
}

/// A decision can only be made through `/approval`, and is final.
fn conditions(
    status: CertificateSigningRequestStatusAt<'_>,
    old: CertificateSigningRequestStatus<'_>,
    may_decide: bool,
) {
    let conditions = status.conditions();
    if conditions.view().as_slice() != old.conditions().as_slice() {
        each_condition(conditions);
    }
    for type_ in [APPROVED, DENIED, FAILED] {
        let (before, after) = (of_type(old, type_), of_type(status.view(), type_));
        let may_set = type_ == FAILED || may_decide;
        let what = match after.len().cmp(&before.len()) {
            std::cmp::Ordering::Less => "remove",
            std::cmp::Ordering::Greater if !may_set => "add",
            std::cmp::Ordering::Equal if !may_set && before != after => "modify",
            _ => continue,
        };
        conditions.forbidden(format!("updates may not {what} a condition of type \"{type_}\""));
    }
}

fn each_condition(conditions: ListAt<'_, CertificateSigningRequestCondition<'_>>) {
    let mut seen = BTreeSet::new();
    for condition in conditions {
        let type_ = condition.type_();
        type_.require("");
        condition.status().require_one_of(match type_.text() {
            APPROVED | DENIED | FAILED => &["True"],
            _ => &["False", "True", "Unknown"],
        });
        if type_.text() == APPROVED && seen.contains(DENIED)
            || type_.text() == DENIED && seen.contains(APPROVED)
        {
            conditions.invalid_as(type_.text(), "Approved and Denied conditions are mutually exclusive");
        }
        if !seen.insert(type_.text()) {
            type_.duplicate_as(type_.text());
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use rustls_pki_types::pem::{PemObject, SectionKind};

    use super::*;
    use crate::rest::{self, Caller, Part};
    use crate::status::FieldError;
    use crate::validate;
    use crate::validate::tests::{CONTEXT, resource};

    const REQUESTS: &str = "certificates.k8s.io/v1/certificatesigningrequests";

    fn prepare_create(request: &mut Value, groups: &[String]) {
        let user = Caller { name: "jiang", groups, ..CONTEXT.user };
        rest::prepare_create(resource(REQUESTS), request, &Context { user, ..CONTEXT });
    }

    fn request(organization: &str) -> Value {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
        json!({"metadata": {"name": "a"}, "spec": {"request": STANDARD.encode(pem), "signerName": "example.com/s", "usages": ["client auth"]}})
    }

    fn messages(errors: &[FieldError]) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_caller_is_who_asks_whatever_the_client_writes() {
        let mut sent = request("dev");
        sent["spec"]["username"] = json!("system:node:n1");
        sent["spec"]["groups"] = json!(["system:masters"]);
        sent["spec"]["extra"] = json!({"a": ["b"]});
        prepare_create(&mut sent, &["dev".to_owned()]);
        assert_eq!((&sent["spec"]["username"], &sent["spec"]["groups"]), (&json!("jiang"), &json!(["dev"])));
        assert!(sent["spec"].get("extra").is_none() && sent["spec"].get("uid").is_none());
        prepare_create(&mut sent, &[]);
        assert!(sent["spec"].get("groups").is_none());
    }

    #[test]
    fn a_request_must_be_signed_with_its_own_key() {
        let good = request("dev");
        assert_eq!(x509::subject_organizations(View::of(&good)).unwrap(), ["dev"]);
        assert!(validate::create(resource(REQUESTS), &good).is_empty());
        let mut bad = good.clone();
        bad["spec"]["request"] = json!(STANDARD.encode("no request"));
        bad["spec"]["usages"] = json!(["client auth", "client auth", "fun"]);
        bad["spec"]["signerName"] = json!("signer");
        bad["spec"]["expirationSeconds"] = json!(5);
        let found = messages(&validate::create(resource(REQUESTS), &bad)).join("\n");
        for expected in [
            "spec.request",
            "usages[1]: Duplicate",
            "usages[2]: Unsupported",
            "example.com/signer-name",
            "600 seconds",
        ] {
            assert!(found.contains(expected), "{expected} in {found}");
        }
        let der = STANDARD.decode(good["spec"]["request"].as_str().unwrap()).unwrap();
        let (_, mut der) = <(SectionKind, Vec<u8>)>::from_pem_slice(&der).unwrap();
        let at = der.windows(3).position(|bytes| bytes == b"dev").unwrap();
        der[at] = b'D';
        let pem = format!(
            "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
            STANDARD.encode(der)
        );
        assert!(
            x509::subject_organizations(View::of(&json!({"spec": {"request": STANDARD.encode(pem)}})))
                .is_err()
        );
    }

    /// The object after a write of one part, and the errors.
    fn write(part: Part, new: &Value, old: &Value) -> (Value, String) {
        let mut new = new.clone();
        rest::prepare_update(resource(REQUESTS), part, &mut new, old, &CONTEXT);
        let errors = messages(&validate::update_part(resource(REQUESTS), part, &new, old)).join("; ");
        (new, errors)
    }

    #[test]
    fn only_approval_decides_and_only_status_issues_and_the_spec_stays() {
        let condition = |kind: &str| json!({"type": kind, "status": "True", "lastUpdateTime": "2026-01-01T00:00:00Z", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let pending = json!({"spec": {"username": "jiang"}, "status": {}});
        let approved =
            json!({"spec": {"username": "admin"}, "status": {"conditions": [condition("Approved")]}});
        let (written, errors) = write(Part::Approval, &approved, &pending);
        assert_eq!((errors.as_str(), &written["spec"]["username"]), ("", &json!("jiang")));
        for (part, new, old, expected) in [
            (Part::Status, approved.clone(), &pending, "may not add a condition of type \"Approved\""),
            (Part::Approval, pending.clone(), &written, "may not remove a condition of type \"Approved\""),
            (Part::Status, json!({"status": {"certificate": "eA=="}}), &pending, "at least one CERTIFICATE"),
            (
                Part::Approval,
                json!({"status": {"conditions": [condition("Approved"), condition("Denied")]}}),
                &pending,
                "mutually exclusive",
            ),
        ] {
            let (_, errors) = write(part, &new, old);
            assert!(errors.contains(expected), "{expected}: {errors}");
        }
        let mut sent = written.clone();
        sent["status"]["certificate"] = json!("eA==");
        let (kept, errors) = write(Part::Approval, &sent, &written);
        assert_eq!((errors.as_str(), kept["status"].get("certificate")), ("", None));
        let mut again = written.clone();
        again["status"]["conditions"][0] = json!({"type": "Approved", "status": "True"});
        assert_eq!(write(Part::Status, &again, &written), (written.clone(), String::new()));
    }
}
