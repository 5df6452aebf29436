//! Reads one object of the configuration file, member by member.
//!
//! Invariants: errors name the field by its path; `finish` refuses members that nothing has read.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use apimachinery::{Value, duration};
use serde_json::Map;

/// Why a configuration is refused: the field and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigurationError(String);

impl ConfigurationError {
    pub(crate) fn new(why: String) -> ConfigurationError {
        ConfigurationError(why)
    }
}

pub(super) struct Section<'v> {
    path: String,
    value: &'v Value,
    members: &'v Map<String, Value>,
    read: RefCell<BTreeSet<String>>,
}

impl<'v> Section<'v> {
    pub(super) fn top(value: &'v Value) -> Result<Section<'v>, ConfigurationError> {
        Section::at(String::new(), value)
    }

    fn at(path: String, value: &'v Value) -> Result<Section<'v>, ConfigurationError> {
        match value.as_object() {
            Some(members) => Ok(Section { path, value, members, read: RefCell::default() }),
            None => Err(ConfigurationError(format!("{path}: must be an object"))),
        }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// The whole object.
    pub(super) fn value(&self) -> &'v Value {
        self.value
    }

    pub(super) fn get(&self, name: &str) -> Option<&'v Value> {
        self.read.borrow_mut().insert(name.to_owned());
        self.members.get(name).filter(|value| !value.is_null())
    }

    /// Lets `finish` accept members that the caller reads from `value`.
    pub(super) fn allow(&self, names: &[&str]) {
        self.read.borrow_mut().extend(names.iter().map(|name| (*name).to_owned()));
    }

    fn typed<T>(
        &self,
        name: &str,
        what: &str,
        read: impl Fn(&'v Value) -> Option<T>,
    ) -> Result<Option<T>, ConfigurationError> {
        let Some(value) = self.get(name) else { return Ok(None) };
        read(value).map(Some).ok_or_else(|| self.invalid(name, &format!("must be {what}")))
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&'v str>, ConfigurationError> {
        self.typed(name, "a string", Value::as_str)
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, ConfigurationError> {
        self.typed(name, "true or false", Value::as_bool)
    }

    pub(super) fn number<T: TryFrom<u64>>(&self, name: &str) -> Result<Option<T>, ConfigurationError> {
        self.typed(name, "a whole number that is not negative", |value| T::try_from(value.as_u64()?).ok())
    }

    pub(super) fn float(&self, name: &str) -> Result<f64, ConfigurationError> {
        Ok(self.typed(name, "a number", Value::as_f64)?.unwrap_or(0.0))
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ConfigurationError> {
        self.typed(name, "a duration such as 15s", |value| parse_duration(value.as_str()?))
    }

    pub(super) fn texts(&self, name: &str) -> Result<Vec<String>, ConfigurationError> {
        let texts = |value: &Value| -> Option<Vec<String>> {
            value.as_array()?.iter().map(|item| item.as_str().map(str::to_owned)).collect()
        };
        Ok(self.typed(name, "a list of strings", texts)?.unwrap_or_default())
    }

    pub(super) fn section(&self, name: &str) -> Result<Option<Section<'v>>, ConfigurationError> {
        self.get(name).map(|value| Section::at(self.path_of(name), value)).transpose()
    }

    pub(super) fn sections(&self, name: &str) -> Result<Vec<Section<'v>>, ConfigurationError> {
        let items = self.typed(name, "a list", Value::as_array)?.into_iter().flatten().enumerate();
        items.map(|(index, value)| Section::at(format!("{}[{index}]", self.path_of(name)), value)).collect()
    }

    pub(super) fn invalid(&self, name: &str, why: &str) -> ConfigurationError {
        let value = self.members.get(name).map(Value::to_string).unwrap_or_default();
        ConfigurationError(format!("{}: Invalid value: {value}: {why}", self.path_of(name)))
    }

    pub(super) fn required(&self, name: &str, why: &str) -> ConfigurationError {
        ConfigurationError(format!(
            "{}: Required value{}{why}",
            self.path_of(name),
            if why.is_empty() { "" } else { ": " }
        ))
    }

    pub(super) fn not_built(&self, name: &str, why: &str) -> ConfigurationError {
        ConfigurationError(format!("{}: not built: {why}", self.path_of(name)))
    }

    pub(super) fn finish(&self) -> Result<(), ConfigurationError> {
        let read = self.read.borrow();
        match self.members.keys().find(|name| !read.contains(*name)) {
            None => Ok(()),
            Some(name) => Err(ConfigurationError(format!("unknown field \"{}\"", self.path_of(name)))),
        }
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    duration::parse(text).and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos)
}
