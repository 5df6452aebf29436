//! Named formats of Kubernetes: `format.dns1123Label().validate(name)`.

use apimachinery::names;
use apimachinery::structural::is_valid_format;
use apimachinery::url::Url;

use super::Implementation;
use crate::value::{Evaluated, Failure, NamedFormat, Value};

/// A name that ends with a dash is a prefix, so more characters will follow.
fn masked(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => {
            format!("{}a", rest.char_indices().next_back().map_or("", |(at, _)| &rest[..at]))
        }
        _ => text.to_owned(),
    }
}

fn of_openapi(format: &str, text: &str, why: &str) -> Vec<String> {
    if is_valid_format(format, text) { Vec::new() } else { vec![why.to_owned()] }
}

static FORMATS: &[NamedFormat] = &[
    NamedFormat { name: "dns1123Label", validate: names::dns1123_label, pattern_length: 30 },
    NamedFormat { name: "dns1123Subdomain", validate: names::dns1123_subdomain, pattern_length: 60 },
    NamedFormat { name: "dns1035Label", validate: names::dns1035_label, pattern_length: 30 },
    NamedFormat { name: "qualifiedName", validate: names::qualified_name, pattern_length: 60 },
    NamedFormat {
        name: "dns1123LabelPrefix",
        validate: |text| names::dns1123_label(&masked(text)),
        pattern_length: 30,
    },
    NamedFormat {
        name: "dns1123SubdomainPrefix",
        validate: |text| names::dns1123_subdomain(&masked(text)),
        pattern_length: 60,
    },
    NamedFormat {
        name: "dns1035LabelPrefix",
        validate: |text| names::dns1035_label(&masked(text)),
        pattern_length: 30,
    },
    NamedFormat { name: "labelValue", validate: names::label_value, pattern_length: 40 },
    NamedFormat {
        name: "uri",
        validate: |text| Url::parse_request(text).err().map(|error| error.to_string()).into_iter().collect(),
        pattern_length: 1103,
    },
    NamedFormat {
        name: "uuid",
        validate: |text| of_openapi("uuid", text, "does not match the UUID format"),
        pattern_length: 70,
    },
    NamedFormat {
        name: "byte",
        validate: |text| of_openapi("byte", text, "invalid base64"),
        pattern_length: 84,
    },
    NamedFormat {
        name: "date",
        validate: |text| of_openapi("date", text, "invalid date"),
        pattern_length: 71,
    },
    NamedFormat {
        name: "datetime",
        validate: |text| of_openapi("datetime", text, "invalid datetime"),
        pattern_length: 71,
    },
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    FORMATS.iter().map(|format| format.name)
}

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    // One function for each format, because they have no arguments.
    macro_rules! named {
        ($($index:literal)*) => {
            [$(|_| Ok(Value::Format(&FORMATS[$index]))),*]
        };
    }
    const BY_INDEX: [Implementation; 13] = named!(0 1 2 3 4 5 6 7 8 9 10 11 12);
    match function {
        "format.named" => Some(|args| match args {
            [Value::String(name)] => {
                let format = FORMATS.iter().find(|format| *format.name == **name);
                Ok(format.map_or(Value::NONE, |format| Value::some(Value::Format(format))))
            }
            _ => Err(Failure::NO_OVERLOAD),
        }),
        "validate" => Some(validate),
        function => {
            let name = function.strip_prefix("format.")?;
            let index = FORMATS.iter().position(|format| format.name == name)?;
            BY_INDEX.get(index).copied()
        }
    }
}

fn validate<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::Format(format), Value::String(text)] = args else { return Err(Failure::NO_OVERLOAD) };
    let reasons = (format.validate)(text);
    if reasons.is_empty() {
        return Ok(Value::NONE);
    }
    Ok(Value::some(Value::list(reasons.into_iter().map(Value::text).collect())))
}
