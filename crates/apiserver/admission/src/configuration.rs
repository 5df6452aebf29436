//! Reads the file of `--admission-control-config-file`, an AdmissionConfiguration with a section for each plugin.
//!
//! It is read once at start; any error in it prevents the start. Source: apiserver `pkg/admission/config.go`.
//! Not here: the content of a plugin's section (its own file).

use std::io;
use std::path::{Path, PathBuf};

use apimachinery::{Value, meta, yaml};

const VERSIONS: &[&str] = &["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
/// Plugins whose own format was accepted as the whole file in the past, with its first field.
const LEGACY: &[(&str, &str)] =
    &[("ImagePolicyWebhook", "imagePolicy"), ("PodNodeSelector", "podNodeSelectorPluginConfig")];

/// The file, or a file that it names, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("unable to read admission control configuration from {:?} [{source}]", .path.display().to_string())]
    Open { path: PathBuf, source: io::Error },
    #[error("cannot read {} of {plugin}: {source}", .path.display())]
    OpenSection { path: PathBuf, plugin: String, source: io::Error },
    #[error("{}: {source}", .path.display())]
    InFile { path: PathBuf, source: Box<ReadError> },
    #[error(transparent)]
    Yaml(#[from] yaml::DecodeError),
    /// The text names the field.
    #[error("{0}")]
    DuplicateField(String),
    #[error(transparent)]
    Strict(#[from] StrictError),
}

/// The file or a plugin's section does not have the expected type.
#[derive(Debug, thiserror::Error)]
pub enum StrictError {
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind { kind: String, api_version: String },
    #[error("strict decoding error: not an object")]
    NotAnObject,
    #[error("strict decoding error: unknown field {0:?}")]
    UnknownField(String),
}

impl ReadError {
    fn in_file(self, path: &Path) -> ReadError {
        ReadError::InFile { path: path.to_owned(), source: Box::new(self) }
    }
}

/// Plugins with their configuration.
#[derive(Default)]
pub(crate) struct Configurations(Vec<(String, Value)>);

impl Configurations {
    pub(crate) fn read(file: Option<&Path>) -> Result<Configurations, ReadError> {
        let Some(file) = file else { return Ok(Configurations::default()) };
        let text = std::fs::read(file).map_err(|source| ReadError::Open { path: file.to_owned(), source })?;
        let directory = file.parent().unwrap_or(Path::new("."));
        Configurations::parse(&text, directory).map_err(|error| error.in_file(file))
    }

    fn parse(text: &[u8], directory: &Path) -> Result<Configurations, ReadError> {
        let whole = decode(text)?;
        if let Some((plugin, _)) = LEGACY.iter().find(|(_, field)| whole.get(field).is_some()) {
            return Ok(Configurations(vec![((*plugin).to_owned(), whole)]));
        }
        check_type(&whole, VERSIONS, &["AdmissionConfiguration"])?;
        only_fields(&whole, &["apiVersion", "kind", "plugins"])?;
        let mut configurations = Vec::new();
        for plugin in whole["plugins"].as_array().into_iter().flatten() {
            only_fields(plugin, &["name", "path", "configuration"])?;
            let name = plugin["name"].as_str().unwrap_or_default().to_owned();
            let path = plugin["path"].as_str().filter(|path| !path.is_empty());
            let configuration = match (&plugin["configuration"], path) {
                (Value::Null, None) => continue,
                (Value::Null, Some(path)) => {
                    let path: PathBuf = directory.join(path);
                    let text = std::fs::read(&path).map_err(|source| ReadError::OpenSection {
                        path: path.clone(),
                        plugin: name.clone(),
                        source,
                    })?;
                    decode(&text).map_err(|error| error.in_file(&path))?
                }
                (configuration, _) => configuration.clone(),
            };
            // As upstream, the first one counts.
            if !configurations.iter().any(|(known, _)| *known == name) {
                configurations.push((name, configuration));
            }
        }
        Ok(Configurations(configurations))
    }

    pub(crate) fn of(&self, plugin: &str) -> Option<&Value> {
        self.0.iter().find(|(name, _)| name == plugin).map(|(_, configuration)| configuration)
    }
}

fn decode(text: &[u8]) -> Result<Value, ReadError> {
    let (value, duplicates) = yaml::decode(text)?;
    match duplicates.first() {
        Some(duplicate) => Err(ReadError::DuplicateField(duplicate.clone())),
        None => Ok(value),
    }
}

/// Refuses a section whose type does not belong to the plugin.
pub(crate) fn check_type(value: &Value, versions: &[&str], names: &[&str]) -> Result<(), StrictError> {
    let meta = meta::of(value);
    if names.contains(&meta.kind()) && versions.contains(&meta.api_version()) {
        return Ok(());
    }
    Err(StrictError::UnknownKind { kind: meta.kind().to_owned(), api_version: meta.api_version().to_owned() })
}

/// Refuses misspelled fields, because they would have no effect.
pub(crate) fn only_fields(value: &Value, known: &[&str]) -> Result<(), StrictError> {
    let Some(fields) = value.as_object() else {
        return Err(StrictError::NotAnObject);
    };
    match fields.keys().find(|field| !known.contains(&field.as_str())) {
        Some(field) => Err(StrictError::UnknownField(field.clone())),
        None => Ok(()),
    }
}

/// A list of texts.
pub(crate) fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_plugin_has_its_part_inline_or_in_a_file_of_its_own() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("quota.yaml"), "limitedResources: []\n").unwrap();
        let text = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n\
                    - name: PodSecurity\n  configuration: {a: 1}\n- name: ResourceQuota\n  path: quota.yaml\n";
        let found = Configurations::parse(text.as_bytes(), directory.path()).unwrap();
        assert_eq!(found.of("PodSecurity").unwrap()["a"], 1);
        assert!(found.of("ResourceQuota").unwrap()["limitedResources"].is_array());
        assert!(found.of("EventRateLimit").is_none());
        let old = Configurations::parse(b"podNodeSelectorPluginConfig: {a: b=c}", directory.path()).unwrap();
        assert!(old.of("PodNodeSelector").is_some());
    }

    #[test]
    fn a_file_that_says_something_else_is_refused() {
        let header = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\n";
        for (text, expected) in [
            ("kind: Pod\napiVersion: v1\n".to_owned(), "no kind \"Pod\" is registered for version \"v1\""),
            (format!("{header}plugin: []\n"), "unknown field \"plugin\""),
            (format!("{header}plugins: [{{name: a, config: b}}]\n"), "unknown field \"config\""),
            (format!("{header}plugins: [{{name: a, path: nowhere}}]\n"), "cannot read"),
            ("a: [".to_owned(), ""),
        ] {
            let error = Configurations::parse(text.as_bytes(), Path::new("/nonexistent")).err().unwrap();
            assert!(error.to_string().contains(expected), "{text}: {error}");
        }
    }
}
