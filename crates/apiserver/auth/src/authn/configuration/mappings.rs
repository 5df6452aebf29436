//! Claims and expressions that determine the user of a token.
//!
//! Texts are upstream's. Not here: evaluating them (`oidc/claims.rs`).

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use apimachinery::names;
use apimachinery::status::{FieldError, Path as Field};
use cel::declare::{Declared, Shape};
use cel::{Environment, Type};
use regex::Regex;
use serde::Deserialize;

use super::Jwt;
use crate::authn::oidc::{Mapping, Rule, Source};

const UNVERIFIED: &str = "claims.email_verified must be used in claimMappings.username.expression or \
    claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in \
    claimMappings.username.expression";

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct ClaimRule {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ClaimMappings {
    pub(super) username: Prefixed,
    pub(super) groups: Prefixed,
    pub(super) uid: Plain,
    pub(super) extra: Vec<Extra>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Prefixed {
    pub(super) claim: String,
    pub(super) prefix: Option<String>,
    pub(super) expression: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Plain {
    claim: String,
    expression: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Extra {
    key: String,
    value_expression: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
pub(super) struct UserRule {
    expression: String,
    message: String,
}

impl ClaimRule {
    pub(super) fn required((claim, value): &(String, String)) -> ClaimRule {
        ClaimRule { claim: claim.clone(), required_value: value.clone(), ..ClaimRule::default() }
    }
}

/// Compiles the expressions of one issuer and collects errors.
struct Compiler {
    claims: Environment,
    user: Environment,
    errors: Vec<FieldError>,
}

impl Compiler {
    fn rule(&mut self, about_user: bool, expression: &str, message: &str, field: &Field<'_>) -> Option<Rule> {
        let environment = if about_user { &self.user } else { &self.claims };
        match environment.compile(expression) {
            Ok(program) => {
                Some(Rule { expression: expression.to_owned(), message: message.to_owned(), program })
            }
            Err(error) => {
                self.errors.push(FieldError::invalid(field, expression, error.to_string()));
                None
            }
        }
    }

    /// An expression that must return a boolean.
    fn condition(
        &mut self,
        about_user: bool,
        expression: &str,
        message: &str,
        field: &Field<'_>,
    ) -> Option<Rule> {
        let rule = self.rule(about_user, expression, message, field)?;
        if !matches!(rule.program.type_(), Type::Bool) {
            self.errors.push(FieldError::invalid(field, expression, "must evaluate to bool"));
            return None;
        }
        Some(rule)
    }

    fn prefixed(&mut self, from: &Prefixed, needed: bool, field: &Field<'_>) -> Option<Source> {
        match (from.claim.as_str(), from.expression.as_str(), &from.prefix) {
            ("", "", _) => {
                if needed {
                    self.errors.push(FieldError::required(field, "claim or expression is required"));
                }
                None
            }
            ("", expression, prefix) => {
                if let Some(prefix) = prefix {
                    let why = "may not be specified when expression is set";
                    self.errors.push(FieldError::invalid(&field.child("prefix"), prefix.as_str(), why));
                }
                self.rule(false, expression, "", &field.child("expression")).map(Source::Expression)
            }
            (claim, "", Some(prefix)) => {
                Some(Source::Claim { claim: claim.to_owned(), prefix: prefix.clone() })
            }
            (_, "", None) => {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                self.errors.push(FieldError::required(&field.child("prefix"), why));
                None
            }
            _ => {
                self.errors.push(FieldError::invalid(field, "", "claim and expression can't both be set"));
                None
            }
        }
    }

    fn plain(&mut self, from: &Plain, field: &Field<'_>) -> Option<Source> {
        match (from.claim.as_str(), from.expression.as_str()) {
            ("", "") => None,
            ("", expression) => {
                self.rule(false, expression, "", &field.child("expression")).map(Source::Expression)
            }
            (claim, "") => Some(Source::Claim { claim: claim.to_owned(), prefix: String::new() }),
            _ => {
                self.errors.push(FieldError::invalid(field, "", "claim and expression can't both be set"));
                None
            }
        }
    }

    fn extra(&mut self, all: &[Extra], field: &Field<'_>) -> Vec<(String, Rule)> {
        let mut compiled = Vec::new();
        for (index, Extra { key, value_expression }) in all.iter().enumerate() {
            let item = field.index(index);
            let (key_field, value_field) = (item.child("key"), item.child("valueExpression"));
            self.errors.extend(check_key(key, &key_field));
            if all[..index].iter().any(|other| other.key == *key) {
                self.errors.push(FieldError::duplicate(&key_field, key.as_str()));
            } else if value_expression.is_empty() {
                self.errors.push(FieldError::required(&value_field, ""));
            } else if let Some(rule) = self.rule(false, value_expression, "", &value_field) {
                compiled.push((key.clone(), rule));
            }
        }
        compiled
    }

    fn claim_rules(&mut self, all: &[ClaimRule], field: &Field<'_>) -> (Vec<(String, String)>, Vec<Rule>) {
        let (mut required, mut rules) = (Vec::new(), Vec::new());
        for (index, rule) in all.iter().enumerate() {
            let (item, before) = (field.index(index), &all[..index]);
            let refuse =
                |name: &str, value: &str, why: &str| FieldError::invalid(&item.child(name), value, why);
            match (rule.claim.as_str(), rule.expression.as_str()) {
                ("", "") => self.errors.push(FieldError::required(&item, "claim or expression is required")),
                (claim, "") => {
                    if !rule.message.is_empty() {
                        let why = "may not be specified when claim is set";
                        self.errors.push(refuse("message", &rule.message, why));
                    }
                    if before.iter().any(|other| other.claim == claim) {
                        self.errors.push(FieldError::duplicate(&item.child("claim"), claim));
                    }
                    required.push((claim.to_owned(), rule.required_value.clone()));
                }
                ("", expression) => {
                    let field = item.child("expression");
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";
                        self.errors.push(refuse("requiredValue", &rule.required_value, why));
                    }
                    if before.iter().any(|other| other.expression == expression) {
                        self.errors.push(FieldError::duplicate(&field, expression));
                    } else {
                        rules.extend(self.condition(false, expression, &rule.message, &field));
                    }
                }
                (claim, _) => {
                    let why = "claim and expression can't both be set";
                    self.errors.push(FieldError::invalid(&item, claim, why));
                }
            }
        }
        (required, rules)
    }

    fn user_rules(&mut self, all: &[UserRule], field: &Field<'_>) -> Vec<Rule> {
        let mut compiled = Vec::new();
        for (index, rule) in all.iter().enumerate() {
            let item = field.index(index);
            let field = item.child("expression");
            if rule.expression.is_empty() {
                self.errors.push(FieldError::required(&field, ""));
            } else if all[..index].iter().any(|other| other.expression == rule.expression) {
                self.errors.push(FieldError::duplicate(&field, rule.expression.as_str()));
            } else {
                compiled.extend(self.condition(true, &rule.expression, &rule.message, &field));
            }
        }
        compiled
    }
}

pub(super) fn compile(jwt: &Jwt, field: &Field<'_>) -> Result<Mapping, Vec<FieldError>> {
    let mut compiler = Compiler {
        claims: Environment::new().declare("claims", Type::map(Type::String, Type::Dyn)),
        user: Environment::new().declare_data("user", &user_type(), false),
        errors: Vec::new(),
    };
    let (required, claim_rules) =
        compiler.claim_rules(&jwt.claim_validation_rules, &field.child("claimValidationRules"));
    let mappings = field.child("claimMappings");
    let from = &jwt.claim_mappings;
    let name_field = mappings.child("username");
    let username = compiler.prefixed(&from.username, true, &name_field);
    let groups = compiler.prefixed(&from.groups, false, &mappings.child("groups"));
    let uid = compiler.plain(&from.uid, &mappings.child("uid"));
    let extra = compiler.extra(&from.extra, &mappings.child("extra"));
    let expression = from.username.expression.as_str();
    let verifies = |text: &str| uses_claim("email_verified", text);
    let is_verified = verifies(expression)
        || claim_rules.iter().any(|rule| verifies(&rule.expression))
        || extra.iter().any(|(_, rule)| verifies(&rule.expression));
    if uses_claim("email", expression) && !is_verified {
        compiler.errors.push(FieldError::invalid(&name_field.child("expression"), expression, UNVERIFIED));
    }
    let user_rules = compiler.user_rules(&jwt.user_validation_rules, &field.child("userValidationRules"));
    match username {
        Some(username) if compiler.errors.is_empty() => {
            Ok(Mapping { username, groups, uid, extra, required, claim_rules, user_rules })
        }
        _ => Err(compiler.errors),
    }
}

/// Whether an expression uses the claim.
fn uses_claim(claim: &str, expression: &str) -> bool {
    static SELECTED: LazyLock<Option<Regex>> =
        LazyLock::new(|| Regex::new(r"\bclaims\s*\.\s*\??\s*(\w+)").ok());
    let mut selected = SELECTED.iter().flat_map(|regex| regex.captures_iter(expression));
    selected.any(|found| &found[1] == claim)
}

/// A key such as `example.com/team`. Source: apimachinery util/validation `IsDomainPrefixedPath`.
fn check_key(key: &str, field: &Field<'_>) -> Vec<FieldError> {
    let refuse = |value: &str, why: String| FieldError::invalid(field, value, why);
    let mut errors = Vec::new();
    match key.split_once('/') {
        _ if key.is_empty() => errors.push(FieldError::required(field, "")),
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            errors.extend(names::dns1123_subdomain(domain).into_iter().map(|why| refuse(domain, why)));
            errors.extend(names::web_path(path).into_iter().map(|why| refuse(path, why)));
            if ["kubernetes.io", "k8s.io"]
                .iter()
                .any(|own| domain == *own || domain.strip_suffix(own).is_some_and(|rest| rest.ends_with('.')))
            {
                let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
                errors.push(refuse(key, why.to_owned()));
            }
        }
        _ => errors.push(refuse(key, "must be a domain-prefixed path (such as \"acme.io/foo\")".to_owned())),
    }
    if key.to_lowercase() != key {
        errors.push(refuse(key, "must be lowercase".to_owned()));
    }
    errors
}

fn user_type() -> Arc<Declared> {
    let declared = |name: &str, shape: Shape| {
        Arc::new(Declared { name: name.to_owned(), shape, elements_max: 0, size_bytes_min: 0 })
    };
    let text = || declared("string", Shape::Plain(Type::String));
    let texts = || declared("list", Shape::List(text()));
    let fields = [
        ("username", text()),
        ("uid", text()),
        ("groups", texts()),
        ("extra", declared("map", Shape::Map(texts()))),
    ];
    let fields: BTreeMap<String, Arc<Declared>> =
        fields.into_iter().map(|(name, declared)| (name.to_owned(), declared)).collect();
    declared("kubernetes.UserInfo", Shape::Object(fields))
}
