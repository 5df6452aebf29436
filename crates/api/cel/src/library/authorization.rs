//! Requests of policies to the authorizer: `authorizer.group('').resource('pods').check('get').allowed()`.

use std::sync::Arc;

use apimachinery::names;

use super::Implementation;
use crate::value::authority::{Authority, Question, Step};
use crate::value::{Evaluated, Failure, Value};

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "path" => |args| {
            next(args, Step::Path, |question, path| {
                question.path = not_blank(path, "path")?;
                Ok(())
            })
        },
        "group" => |args| {
            next(args, Step::Group, |question, group| {
                question.group = group.to_owned();
                Ok(())
            })
        },
        "resource" => |args| {
            next(args, Step::Resource, |question, resource| {
                question.resource = not_blank(resource, "resource")?;
                Ok(())
            })
        },
        "subresource" => {
            |args| next(args, Step::Resource, |question, text| put(&mut question.subresource, text))
        }
        "namespace" => |args| next(args, Step::Resource, |question, text| put(&mut question.namespace, text)),
        "name" => |args| next(args, Step::Resource, |question, text| put(&mut question.name, text)),
        "fieldSelector" => {
            |args| next(args, Step::Resource, |question, text| put(&mut question.field_selector, text))
        }
        "labelSelector" => {
            |args| next(args, Step::Resource, |question, text| put(&mut question.label_selector, text))
        }
        "serviceAccount" => service_account,
        "check" => check,
        "allowed" => |args| match args {
            [Value::Decision(decision)] => Ok(Value::Bool(decision.allowed)),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "reason" => |args| match args {
            [Value::Decision(decision)] => Ok(Value::text(decision.reason.as_str())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "errored" => |args| match args {
            [Value::Decision(decision)] => Ok(Value::Bool(!decision.error.is_empty())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        "error" => |args| match args {
            [Value::Decision(decision)] => Ok(Value::text(decision.error.as_str())),
            _ => Err(Failure::NO_OVERLOAD),
        },
        _ => return None,
    })
}

fn not_blank(text: &str, what: &str) -> Result<String, Failure> {
    if text.trim().is_empty() {
        return Err(Failure::new(format!("{what} must not be empty")));
    }
    Ok(text.to_owned())
}

fn put(part: &mut String, text: &str) -> Result<(), Failure> {
    text.clone_into(part);
    Ok(())
}

/// Adds a part to the request.
fn next<'a>(
    args: &[Value<'a>],
    step: Step,
    add: fn(&mut Question, &str) -> Result<(), Failure>,
) -> Evaluated<'a> {
    let [Value::Authority(authority), Value::String(text)] = args else { return Err(Failure::NO_OVERLOAD) };
    let fits = match step {
        Step::Path | Step::Group => authority.step == Step::User,
        Step::Resource => matches!(authority.step, Step::Group | Step::Resource),
        Step::User => false,
    };
    if !fits {
        return Err(Failure::NO_OVERLOAD);
    }
    let mut asked = Authority::clone(authority);
    asked.step = step;
    add(&mut asked.question, text)?;
    Ok(Value::Authority(Arc::new(asked)))
}

fn service_account<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::Authority(authority), Value::String(namespace), Value::String(name)] = args else {
        return Err(Failure::NO_OVERLOAD);
    };
    if !names::dns1123_subdomain(name).is_empty() {
        return Err(Failure::new("Invalid service account name"));
    }
    if !names::dns1123_label(namespace).is_empty() {
        return Err(Failure::new("Invalid service account namespace"));
    }
    let mut asked = Authority::clone(authority);
    asked.question.service_account = Some(((**namespace).to_owned(), (**name).to_owned()));
    Ok(Value::Authority(Arc::new(asked)))
}

fn check<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::Authority(authority), Value::String(verb)] = args else { return Err(Failure::NO_OVERLOAD) };
    if !matches!(authority.step, Step::Path | Step::Resource) {
        return Err(Failure::NO_OVERLOAD);
    }
    let question = Question { verb: (**verb).to_owned(), ..authority.question.clone() };
    Ok(Value::Decision(Arc::new(authority.authorizer.decide(&question))))
}
