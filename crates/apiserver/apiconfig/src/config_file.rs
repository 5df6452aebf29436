//! Parses configuration files of the group `apiserver.config.k8s.io`.
//!
//! Invariant: as in upstream's strict decoder, unknown and duplicate fields are errors.
//! Not here: what the fields mean.

use apimachinery::yaml;
use serde::de::DeserializeOwned;
use serde_json::Value;

const GROUP: &str = "apiserver.config.k8s.io";

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error(transparent)]
    Yaml(#[from] yaml::DecodeError),
    #[error("expected {kind}")]
    NotAnObject { kind: &'static str },
    #[error("Object '{field}' is missing in the configuration")]
    Missing { field: &'static str },
    #[error(
        "no kind \"{found}\" is registered for version \"{api_version}\" here, expected {kind} of {GROUP}/{version}"
    )]
    NotRegistered { found: String, api_version: String, kind: &'static str, version: &'static str },
    /// With the YAML decoder's text.
    #[error("strict decoding error: {0}")]
    Duplicate(String),
    #[error("strict decoding error: {0}")]
    Field(#[from] serde_json::Error),
}

/// Parses a file of this `kind`; `versions` do not contain the group.
pub fn read<T: DeserializeOwned>(
    text: &[u8],
    kind: &'static str,
    versions: &[&'static str],
) -> Result<T, DecodeError> {
    let (mut file, duplicates) = yaml::decode(text)?;
    let fields = file.as_object_mut().ok_or(DecodeError::NotAnObject { kind })?;
    let mut take = |name: &str, field| match fields.remove(name) {
        Some(Value::String(text)) if !text.is_empty() => Ok(text),
        _ => Err(DecodeError::Missing { field }),
    };
    let (found, api_version) = (take("kind", "Kind")?, take("apiVersion", "apiVersion")?);
    let is_known = api_version
        .split_once('/')
        .is_some_and(|(group, version)| group == GROUP && versions.contains(&version));
    if !is_known || found != kind {
        return Err(DecodeError::NotRegistered { found, api_version, kind, version: versions[0] });
    }
    if let Some(duplicate) = duplicates.into_iter().next() {
        return Err(DecodeError::Duplicate(duplicate));
    }
    Ok(serde_json::from_value(file)?)
}

#[cfg(test)]
mod tests {
    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        wanted: u32,
    }

    #[test]
    fn a_file_is_read_if_every_field_is_known() {
        let read = |text: &str| super::read::<Sample>(text.as_bytes(), "Sample", &["v1", "v1beta1"]);
        let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: Sample\n";
        assert_eq!(read(&format!("{head}wanted: 3")).unwrap().wanted, 3);
        for (text, expected) in [
            (format!("{head}wanted: 3\nother: 4"), "strict decoding error: unknown field `other`"),
            (format!("{head}wanted: 3\nwanted: 4"), "strict decoding error"),
            ("apiVersion: v1\nkind: Sample\nwanted: 3".to_owned(), "no kind \"Sample\" is registered"),
            ("wanted: 3".to_owned(), "Object 'Kind' is missing"),
        ] {
            let why = read(&text).unwrap_err().to_string();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}
