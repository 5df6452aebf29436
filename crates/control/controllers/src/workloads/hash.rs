//! Short hashes of templates, for names and labels: `pod-template-hash`, `controller-revision-hash`.
//!
//! Invariant: a hash depends on content alone, not on the order of fields, so that all instances and versions compute
//! the same hash. The values are not those of upstream, which hashes Go's form of the template.

use apimachinery::Value;

/// FNV-1a, 32 bits.
struct Hasher(u32);

/// Digits are mapped to these letters, which cannot form words. Source: upstream's `SafeEncodeString`.
const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

impl Hasher {
    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Object(fields) => {
                let mut fields: Vec<_> = fields.iter().filter(|(_, value)| !value.is_null()).collect();
                fields.sort_unstable_by_key(|(name, _)| *name);
                self.bytes(b"{");
                for (name, value) in fields {
                    self.bytes(name.as_bytes());
                    self.bytes(b":");
                    self.value(value);
                }
                self.bytes(b"}");
            }
            Value::Array(items) => {
                self.bytes(b"[");
                items.iter().for_each(|item| self.value(item));
                self.bytes(b"]");
            }
            scalar => {
                self.bytes(scalar.to_string().as_bytes());
                self.bytes(b",");
            }
        }
    }
}

/// `collisions` changes the hash if another object already uses it.
pub(super) fn of(value: &Value, collisions: i64) -> String {
    let mut hasher = Hasher(0x811c_9dc5);
    hasher.value(value);
    if collisions > 0 {
        hasher.bytes(&collisions.to_le_bytes());
    }
    let digits = hasher.0.to_string();
    digits.bytes().map(|digit| char::from(LETTERS[usize::from(digit) % LETTERS.len()])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_hash_is_stable() {
        let template = json!({"spec": {"containers": [{"name": "a", "image": "b"}]}, "metadata": {"labels": {"x": "y"}}});
        let reordered = json!({"metadata": {"labels": {"x": "y"}}, "spec": {"containers": [{"image": "b", "name": "a"}]}});
        assert_eq!(of(&template, 0), of(&reordered, 0));
        assert_ne!(of(&template, 0), of(&template, 1));
        assert_eq!(
            of(&json!({"a": [1, true, "b", null]}), 0),
            "76bbdbb7bd",
            "names in existing clusters depend on it"
        );
    }
}
