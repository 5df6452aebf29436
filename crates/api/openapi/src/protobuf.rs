//! Encodes OpenAPI documents in gnostic's protobuf format, which Go clients request.
//!
//! The tables below contain the field number of each JSON member. Members without an entry are omitted, except
//! extensions (`x-...`), which are encoded as YAML text. Facts: gnostic's `OpenAPIv2.proto` and `OpenAPIv3.proto`. The
//! tables cover our documents, and everything that schemas of custom definitions may contain.

use apimachinery::protobuf::Writer;
use serde_json::Value;

pub fn version_2(document: &Value) -> Vec<u8> {
    encode(&DOCUMENT_2, document)
}

pub fn version_3(document: &Value) -> Vec<u8> {
    encode(&DOCUMENT_3, document)
}

fn encode(message: &Message, value: &Value) -> Vec<u8> {
    let mut out = Writer::with_capacity(1 << 16);
    message.write(&mut out, value);
    out.into_bytes()
}

struct Message {
    /// JSON name, field number, encoding
    fields: &'static [(&'static str, u32, &'static Encoding)],
    /// 0 if the message has none
    extensions: u32,
}

/// How a value is encoded.
enum Encoding {
    Text,
    Bool,
    Integer,
    Double,
    /// Any JSON value, as YAML text in field 2 of a message
    Any,
    Message(&'static Message),
    /// A message that contains the value in the field with this number
    Inside(u32, &'static Encoding),
    /// A list: the field is repeated
    Repeated(&'static Encoding),
    /// An object: the field is repeated, with a member's name (1) and value (2) in each
    Members(&'static Encoding),
    /// A message with one of several fields: the first one whose condition holds
    OneOf(&'static [Choice]),
}

/// A condition for the value, the field's number and encoding.
type Choice = (fn(&Value) -> bool, u32, &'static Encoding);

impl Message {
    fn write(&self, out: &mut Writer, value: &Value) {
        for (name, number, encoding) in self.fields {
            if let Some(value) = value.get(name) {
                encoding.write(out, *number, value);
            }
        }
        let members = value.as_object().filter(|_| self.extensions > 0).into_iter().flatten();
        for (name, value) in members.filter(|(name, _)| name.starts_with("x-")) {
            out.message(self.extensions, |out| {
                out.bytes(1, name.as_bytes());
                Encoding::Any.write(out, 2, value);
            });
        }
    }
}

impl Encoding {
    /// A value of the wrong type is omitted.
    fn write(&self, out: &mut Writer, number: u32, value: &Value) {
        match (self, value) {
            (Encoding::Text, Value::String(text)) => out.bytes(number, text.as_bytes()),
            (Encoding::Bool, Value::Bool(value)) => out.varint(number, u64::from(*value)),
            (Encoding::Integer, Value::Number(integer)) => {
                if let Some(integer) = integer.as_i64() {
                    out.varint(number, integer.cast_unsigned());
                }
            }
            (Encoding::Double, Value::Number(double)) => {
                out.fixed64(number, double.as_f64().unwrap_or_default().to_bits());
            }
            (Encoding::Any, value) => out.message(number, |out| out.bytes(2, value.to_string().as_bytes())),
            (Encoding::Message(message), Value::Object(_)) => {
                out.message(number, |out| message.write(out, value));
            }
            (Encoding::Inside(inner, encoding), value) => {
                out.message(number, |out| encoding.write(out, *inner, value))
            }
            (Encoding::Repeated(encoding), Value::Array(items)) => {
                items.iter().for_each(|item| encoding.write(out, number, item));
            }
            (Encoding::Members(encoding), Value::Object(members)) => {
                for (name, value) in members {
                    out.message(number, |out| {
                        out.bytes(1, name.as_bytes());
                        encoding.write(out, 2, value);
                    });
                }
            }
            (Encoding::OneOf(choices), value) => {
                if let Some((_, inner, encoding)) = choices.iter().find(|(holds, ..)| holds(value)) {
                    out.message(number, |out| encoding.write(out, *inner, value));
                }
            }
            _ => {}
        }
    }
}

fn anything(_: &Value) -> bool {
    true
}

fn is_reference(value: &Value) -> bool {
    value.get("$ref").is_some()
}

fn is_body(parameter: &Value) -> bool {
    parameter["in"] == "body"
}

fn is_query(parameter: &Value) -> bool {
    parameter["in"] == "query"
}

static TEXTS: Encoding = Encoding::Repeated(&Encoding::Text);
static VALUES: Encoding = Encoding::Repeated(&Encoding::Any);

// Version 2.

static DOCUMENT_2: Message = Message {
    fields: &[
        ("swagger", 1, &Encoding::Text),
        (
            "info",
            2,
            &Encoding::Message(&Message {
                fields: &[("title", 1, &Encoding::Text), ("version", 2, &Encoding::Text)],
                extensions: 7,
            }),
        ),
        ("paths", 8, &Encoding::Inside(2, &Encoding::Members(&Encoding::Message(&PATH_2)))),
        ("definitions", 9, &Encoding::Inside(1, &Encoding::Members(&Encoding::Message(&SCHEMA_2)))),
        ("parameters", 10, &Encoding::Inside(1, &Encoding::Members(&PARAMETER_2))),
    ],
    extensions: 16,
};

static PATH_2: Message = Message {
    fields: &[
        ("get", 2, &Encoding::Message(&OPERATION_2)),
        ("put", 3, &Encoding::Message(&OPERATION_2)),
        ("post", 4, &Encoding::Message(&OPERATION_2)),
        ("delete", 5, &Encoding::Message(&OPERATION_2)),
        ("patch", 8, &Encoding::Message(&OPERATION_2)),
        ("parameters", 9, &PARAMETERS_2),
    ],
    extensions: 10,
};

static OPERATION_2: Message = Message {
    fields: &[
        ("tags", 1, &TEXTS),
        ("description", 3, &Encoding::Text),
        ("operationId", 5, &Encoding::Text),
        ("produces", 6, &TEXTS),
        ("consumes", 7, &TEXTS),
        ("parameters", 8, &PARAMETERS_2),
        (
            "responses",
            9,
            &Encoding::Inside(1, &Encoding::Members(&Encoding::Inside(1, &Encoding::Message(&RESPONSE_2)))),
        ),
        ("schemes", 10, &TEXTS),
    ],
    extensions: 13,
};

static RESPONSE_2: Message = Message {
    fields: &[
        ("description", 1, &Encoding::Text),
        ("schema", 2, &Encoding::Inside(1, &Encoding::Message(&SCHEMA_2))),
    ],
    extensions: 5,
};

static PARAMETERS_2: Encoding = Encoding::Repeated(&Encoding::OneOf(&[
    (is_reference, 2, &Encoding::Message(&REFERENCE)),
    (anything, 1, &PARAMETER_2),
]));

/// A parameter is in the body or not; the others are in the query or the path.
static PARAMETER_2: Encoding = Encoding::OneOf(&[
    (is_body, 1, &Encoding::Message(&BODY_2)),
    (
        anything,
        2,
        &Encoding::OneOf(&[
            (is_query, 3, &Encoding::Message(&QUERY_2)),
            (anything, 4, &Encoding::Message(&IN_PATH_2)),
        ]),
    ),
]);

static REFERENCE: Message = Message { fields: &[("$ref", 1, &Encoding::Text)], extensions: 0 };

static BODY_2: Message = Message {
    fields: &[
        ("name", 2, &Encoding::Text),
        ("in", 3, &Encoding::Text),
        ("required", 4, &Encoding::Bool),
        ("schema", 5, &Encoding::Message(&SCHEMA_2)),
    ],
    extensions: 6,
};

static QUERY_2: Message = Message {
    fields: &[
        ("required", 1, &Encoding::Bool),
        ("in", 2, &Encoding::Text),
        ("description", 3, &Encoding::Text),
        ("name", 4, &Encoding::Text),
        ("type", 6, &Encoding::Text),
        ("uniqueItems", 20, &Encoding::Bool),
    ],
    extensions: 23,
};

static IN_PATH_2: Message = Message {
    fields: &[
        ("required", 1, &Encoding::Bool),
        ("in", 2, &Encoding::Text),
        ("description", 3, &Encoding::Text),
        ("name", 4, &Encoding::Text),
        ("type", 5, &Encoding::Text),
        ("uniqueItems", 19, &Encoding::Bool),
    ],
    extensions: 22,
};

static SCHEMA_2: Message = Message {
    fields: &[
        ("$ref", 1, &Encoding::Text),
        ("format", 2, &Encoding::Text),
        ("title", 3, &Encoding::Text),
        ("description", 4, &Encoding::Text),
        ("default", 5, &Encoding::Any),
        ("multipleOf", 6, &Encoding::Double),
        ("maximum", 7, &Encoding::Double),
        ("exclusiveMaximum", 8, &Encoding::Bool),
        ("minimum", 9, &Encoding::Double),
        ("exclusiveMinimum", 10, &Encoding::Bool),
        ("maxLength", 11, &Encoding::Integer),
        ("minLength", 12, &Encoding::Integer),
        ("pattern", 13, &Encoding::Text),
        ("maxItems", 14, &Encoding::Integer),
        ("minItems", 15, &Encoding::Integer),
        ("uniqueItems", 16, &Encoding::Bool),
        ("maxProperties", 17, &Encoding::Integer),
        ("minProperties", 18, &Encoding::Integer),
        ("required", 19, &TEXTS),
        ("enum", 20, &VALUES),
        (
            "additionalProperties",
            21,
            &Encoding::OneOf(&[
                (Value::is_boolean, 2, &Encoding::Bool),
                (anything, 1, &Encoding::Message(&SCHEMA_2)),
            ]),
        ),
        ("type", 22, &Encoding::Inside(1, &Encoding::Text)),
        ("items", 23, &Encoding::Inside(1, &Encoding::Message(&SCHEMA_2))),
        ("properties", 25, &Encoding::Inside(1, &Encoding::Members(&Encoding::Message(&SCHEMA_2)))),
        ("example", 30, &Encoding::Any),
    ],
    extensions: 31,
};

// Version 3.

static DOCUMENT_3: Message = Message {
    fields: &[
        ("openapi", 1, &Encoding::Text),
        (
            "info",
            2,
            &Encoding::Message(&Message {
                fields: &[("title", 1, &Encoding::Text), ("version", 6, &Encoding::Text)],
                extensions: 7,
            }),
        ),
        ("paths", 4, &Encoding::Inside(1, &Encoding::Members(&Encoding::Message(&PATH_3)))),
        (
            "components",
            5,
            &Encoding::Message(&Message {
                fields: &[("schemas", 1, &Encoding::Inside(1, &Encoding::Members(&SCHEMA_OR_REFERENCE_3)))],
                extensions: 10,
            }),
        ),
    ],
    extensions: 9,
};

static PATH_3: Message = Message {
    fields: &[
        ("get", 4, &Encoding::Message(&OPERATION_3)),
        ("put", 5, &Encoding::Message(&OPERATION_3)),
        ("post", 6, &Encoding::Message(&OPERATION_3)),
        ("delete", 7, &Encoding::Message(&OPERATION_3)),
        ("patch", 10, &Encoding::Message(&OPERATION_3)),
        ("parameters", 13, &PARAMETERS_3),
    ],
    extensions: 14,
};

static OPERATION_3: Message = Message {
    fields: &[
        ("tags", 1, &TEXTS),
        ("description", 3, &Encoding::Text),
        ("operationId", 5, &Encoding::Text),
        ("parameters", 6, &PARAMETERS_3),
        (
            "requestBody",
            7,
            &Encoding::Inside(
                1,
                &Encoding::Message(&Message {
                    fields: &[("content", 2, &CONTENT_3), ("required", 3, &Encoding::Bool)],
                    extensions: 4,
                }),
            ),
        ),
        (
            "responses",
            8,
            &Encoding::Inside(2, &Encoding::Members(&Encoding::Inside(1, &Encoding::Message(&RESPONSE_3)))),
        ),
    ],
    extensions: 13,
};

static RESPONSE_3: Message =
    Message { fields: &[("description", 1, &Encoding::Text), ("content", 3, &CONTENT_3)], extensions: 5 };

static CONTENT_3: Encoding = Encoding::Inside(
    1,
    &Encoding::Members(&Encoding::Message(&Message {
        fields: &[("schema", 1, &SCHEMA_OR_REFERENCE_3)],
        extensions: 5,
    })),
);

static PARAMETERS_3: Encoding = Encoding::Repeated(&Encoding::Inside(
    1,
    &Encoding::Message(&Message {
        fields: &[
            ("name", 1, &Encoding::Text),
            ("in", 2, &Encoding::Text),
            ("description", 3, &Encoding::Text),
            ("required", 4, &Encoding::Bool),
            ("schema", 10, &SCHEMA_OR_REFERENCE_3),
        ],
        extensions: 14,
    }),
));

static SCHEMA_OR_REFERENCE_3: Encoding = Encoding::OneOf(&[
    (is_reference, 2, &Encoding::Message(&REFERENCE)),
    (anything, 1, &Encoding::Message(&SCHEMA_3)),
]);

static SCHEMA_3: Message = Message {
    fields: &[
        ("nullable", 1, &Encoding::Bool),
        ("example", 7, &Encoding::Any),
        ("title", 9, &Encoding::Text),
        ("multipleOf", 10, &Encoding::Double),
        ("maximum", 11, &Encoding::Double),
        ("exclusiveMaximum", 12, &Encoding::Bool),
        ("minimum", 13, &Encoding::Double),
        ("exclusiveMinimum", 14, &Encoding::Bool),
        ("maxLength", 15, &Encoding::Integer),
        ("minLength", 16, &Encoding::Integer),
        ("pattern", 17, &Encoding::Text),
        ("maxItems", 18, &Encoding::Integer),
        ("minItems", 19, &Encoding::Integer),
        ("uniqueItems", 20, &Encoding::Bool),
        ("maxProperties", 21, &Encoding::Integer),
        ("minProperties", 22, &Encoding::Integer),
        ("required", 23, &TEXTS),
        ("enum", 24, &VALUES),
        ("type", 25, &Encoding::Text),
        ("allOf", 26, &Encoding::Repeated(&SCHEMA_OR_REFERENCE_3)),
        ("oneOf", 27, &Encoding::Repeated(&SCHEMA_OR_REFERENCE_3)),
        ("anyOf", 28, &Encoding::Repeated(&SCHEMA_OR_REFERENCE_3)),
        ("not", 29, &Encoding::Message(&SCHEMA_3)),
        ("items", 30, &Encoding::Inside(1, &SCHEMA_OR_REFERENCE_3)),
        ("properties", 31, &Encoding::Inside(1, &Encoding::Members(&SCHEMA_OR_REFERENCE_3))),
        (
            "additionalProperties",
            32,
            &Encoding::OneOf(&[
                (Value::is_boolean, 2, &Encoding::Bool),
                (anything, 1, &SCHEMA_OR_REFERENCE_3),
            ]),
        ),
        // Only scalar defaults can be encoded.
        (
            "default",
            33,
            &Encoding::OneOf(&[
                (Value::is_number, 1, &Encoding::Double),
                (Value::is_boolean, 2, &Encoding::Bool),
                (Value::is_string, 3, &Encoding::Text),
            ]),
        ),
        ("description", 34, &Encoding::Text),
        ("format", 35, &Encoding::Text),
    ],
    extensions: 36,
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_definition_is_written_as_gnostic_writes_it() {
        let document = json!({"swagger": "2.0", "definitions": {"a.B": {
            "type": "object", "required": ["c"], "x-k": ["v"],
            "properties": {"c": {"$ref": "#/d"}, "e": {"type": "object", "additionalProperties": false}},
        }}});
        let bytes = version_2(&document);
        assert!(bytes.starts_with(b"\x0a\x032.0\x4a"));
        let text = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
        assert!(text(b"\x0a\x03a.B\x12"), "the name, then the schema");
        assert!(text(b"\xb2\x01\x08\x0a\x06object"), "type is 22, a list of texts");
        assert!(text(b"\x9a\x01\x01c"), "required is 19");
        assert!(text(b"\x0a\x01c\x12\x05\x0a\x03#/d"), "a property that refers");
        assert!(text(b"\xaa\x01\x02\x10\x00"), "additionalProperties is 21; false is written");
        assert!(text(b"\xfa\x01\x0e\x0a\x03x-k\x12\x07\x12\x05[\"v\"]"), "extensions are 31, as YAML");
    }
}
