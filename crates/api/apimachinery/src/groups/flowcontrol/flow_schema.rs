//! FlowSchema.

use serde_json::json;

use super::mandatory;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{MetadataField, Status, Strategy, Subresource};
use crate::views::flowcontrolv1::{
    FlowSchema, FlowSchemaAt, FlowSchemaSpecMut, ResourcePolicyRuleAt, SubjectAt,
};
use crate::views::{Cursor, TextsAt, View};
use crate::{Value, checks, names, printer};

const PRECEDENCE_MAX: i64 = 10_000;
/// Sorted as upstream lists them.
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut spec: FlowSchemaSpecMut<'_>| spec.matching_precedence().set_default(1000)];

pub(crate) struct FlowSchemaStrategy;

impl<'a> Strategy<'a> for FlowSchemaStrategy {
    type Object = FlowSchema<'a>;

    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("PriorityLevel", "The priority level that matching requests get."),
        column("MatchingPrecedence", "Lower numbers are tried first."),
        column("DistinguisherMethod", "How flows are told apart."),
        AGE,
        column("MissingPL", "references a broken or non-existent PriorityLevelConfiguration"),
    ];

    fn validate(schema: FlowSchemaAt<'_>, _old: Option<FlowSchema<'_>>) {
        let spec = schema.spec();
        let (precedence, level) = (spec.matching_precedence(), spec.priority_level_configuration());
        match precedence.int() {
            ..=0 => precedence.invalid_as(precedence.int(), "must be a positive value"),
            1 if schema.metadata().name().text() != "exempt" => {
                precedence.invalid("only the schema named 'exempt' may have matchingPrecedence 1");
            }
            given if given > PRECEDENCE_MAX => {
                precedence.invalid(format!("must not be greater than {PRECEDENCE_MAX}"))
            }
            _ => {}
        }
        let distinguisher = spec.distinguisher_method();
        if distinguisher.is_set() && !["ByNamespace", "ByUser"].contains(&distinguisher.type_().text()) {
            let shown = json!({"Type": distinguisher.type_().text()});
            distinguisher.type_().unsupported_as(shown, &["ByNamespace", "ByUser"]);
        }
        let name = level.name();
        if name.require("must reference a priority level") {
            name.format(names::dns1123_subdomain);
        }
        for rule in spec.rules() {
            let subjects = rule.subjects();
            subjects.require("subjects must contain at least one value");
            for one in subjects {
                subject(one);
            }
            let (resources, others) = (rule.resource_rules(), rule.non_resource_rules());
            if resources.is_empty() && others.is_empty() {
                rule.required("at least one of resourceRules and nonResourceRules has to be non-empty");
            }
            for rule in resources {
                resource_rule(rule);
            }
            for rule in others {
                verbs(rule.verbs());
                let urls = rule.non_resource_urls();
                urls.require("nonResourceURLs must contain at least one value");
                checks::wildcard_alone(urls, "non-resource URLs");
                if !urls.view().contains("*") {
                    urls.iter().for_each(|url| url_pattern(&url));
                }
            }
        }
        let name = schema.metadata().name().text();
        if mandatory::flow_schema_spec(name).is_some_and(|fixed| !spec.view().is_same(&fixed)) {
            spec.invalid(format!("spec of '{name}' must equal the fixed value"));
        }
    }

    fn validate_update(_new: FlowSchemaAt<'_>, _old: FlowSchema<'_>) {}

    fn cells(schema: FlowSchema<'_>, now: Now) -> Vec<Value> {
        let spec = schema.spec();
        let dangling = schema.status().conditions().iter().find(|condition| condition.type_() == "Dangling");
        cells![
            schema.metadata().name(),
            spec.priority_level_configuration().name(),
            spec.matching_precedence(),
            printer::or(spec.distinguisher_method().type_(), "<none>"),
            now.age(schema),
            dangling.map_or("?", |condition| condition.status()),
        ]
    }
}

impl Subresource<'_, Status> for FlowSchemaStrategy {
    const KEPT_METADATA: &'static [MetadataField] = super::KEPT_METADATA;

    fn validate(schema: FlowSchemaAt<'_>, _old: FlowSchema<'_>) {
        super::condition_types(schema.status().conditions().iter());
    }
}

fn subject(subject: SubjectAt<'_>) {
    let (kind, account) = (subject.kind(), subject.service_account());
    let members = [
        ("ServiceAccount", "serviceAccount", *account, account.name()),
        ("User", "user", *subject.user(), subject.user().name()),
        ("Group", "group", *subject.group(), subject.group().name()),
    ];
    let Some((_, field, named, name)) = members.iter().find(|member| member.0 == kind.text()) else {
        return kind.unsupported_as(kind.text(), &["Group", "ServiceAccount", "User"]);
    };
    if !named.is_set() {
        named.required(&format!("{field} is required when subject kind is '{}'", kind.text()));
    } else if kind.text() == "ServiceAccount" {
        if name.text() != "*" {
            name.require_format(names::dns1123_subdomain);
        }
        if account.namespace().require("must specify namespace for service account") {
            account.namespace().format(names::dns1123_label);
        }
    } else {
        name.require("");
    }
    for (other_kind, field, other, _) in members.iter().filter(|member| member.0 != kind.text()) {
        other.forbid_if_set(&format!("{field} is forbidden when subject kind is not '{other_kind}'"));
    }
}

fn verbs(verbs: TextsAt<'_>) {
    verbs.require("verbs must contain at least one value");
    if verbs.texts().any(|verb| verb == "*") {
        checks::wildcard_alone(verbs, "verbs");
    } else if !verbs.texts().all(|verb| VERBS.contains(&verb)) {
        verbs.unsupported(VERBS);
    }
}

/// A path, perhaps with `/*` at its end.
fn url_pattern(url: &Cursor<'_>) {
    let text = url.text();
    let faults = [
        (text.is_empty(), "must not be empty"),
        (!text.starts_with('/'), "must start with slash"),
        (text.contains(' '), "must not contain white-space"),
        (text.contains("//"), "must not contain double slash"),
        (text.strip_suffix("/*").unwrap_or(text).contains('*'), "wildcard can only do suffix matching"),
    ];
    if let Some((_, why)) = faults.into_iter().find(|(applies, _)| *applies) {
        url.invalid(why);
    }
}

fn resource_rule(rule: ResourcePolicyRuleAt<'_>) {
    verbs(rule.verbs());
    let (groups, resources) = (rule.api_groups(), rule.resources());
    groups.require("resource rules must supply at least one api group");
    checks::wildcard_alone(groups, "api groups");
    resources.require("resource rules must supply at least one resource");
    checks::wildcard_alone(resources, "resources");
    let namespaces = rule.namespaces();
    if namespaces.is_empty() && !rule.cluster_scope().is_true() {
        namespaces.required("resource rules that are not cluster scoped must supply at least one namespace");
    }
    checks::wildcard_alone(namespaces, "namespaces");
    if !namespaces.texts().any(|namespace| namespace == "*") {
        for namespace in namespaces {
            for why in names::dns1123_label(namespace.text()) {
                namespace.invalid(format!("each member of this list must be '*' or a DNS-1123 label; {why}"));
            }
        }
    }
}
