//! Kubelets and others request certificates, which are approved, denied and signed. The content of each is compared.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::Value;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use serde_json::json;
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::parse_x509_pem;

use super::workloads::{self, name_of};
use crate::family::{Family, Manager, Scene};
use crate::step::{Request, Verb};

pub(super) const FAMILY: Family = Family { name: "certificate", manager: &MANAGER, steps: 14, generate };

const MANAGER: Manager = Manager {
    name: "certificate",
    controllers: "csrapproving,csrsigning,garbagecollector",
    flags: &[
        "--cluster-signing-cert-file=ca.crt",
        "--cluster-signing-key-file=ca.key",
        "--cluster-signing-duration=48h",
    ],
    kinds: &[KIND],
    setup: Vec::new,
    blur,
    quiet_ms: 700,
    restarts: &[7],
    ..workloads::MANAGER
};

const KIND: &str = "CertificateSigningRequest";
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
const USAGES: &str = "signing,digital signature,content commitment,key encipherment,key agreement,data encipherment,\
    cert sign,crl sign,encipher only,decipher only,any,server auth,client auth,code signing,email protection,s/mime,\
    ipsec end system,ipsec tunnel,ipsec user,timestamping,ocsp signing,microsoft sgc,netscape sgc";

/// Each side has its own CA, and its own way to authenticate the history's user.
fn blur(key: String, mut object: Value) -> Option<(String, Value)> {
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        spec.retain(|field, _| !["uid", "extra"].contains(&field.as_str()));
    }
    if let Some(certificate) = object.pointer_mut("/status/certificate") {
        *certificate = certificate.as_str().and_then(describe).unwrap_or_else(|| "unreadable".into());
    }
    Some((key, object))
}

fn describe(certificate: &str) -> Option<Value> {
    let text = STANDARD.decode(certificate).ok()?;
    let (_, pem) = parse_x509_pem(&text).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let validity = certificate.validity();
    let mut described = json!({
        "subject": [certificate.subject().to_string(), STANDARD.encode(certificate.subject().as_raw())],
        "key": STANDARD.encode(certificate.public_key().raw),
        "seconds": validity.not_after.timestamp() - validity.not_before.timestamp(),
    });
    for extension in certificate.extensions() {
        let content = match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(_) => Value::Null,
            // Upstream gives one only to a CA.
            ParsedExtension::SubjectKeyIdentifier(_) => continue,
            ParsedExtension::ExtendedKeyUsage(usages) => {
                let mut usages = usages.clone();
                usages.other.sort_by_key(ToString::to_string);
                format!("{usages:?}").into()
            }
            other => format!("{other:?}").into(),
        };
        described[extension.oid.to_string()] = json!({"critical": extension.critical, "content": content});
    }
    Some(described)
}

fn generate(scene: &mut Scene) {
    let is_open = |request: &Value| request["status"]["conditions"].is_null();
    match scene.any(KIND, is_open).filter(|_| scene.chance(85)) {
        Some(open) => {
            let decision = scene.pick(&["Approved", "Approved", "Approved", "Approved", "Denied"]);
            let status =
                json!({"status": {"conditions": [{"type": decision, "status": "True", "reason": "ByHand"}]}});
            scene.send([Request::new(Verb::MergePatch, KIND, name_of(&open), status).to("approval")]);
        }
        None => {
            let (name, spec) = (format!("{}-{}", scene.namespace, scene.number), spec(scene));
            scene.create(KIND, &name, json!({"spec": spec}));
        }
    }
}

/// Mostly what its signer accepts.
fn spec(scene: &mut Scene) -> Value {
    let signer = scene.pick(&[
        KUBELET_CLIENT,
        KUBELET_CLIENT,
        KUBELET_SERVING,
        KUBELET_SERVING,
        CLIENT,
        CLIENT,
        "example.com/own",
    ]);
    let mut usages =
        vec!["digital signature", if signer == KUBELET_SERVING { "server auth" } else { "client auth" }];
    usages.extend(scene.chance(40).then_some("key encipherment"));
    if scene.chance(15) {
        usages.push(scene.pick(&USAGES.split(',').collect::<Vec<_>>()));
    }
    if scene.chance(10) {
        usages.remove(scene.below(2));
    }
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = subject(scene);
    if scene.chance(if signer == KUBELET_CLIENT { 15 } else { 85 }) {
        parameters.subject_alt_names = (0..=scene.below(3)).map(|_| alternative_name(scene)).collect();
    }
    let key = KeyPair::generate().expect("the system has random numbers");
    let request =
        parameters.serialize_request(&key).and_then(|request| request.pem()).expect("the names are valid");
    json!({"request": STANDARD.encode(request), "signerName": signer, "usages": usages,
        "expirationSeconds": scene.one_of(json!([null, null, 600, 28_799, 28_800, 1_000_000]))})
}

fn subject(scene: &mut Scene) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    // rcgen takes one value for each type, and has two ways to name a type.
    let numbered = |number| DnType::CustomDnType(vec![2, 5, 4, number]);
    let node = "system:node:a";
    for (percent, attribute, values) in [
        (10, numbered(3), &["system:node:first"][..]),
        (95, DnType::CommonName, &[node, node, node, node, node, "jane", "jürgen@example.com"]),
        (92, DnType::OrganizationName, &["system:nodes"]),
        (15, numbered(10), &["dev", "system:nodes", "a longer name & more"]),
        (15, DnType::OrganizationalUnitName, &["unit"]),
        (15, DnType::LocalityName, &["Köln"]),
        (15, DnType::StateOrProvinceName, &["NRW"]),
        (15, DnType::CountryName, &["DE"]),
        (10, numbered(5), &["42"]),
        (10, numbered(9), &["1 Main Street"]),
        (10, numbered(17), &["50667"]),
        (10, numbered(12), &["a title"]),
        (15, DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57_683, 2]), &["the UID of a user"]),
    ] {
        if scene.chance(percent) {
            subject.push(attribute, scene.pick(values));
        }
    }
    subject
}

fn alternative_name(scene: &mut Scene) -> SanType {
    let text = |text: &str| text.try_into().expect("it is ASCII");
    match scene.below(14) {
        0 => SanType::Rfc822Name(text("jane@example.com")),
        1 => SanType::URI(text("spiffe://example.com/jane")),
        2 => SanType::OtherName((vec![1, 3, 6, 1, 4, 1, 311, 20, 2, 3], "jane".into())),
        3..6 => SanType::IpAddress([10, 0, 0, 1].into()),
        6 => SanType::IpAddress([0xfd00, 0, 0, 0, 0, 0, 0, 1].into()),
        _ => SanType::DnsName(text(scene.pick(&["a", "b.example.com", "*.example.com"]))),
    }
}
