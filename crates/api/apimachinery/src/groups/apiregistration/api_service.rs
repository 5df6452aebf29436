//! APIService: a group and version, and the service behind it.

use serde_json::json;

use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{MetadataField, Options, Status, Strategy, Subresource};
use crate::views::apiregistrationv1::{
    APIService, APIServiceAt, APIServiceConditionType, APIServiceStatusMut, ConditionStatus,
    ServiceReferenceMut,
};
use crate::views::{View, ViewMut};
use crate::{Value, names};

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut service: ServiceReferenceMut<'_>| service.port().set_default(443)];

pub(crate) struct APIServiceStrategy;

impl<'a> Strategy<'a> for APIServiceStrategy {
    type Object = APIService<'a>;

    /// The name for the core group is `v1.`.
    const OPTIONS: Options =
        Options { name_format: names::path_segment, has_plain_finalizers: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Service", "The reference to the service that hosts this API endpoint."),
        column("Available", "Whether this service is available."),
        AGE,
    ];

    fn initial_status(service: APIService<'_>, status: &mut Value) {
        if !service.spec().service().is_set() {
            APIServiceStatusMut::of(status).conditions().push(json!({
            "type": "Available", "status": "True", "lastTransitionTime": service.metadata().field("creationTimestamp"),
            "reason": "Local", "message": "Local APIServices are always available",
        }));
        }
    }

    fn validate(service: APIServiceAt<'_>, _old: Option<APIService<'_>>) {
        let (metadata, spec) = (service.metadata(), service.spec());
        let (group, version) = (spec.group(), spec.version());
        let required = format!("{}.{}", version.text(), group.text());
        for name in [metadata.generate_name(), metadata.name()] {
            if !name.is_empty() && name.text() != required && names::path_segment(name.text()).is_empty() {
                name.invalid(format!("must be `spec.version+\".\"+spec.group`: {required:?}"));
            }
        }
        if group.is_empty() && version.text() != "v1" {
            group.required("only v1 may have an empty group and it better be legacy kube");
        }
        group.format(names::dns1123_subdomain);
        version.format_even_empty(names::dns1035_label);
        for (priority, most) in [(spec.group_priority_minimum(), 20_000), (spec.version_priority(), 1_000)] {
            if !(1..=most).contains(&priority.int()) {
                priority.invalid_as(priority.int(), format!("must be positive and less than {most}"));
            }
        }
        let (backend, authority, insecure) =
            (spec.service(), spec.ca_bundle(), spec.insecure_skip_tls_verify());
        if !backend.is_set() {
            if !authority.is_empty() {
                let shown = format!("{} bytes", authority.text().trim_end_matches('=').len() * 3 / 4);
                authority.invalid_as(shown, "local APIServices may not have a caBundle");
            }
            if insecure.is_true() {
                insecure.invalid("local APIServices may not have insecureSkipTLSVerify");
            }
            return;
        }
        backend.namespace().require("");
        backend.name().require("");
        let port = backend.port();
        let wrong = names::port_number(port.int());
        if !wrong.is_empty() {
            port.invalid_as(port.int(), format!("port is not valid: {}", wrong.join(", ")));
        }
        if insecure.is_true() && !authority.is_empty() {
            insecure.invalid("may not be true if caBundle is present");
        }
    }

    fn validate_update(_new: APIServiceAt<'_>, _old: APIService<'_>) {}

    fn cells(api: APIService<'_>, now: Now) -> Vec<Value> {
        let service = api
            .spec()
            .service()
            .option()
            .map(|service| format!("{}/{}", service.namespace(), service.name()));
        let available = match api
            .status()
            .conditions()
            .iter()
            .find(|condition| condition.type_enum() == APIServiceConditionType::Available)
        {
            Some(condition) if condition.status_enum() == ConditionStatus::True => "True".to_owned(),
            Some(condition) => format!("{} ({})", condition.status(), condition.reason()),
            None => "Unknown".to_owned(),
        };
        cells![api.metadata().name(), service.as_deref().unwrap_or("Local"), available, now.age(api)]
    }
}

impl Subresource<'_, Status> for APIServiceStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(service: APIServiceAt<'_>, _old: APIService<'_>) {
        for condition in service.status().conditions() {
            condition.status().one_of_even_empty(&["True", "False", "Unknown"]);
        }
    }
}
