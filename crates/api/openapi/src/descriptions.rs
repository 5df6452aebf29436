//! Descriptions of types and fields, for `kubectl explain`.
//!
//! Those of Kubernetes' types are in descriptions.txt, which build.rs compresses; those of our own group are in
//! own.txt. They are decompressed while documents are created, and dropped afterwards. Format: a line with the OpenAPI
//! name of a type, then a line ` FIELD "TEXT"` for each description; that of the type itself comes first, with an empty
//! field name.
//! Not here: descriptions of custom kinds, which are in their schemas.

use std::collections::HashMap;
use std::io::Read;
use std::ops::Range;

use flate2::read::GzDecoder;

const COMPRESSED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptions.gz"));
const OWN: &str = include_str!("own.txt");

pub(crate) struct Descriptions {
    text: String,
    /// Position of each type's lines
    types: HashMap<String, Range<usize>>,
}

impl Descriptions {
    pub(crate) fn load() -> Descriptions {
        let mut text = String::new();
        // The build has compressed the data. If decompression fails, documents have no descriptions.
        if GzDecoder::new(COMPRESSED).read_to_string(&mut text).is_err() {
            text.clear();
        }
        text.push_str(OWN);
        let mut types = HashMap::new();
        let (mut name, mut start, mut at) = (None, 0, 0);
        for line in text.split_inclusive('\n') {
            if !line.starts_with(' ') {
                if let Some(name) = name.replace(line.trim_end().to_owned()) {
                    types.insert(name, start..at);
                }
                start = at + line.len();
            }
            at += line.len();
        }
        types.extend(name.map(|name| (name, start..at)));
        Descriptions { text, types }
    }

    /// `type_name` is an OpenAPI name, such as `io.k8s.api.core.v1.Pod`. The field `""` is the type itself.
    pub(crate) fn find(&self, type_name: &str, field: &str) -> Option<String> {
        let lines = self.text.get(self.types.get(type_name)?.clone())?;
        let text = lines.lines().find_map(|line| {
            let (name, text) = line.strip_prefix(' ')?.split_once(' ')?;
            (name == field).then_some(text)
        })?;
        serde_json::from_str(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_of_our_own_group_is_described() {
        let descriptions = Descriptions::load();
        let schema = apimachinery::schema::Schema::builtin();
        for name in schema.type_names().filter(|name| name.starts_with("binnacle.")) {
            let kind = schema.type_(name).unwrap();
            let fields = kind.fields.iter().map(|field| field.name);
            for field in fields.filter(|name| !matches!(*name, "apiVersion" | "kind")).chain([""]) {
                assert!(descriptions.find(&kind.openapi_name(), field).is_some(), "{name} {field}");
            }
        }
    }

    #[test]
    fn types_and_fields_have_the_text_of_kubernetes() {
        let descriptions = Descriptions::load();
        for (type_name, field, expected) in [
            ("io.k8s.api.core.v1.Pod", "", "collection of containers"),
            ("io.k8s.api.core.v1.Pod", "spec", "desired behavior"),
            ("io.k8s.api.core.v1.ContainerPort", "hostIP", "host IP"),
            ("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta", "ownerReferences", "List of objects"),
            ("io.k8s.apimachinery.pkg.api.resource.Quantity", "", "fixed-point"),
        ] {
            let text = descriptions.find(type_name, field).unwrap_or_default();
            assert!(text.contains(expected), "{type_name} {field}: {text:?}");
        }
        assert_eq!(descriptions.find("io.k8s.api.core.v1.Pod", "nonsense"), None);
        assert_eq!(descriptions.find("nonsense", ""), None);
    }
}
