//! Determines the user from a token's claims.
//!
//! Texts are upstream's (plugin/pkg/authenticator/token/oidc). Not here: verifying the token.

use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::status::quote;
use apirequest::User;
use cel::Program;
use cel::program::COST_MAX;
use serde_json::json;

#[derive(Debug)]
pub(crate) struct Rule {
    pub expression: String,
    pub message: String,
    pub program: Program,
}

/// Source of a part of the identity.
#[derive(Debug)]
pub(crate) enum Source {
    Claim { claim: String, prefix: String },
    Expression(Rule),
}

#[derive(Debug)]
pub(crate) struct Mapping {
    pub username: Source,
    pub groups: Option<Source>,
    pub uid: Option<Source>,
    pub extra: Vec<(String, Rule)>,
    /// Claims that must have these values.
    pub required: Vec<(String, String)>,
    /// Rules for `claims`.
    pub claim_rules: Vec<Rule>,
    /// Rules for `user`.
    pub user_rules: Vec<Rule>,
}

/// The claims do not give a user, or break a rule.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MappingError {
    /// `what` is upstream's name of the claim's purpose.
    #[error("parse {what} {}: {source}", quote(.claim))]
    Claim { what: &'static str, claim: String, source: ClaimError },
    #[error("error evaluating {what}: {source}")]
    Expression { what: &'static str, source: ExpressionError },
    #[error("error evaluating extra claim expression: {expression}: {source}")]
    Extra { expression: String, source: ExpressionError },
    #[error("required claim {0} not present in ID token")]
    RequiredMissing(String),
    #[error("parse claim {claim}: {source}")]
    RequiredType { claim: String, source: ClaimError },
    #[error("required claim {claim} value does not match. Got = {found}, want = {expected}")]
    RequiredValue { claim: String, found: String, expected: String },
    #[error("empty username via CEL expression is not allowed")]
    EmptyUsername,
    #[error("email not verified")]
    EmailNotVerified,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClaimError {
    #[error("claim not present")]
    Missing,
    #[error("the claim is not a string")]
    NotAString,
    #[error("neither a string nor a list of strings")]
    NotStrings,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExpressionError {
    #[error(transparent)]
    Evaluation(#[from] cel::Failure),
    #[error("{0} must return a string")]
    NotAString(&'static str),
    #[error("expression must return a string or a list of strings")]
    NotStrings,
    #[error("validation expression must return a boolean")]
    NotABoolean,
    #[error("validation expression '{expression}' failed: {message}")]
    False { expression: String, message: String },
}

impl ClaimError {
    fn of(self, what: &'static str, claim: &str) -> MappingError {
        MappingError::Claim { what, claim: claim.to_owned(), source: self }
    }
}

impl ExpressionError {
    fn of(self, what: &'static str) -> MappingError {
        MappingError::Expression { what, source: self }
    }
}

impl Rule {
    /// Evaluates for `input`. The result is JSON; only strings, lists of strings, booleans and null are distinguished.
    fn run(&self, input: &Value) -> Result<Value, ExpressionError> {
        let outcome = cel::value::of_json(input, None, false)
            .and_then(|input| self.program.run(&[Some(input)], COST_MAX).value);
        let text = |value: &cel::Value<'_>| match value {
            cel::Value::String(text) => Some(Value::String(text.to_string())),
            _ => None,
        };
        match outcome? {
            cel::Value::Null => Ok(Value::Null),
            cel::Value::Bool(value) => Ok(Value::Bool(value)),
            cel::Value::List(list) => {
                let items = list.to_vec()?;
                Ok(items.iter().map(text).collect::<Option<Vec<Value>>>().map_or(json!({}), Value::Array))
            }
            other => Ok(text(&other).unwrap_or(json!({}))),
        }
    }

    fn text(&self, claims: &Value, what: &'static str) -> Result<String, MappingError> {
        match self.run(claims).map_err(|error| error.of(what))? {
            Value::String(text) => Ok(text),
            _ => Err(ExpressionError::NotAString(what).of(what)),
        }
    }

    fn texts(&self, claims: &Value) -> Result<Vec<String>, ExpressionError> {
        let texts = match self.run(claims)? {
            Value::Null => Vec::new(),
            Value::String(text) => vec![text],
            Value::Array(items) => items.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            _ => return Err(ExpressionError::NotStrings),
        };
        Ok(texts.into_iter().filter(|text| !text.is_empty()).collect())
    }

    fn holds(&self, input: &Value) -> Result<(), ExpressionError> {
        match self.run(input)? {
            Value::Bool(true) => Ok(()),
            Value::Bool(false) => Err(ExpressionError::False {
                expression: self.expression.clone(),
                message: self.message.clone(),
            }),
            _ => Err(ExpressionError::NotABoolean),
        }
    }
}

impl Mapping {
    pub(super) fn user(&self, claims: &Value) -> Result<User, MappingError> {
        let mut user = User { name: self.username(claims)?, ..User::default() };
        user.groups = self.groups(claims)?;
        user.uid = match &self.uid {
            None => String::new(),
            Some(Source::Claim { claim, .. }) => {
                text(claims, claim).map_err(|error| error.of("uid claim", claim))?.to_owned()
            }
            Some(Source::Expression(rule)) => rule.text(claims, "uid claim expression")?,
        };
        user.extra = self.extra(claims)?;
        for (claim, value) in &self.required {
            if claims.get(claim).is_none() {
                return Err(MappingError::RequiredMissing(claim.clone()));
            }
            let found = text(claims, claim)
                .map_err(|source| MappingError::RequiredType { claim: claim.clone(), source })?;
            if found != value {
                let (claim, found, expected) = (claim.clone(), found.to_owned(), value.clone());
                return Err(MappingError::RequiredValue { claim, found, expected });
            }
        }
        for rule in &self.claim_rules {
            rule.holds(claims).map_err(|error| error.of("claim validation expression"))?;
        }
        if !self.user_rules.is_empty() {
            let user_info = json!({
                "username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra,
            });
            for rule in &self.user_rules {
                rule.holds(&user_info).map_err(|error| error.of("user info validation rule"))?;
            }
        }
        Ok(user)
    }

    fn username(&self, claims: &Value) -> Result<String, MappingError> {
        let (claim, prefix) = match &self.username {
            Source::Claim { claim, prefix } => (claim, prefix),
            Source::Expression(rule) => {
                let name = rule.text(claims, "username claim expression")?;
                return match name.is_empty() {
                    true => Err(MappingError::EmptyUsername),
                    false => Ok(name),
                };
            }
        };
        let name = text(claims, claim).map_err(|error| error.of("username claims", claim))?;
        if claim == "email" && claims.get("email_verified").is_some_and(|verified| verified != true) {
            return Err(MappingError::EmailNotVerified);
        }
        Ok(format!("{prefix}{name}"))
    }

    fn groups(&self, claims: &Value) -> Result<Vec<String>, MappingError> {
        match &self.groups {
            None => Ok(Vec::new()),
            Some(Source::Expression(rule)) => {
                rule.texts(claims).map_err(|error| error.of("group claim expression"))
            }
            Some(Source::Claim { claim, prefix }) => {
                let groups: Option<Vec<&str>> = match claims.get(claim) {
                    None => return Ok(Vec::new()),
                    Some(Value::String(one)) => Some(vec![one]),
                    Some(Value::Array(many)) => many.iter().map(Value::as_str).collect(),
                    Some(_) => None,
                };
                let groups = groups.ok_or_else(|| ClaimError::NotStrings.of("groups claim", claim))?;
                Ok(groups.iter().map(|group| format!("{prefix}{group}")).collect())
            }
        }
    }

    fn extra(&self, claims: &Value) -> Result<BTreeMap<String, Vec<String>>, MappingError> {
        let mut extra = BTreeMap::new();
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            extra.insert("authentication.kubernetes.io/credential-id".to_owned(), vec![format!("JTI={id}")]);
        }
        for (key, rule) in &self.extra {
            let texts = rule
                .texts(claims)
                .map_err(|source| MappingError::Extra { expression: rule.expression.clone(), source })?;
            if !texts.is_empty() {
                extra.insert(key.clone(), texts);
            }
        }
        Ok(extra)
    }
}

fn text<'a>(claims: &'a Value, claim: &str) -> Result<&'a str, ClaimError> {
    match claims.get(claim) {
        None => Err(ClaimError::Missing),
        Some(value) => value.as_str().ok_or(ClaimError::NotAString),
    }
}
