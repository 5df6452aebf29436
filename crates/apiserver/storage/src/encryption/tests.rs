//! Encryption and decryption, key rotation, and errors in the configuration file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use parking_lot::Mutex;

use super::*;

pub(super) const SECRET: &str = "/registry/secrets/d/a";
/// 32 bytes each.
const ONE: &str = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
const TWO: &str = "YWJjZGVmZ2hpamFiY2RlZmdoaWphYmNkZWZnaGlqYWI=";

fn encryption(resources: &str) -> Result<Encryption, configuration::ParseError> {
    let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources: ";
    let rules = configuration::parse(format!("{head}{resources}").as_bytes())?;
    let rules = Mutex::new(Some(rules));
    let fresh = ReloadingFile::new(Vec::new(), move || rules.lock().take().ok_or("read twice")).unwrap();
    let (root, hangs) = ("/registry/".to_owned(), AtomicBool::default());
    Ok(Encryption { rules: fresh, root, hangs })
}

pub(super) fn one(providers: &str) -> Encryption {
    encryption(&format!("[{{resources: [secrets], providers: [{providers}]}}]")).unwrap()
}

#[tokio::test]
async fn each_cipher_reads_what_it_wrote_and_nothing_that_was_changed() {
    let value = Bytes::from_static(br#"{"kind":"Secret","data":{"password":"canary"}}"#);
    for cipher in ["aescbc", "aesgcm", "secretbox"] {
        let both = one(&format!("{{{cipher}: {{keys: [{{name: k, secret: {ONE}}}]}}}}"));
        let encrypted = both.encrypt(SECRET, value.clone()).await.unwrap();
        assert!(encrypted.starts_with(format!("k8s:enc:{cipher}:v1:k:").as_bytes()));
        assert!(!encrypted.windows(6).any(|six| six == b"canary"));
        assert_eq!(both.decrypt(SECRET.as_bytes(), encrypted.clone()).await.unwrap(), value);
        assert_ne!(
            both.encrypt(SECRET, value.clone()).await.unwrap(),
            encrypted,
            "each value has a nonce of its own"
        );
        let short = encrypted.slice(..encrypted.len() - 1);
        let why = both.decrypt(SECRET.as_bytes(), short).await.unwrap_err().to_string();
        assert!(why.starts_with("unable to transform key \"/registry/secrets/d/a\": "), "{why}");
    }
    let bound = one(&format!("{{aesgcm: {{keys: [{{name: k, secret: {ONE}}}]}}}}"));
    let encrypted = bound.encrypt(SECRET, value).await.unwrap();
    let moved = bound.decrypt(b"/registry/secrets/d/other", encrypted).await;
    assert!(moved.unwrap_err().to_string().contains("message authentication failed"));
}

#[tokio::test]
async fn what_kube_apiserver_wrote_is_read() {
    // Encrypted with the Go libraries that kube-apiserver uses.
    for (cipher, encrypted) in [
        ("aescbc", "YWJjZGVmZ2hpamtsbW5vcPas0GKlvzehilcWOc3nmJI="),
        ("secretbox", "YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd466bWjn3nj18XHwynnS6SW6Oqsv+z"),
        ("aesgcm", "YWJjZGVmZ2hpamtsT8xYDs7BbOzQrX6aUvW1dTX/uGvQ"),
    ] {
        let encryption = one(&format!("{{{cipher}: {{keys: [{{name: k, secret: {ONE}}}]}}}}"));
        let prefix = format!("k8s:enc:{cipher}:v1:k:");
        let encrypted = [prefix.as_bytes(), &STANDARD.decode(encrypted).unwrap()].concat();
        assert_eq!(
            &encryption.decrypt(SECRET.as_bytes(), encrypted.into()).await.unwrap()[..],
            b"hello",
            "{cipher}"
        );
    }
}

#[tokio::test]
async fn keys_rotate_and_plain_values_stay_readable() {
    let value = Bytes::from_static(b"{}");
    let key = |name: &str, secret: &str| format!("{{name: {name}, secret: {secret}}}");
    let old = one(&format!("{{aescbc: {{keys: [{}]}}}}", key("old", ONE)));
    let keys = format!("{}, {}", key("new", TWO), key("old", ONE));
    let rotated = one(&format!("{{aescbc: {{keys: [{keys}]}}}}, {{identity: {{}}}}"));
    let encrypted = old.encrypt(SECRET, value.clone()).await.unwrap();
    assert_eq!(rotated.decrypt(SECRET.as_bytes(), encrypted.clone()).await.unwrap(), value);
    assert_eq!(rotated.decrypt(SECRET.as_bytes(), value.clone()).await.unwrap(), value);
    assert!(rotated.encrypt(SECRET, value.clone()).await.unwrap().starts_with(b"k8s:enc:aescbc:v1:new:"));
    let without = one("{identity: {}}");
    assert!(
        without
            .decrypt(SECRET.as_bytes(), encrypted)
            .await
            .unwrap_err()
            .to_string()
            .contains("no matching prefix found")
    );
    assert!(
        old.decrypt(SECRET.as_bytes(), value)
            .await
            .unwrap_err()
            .to_string()
            .contains("no matching prefix found")
    );
}

#[tokio::test]
async fn the_most_exact_rule_counts() {
    let keys = format!("{{aescbc: {{keys: [{{name: k, secret: {ONE}}}]}}}}");
    let rules = format!(
        "[{{resources: [events], providers: [{{identity: {{}}}}]}}, \
          {{resources: [deployments.apps, pandas.example.com], providers: [{keys}]}}, \
          {{resources: ['*.'], providers: [{keys}]}}]"
    );
    let encryption = encryption(&rules).unwrap();
    for (key, is_encrypted) in [
        ("/registry/events/d/a", false),
        ("/registry/deployments/d/a", true),
        ("/registry/statefulsets/d/a", false),
        ("/registry/example.com/pandas/d/a", true),
        ("/registry/example.com/bears/d/a", false),
        ("/registry/configmaps/d/a", true),
        ("/registry/services/specs/d/a", true),
        ("/elsewhere", false),
    ] {
        let encrypted = encryption.encrypt(key, Bytes::from_static(b"{}")).await.unwrap();
        assert_eq!(encrypted.starts_with(ENCRYPTED), is_encrypted, "{key}");
    }
}

#[test]
fn mistakes_are_named_in_upstreams_words_and_without_secrets() {
    let keys = format!("aescbc: {{keys: [{{name: k, secret: {ONE}}}]}}");
    for (resources, expected) in [
        ("[]".to_owned(), "resources: Required value: at least one resources is required"),
        ("[{providers: [{identity: {}}]}]".to_owned(), "resources[0].resources: Required value"),
        ("[{resources: [secrets]}]".to_owned(), "resources[0].providers: Required value"),
        ("[{resources: [secrets], providers: [{}]}]".to_owned(), "does not contain any of the expected providers"),
        (format!("[{{resources: [secrets], providers: [{{{keys}, identity: {{}}}}]}}]"), "more than one provider"),
        ("[{resources: [secrets], providers: [{aescbc: {keys: [{name: k, secret: c2hvcnQ=}]}}]}]".to_owned(), "secret: Invalid value: \"REDACTED\": secret is not of the expected length, got 5, expected one of [16 24 32]"),
        ("[{resources: ['*'], providers: [{identity: {}}]}]".to_owned(), "use '*.' to encrypt"),
        ("[{resources: [secrets, '*.'], providers: [{identity: {}}]}]".to_owned(), "using overlapping resources"),
        ("[{resources: ['*.*'], providers: [{identity: {}}]}, {resources: [secrets], providers: [{identity: {}}]}]".to_owned(), "resource \"secrets\" is masked by earlier rule \"*.*\""),
        ("[{resources: [secrets], providers: [{kms: {apiVersion: v2, name: a, endpoint: 'http://x'}}]}]".to_owned(), "only unix is supported"),
        ("[{resources: [secrets], providers: [{kms: {name: a, endpoint: 'unix:///x'}}]}]".to_owned(), "KMSv1 is deprecated"),
    ] {
        let why = encryption(&resources).err().unwrap().to_string();
        assert!(why.contains(expected), "{resources}: {why}");
    }
}

#[tokio::test]
async fn a_value_is_stale_unless_the_first_key_of_the_first_provider_has_written_it() {
    let keys = |cipher: &str, name: &str, secret: &str| {
        format!("{{{cipher}: {{keys: [{{name: {name}, secret: {secret}}}]}}}}")
    };
    let providers = [
        "{identity: {}}".to_owned(),
        keys("aesgcm", "k", ONE),
        keys("aesgcm", "k", TWO),
        keys("aesgcm", "other", ONE),
        keys("secretbox", "k", ONE),
    ];
    for writer in &providers {
        let stored = one(writer).encrypt(SECRET, Bytes::from_static(b"{}")).await.unwrap();
        assert!(!one(writer).may_be_stale(SECRET));
        for first in &providers {
            let both = one(&format!("{first}, {writer}"));
            assert!(both.may_be_stale(SECRET));
            assert_eq!(both.is_stale(SECRET, &stored).await.unwrap(), first != writer, "{first} {writer}");
        }
    }
}
