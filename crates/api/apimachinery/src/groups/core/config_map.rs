//! ConfigMap, and the rules for data that Secrets share.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::amounts::Amounts;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::status::WHOLE_OBJECT;
use crate::strategy::Strategy;
use crate::views::corev1::{ConfigMap, ConfigMapAt};
use crate::views::{At, Map, TextMapAt};
use crate::{Value, names};

/// Largest total size of all values of a config map or secret.
pub(super) const DATA_SIZE_BYTES_MAX: usize = 1024 * 1024;

pub(crate) struct ConfigMapStrategy;

impl<'a> Strategy<'a> for ConfigMapStrategy {
    type Object = ConfigMap<'a>;

    const COLUMNS: &'static [Column<'static>] = &[NAME, column("Data", "Number of keys."), AGE];

    fn validate(map: ConfigMapAt<'_>, _old: Option<ConfigMap<'_>>) {
        let (data, binary) = (map.data(), map.binary_data());
        keys(data);
        let mut size_bytes = 0;
        for (name, at) in data.entries() {
            size_bytes += at.len();
            if binary.view().contains_key(name) {
                at.invalid_as(name, "duplicate of key present in binaryData");
            }
        }
        keys(binary);
        size_bytes += decoded_size_bytes(binary);
        if size_bytes > DATA_SIZE_BYTES_MAX {
            map.child(WHOLE_OBJECT).too_long(DATA_SIZE_BYTES_MAX);
        }
    }

    fn validate_update(map: ConfigMapAt<'_>, old: ConfigMap<'_>) {
        if old.immutable() == Some(true) {
            stays_immutable(
                map.immutable(),
                [(map.data(), old.data()), (map.binary_data(), old.binary_data())],
            );
        }
    }

    fn cells(map: ConfigMap<'_>, now: Now) -> Vec<Value> {
        cells![map.metadata().name(), map.data().len() + map.binary_data().len(), now.age(map)]
    }

    fn quota_usage(_object: ConfigMap<'_>, _now_s: i64, used: &mut Amounts) {
        used.set_count("configmaps", 1);
    }
}

pub(super) fn keys(data: TextMapAt<'_>) {
    for (name, at) in data.entries() {
        at.format_of(name, names::config_key);
    }
}

pub(super) fn decoded(base64: &str) -> Vec<u8> {
    STANDARD.decode(base64).unwrap_or_default()
}

pub(super) fn decoded_size_bytes(data: TextMapAt<'_>) -> usize {
    data.view().iter().map(|(_, value)| decoded(value).len()).sum()
}

/// Once `immutable` is true, neither it nor the data may change.
pub(super) fn stays_immutable<'a>(
    immutable: At<'_, Option<bool>>,
    data: impl IntoIterator<Item = (TextMapAt<'a>, Map<'a, &'a str>)>,
) {
    const WHY: &str = "field is immutable when `immutable` is set";
    if !immutable.is_true() {
        immutable.forbidden(WHY);
    }
    for (new, old) in data {
        if new.differs_from(old) {
            new.forbidden(WHY);
        }
    }
}
