//! Secret.

mod key_pair;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{config_map, json_annotation};
use crate::Value;
use crate::amounts::Amounts;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy, UpdateWarnings};
use crate::views::corev1::{Secret, SecretAt, SecretMut};
use crate::views::{Cursor, ViewMut};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut secret: SecretMut<'_>| {
    secret.type_().set_default("Opaque");
    move_string_data(secret);
}];

pub(crate) struct SecretStrategy;

impl<'a> Strategy<'a> for SecretStrategy {
    type Object = Secret<'a>;

    const OPTIONS: Options = Options { update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Type", "What the secret is for."), column("Data", "Number of keys."), AGE];

    fn validate(secret: SecretAt<'_>, _old: Option<Secret<'_>>) {
        let data = secret.data();
        config_map::keys(data);
        if config_map::decoded_size_bytes(data) > config_map::DATA_SIZE_BYTES_MAX {
            data.too_long(config_map::DATA_SIZE_BYTES_MAX);
        }
        let has = |key: &str| data.key(key).is_set();
        let need = |keys: &[&str]| {
            for key in keys.iter().filter(|key| !has(key)) {
                data.key(key).required("");
            }
        };
        match secret.type_().text() {
            "kubernetes.io/dockercfg" => docker_config(&data.key(".dockercfg")),
            "kubernetes.io/dockerconfigjson" => docker_config(&data.key(".dockerconfigjson")),
            "kubernetes.io/tls" => need(&["tls.crt", "tls.key"]),
            "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
                need(&["username", "password"])
            }
            "kubernetes.io/ssh-auth" if data.key("ssh-privatekey").is_empty() => {
                data.key("ssh-privatekey").required("");
            }
            "kubernetes.io/service-account-token" => {
                secret.metadata().annotations().key("kubernetes.io/service-account.name").require("");
            }
            _ => {}
        }
    }

    fn validate_update(secret: SecretAt<'_>, old: Secret<'_>) {
        secret.type_().require_unchanged(old.type_());
        if old.immutable() == Some(true) {
            config_map::stays_immutable(secret.immutable(), [(secret.data(), old.data())]);
        }
    }

    fn warnings(secret: SecretAt<'_>) {
        let file = |name| config_map::decoded(secret.data().key(name).text());
        if secret.type_().text() == "kubernetes.io/tls"
            && let Err(error) = key_pair::check(&file("tls.crt"), &file("tls.key"))
        {
            secret.warn(error.to_string());
        }
    }

    fn cells(secret: Secret<'_>, now: Now) -> Vec<Value> {
        cells![secret.metadata().name(), secret.type_(), secret.data().len(), now.age(secret)]
    }

    fn quota_usage(_object: Secret<'_>, _now_s: i64, used: &mut Amounts) {
        used.set_count("secrets", 1);
    }
}

/// `stringData` is write-only: it overwrites entries of `data`.
fn move_string_data(mut secret: SecretMut<'_>) {
    let Value::Object(texts) = secret.string_data().remove() else { return };
    let encoded =
        texts.into_iter().map(|(key, text)| (key, STANDARD.encode(text.as_str().unwrap_or("")).into()));
    secret.data().into_map().extend(encoded);
}

/// A configuration file of Docker, which must be a JSON object. Errors do not show its content.
fn docker_config(file: &Cursor<'_>) {
    if !file.is_set() {
        file.required("");
        return;
    }
    let text = String::from_utf8_lossy(&config_map::decoded(file.text())).into_owned();
    if let Err(why) = json_annotation::document(&text, "map[string]interface {}", Value::is_object) {
        file.invalid_as("<secret contents redacted>", why);
    }
}
