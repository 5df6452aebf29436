//! Every algorithm and form of keys. openssl has written the files in `tests/data`.

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde_json::{Value, json};

use crate::{Algorithm, KeyType, PublicKey, SigningKey, Token, VerifyingKey, encode};

fn file(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/data/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn read(algorithm: Algorithm, name: &str) -> Option<SigningKey> {
    SigningKey::new(algorithm, &PrivateKeyDer::from_pem_slice(&file(name)).unwrap())
}

fn key(algorithm: Algorithm) -> SigningKey {
    let generated = match algorithm.key_type() {
        None => return SigningKey::from_secret(algorithm, b"secret").unwrap(),
        Some(KeyType::Rsa) => return read(algorithm, "rsa-pkcs8.key").unwrap(),
        Some(KeyType::P256) => &rcgen::PKCS_ECDSA_P256_SHA256,
        Some(KeyType::P384) => &rcgen::PKCS_ECDSA_P384_SHA384,
        Some(KeyType::Ed25519) => &rcgen::PKCS_ED25519,
    };
    let der = rcgen::KeyPair::generate_for(generated).unwrap().serialize_der();
    SigningKey::new(algorithm, &PrivateKeyDer::try_from(der).unwrap()).unwrap()
}

fn verified(token: &str, key: &VerifyingKey) -> Option<Value> {
    let token = Token::split(token)?;
    token.signature()?.is_by(key).then(|| token.unverified_claims())?
}

#[test]
fn a_token_is_valid_only_unchanged_and_for_the_key_and_algorithm_that_signed_it() {
    let (keys, claims) = (Algorithm::ALL.map(key), json!({"sub": "a"}));
    for own in &keys {
        let algorithm = own.verifying_key().algorithm();
        assert_eq!(Algorithm::from_name(algorithm.name()), Some(algorithm));
        let token = Token::issue(own, &[], &claims).unwrap();
        for other in keys.iter().map(SigningKey::verifying_key) {
            let expected = (other.algorithm() == algorithm).then(|| claims.clone());
            assert_eq!(verified(&token, other), expected, "{algorithm:?} {:?}", other.algorithm());
        }
        let forged = token.replace(&encode(&claims), &encode(&json!({"sub": "root"})));
        let unsigned = format!("{}.{}.", encode(&json!({"alg": "none"})), encode(&claims));
        for text in
            [&forged, &unsigned, &token[1..], &token[..token.len() - 4], "", ".", "..", "a.b.c", "...."]
        {
            assert_eq!(verified(text, own.verifying_key()), None, "{algorithm:?} {text}");
        }
    }
}

#[test]
fn a_key_serves_only_algorithms_of_its_type() {
    let public = PublicKey::from_pem(&file("p256.pub")).unwrap();
    for algorithm in Algorithm::ALL {
        let fits = algorithm == Algorithm::Es256;
        assert_eq!(VerifyingKey::new(algorithm, public.clone()).is_some(), fits, "{algorithm:?}");
        assert_eq!(read(algorithm, "p256-sec1.key").is_some(), fits, "{algorithm:?}");
    }
    assert!(SigningKey::from_secret(Algorithm::Es256, b"secret").is_none());
    assert!(SigningKey::from_secret(Algorithm::Hs256, b"").is_none());
}

/// The ids of service account keys are hashes of the SubjectPublicKeyInfo, so its bytes must be openssl's.
#[test]
fn all_forms_of_a_key_give_the_same_public_key() {
    for (algorithm, private, public) in [
        (Algorithm::Rs256, "rsa-pkcs8.key", "rsa.pub"),
        (Algorithm::Rs256, "rsa-pkcs1.key", "rsa.pub"),
        (Algorithm::Es256, "p256-sec1.key", "p256.pub"),
        (Algorithm::Es384, "p384-sec1.key", "p384.pub"),
    ] {
        let signing = read(algorithm, private).unwrap();
        let own = signing.verifying_key().public_key().unwrap();
        assert_eq!(
            own.to_spki(),
            *SubjectPublicKeyInfoDer::from_pem_slice(&file(public)).unwrap(),
            "{private}"
        );
        assert_eq!(PublicKey::from_pem(&file(public)).as_ref(), Some(own), "{private}");
        assert_eq!(PublicKey::from_jwk(&own.to_jwk().unwrap()).as_ref(), Some(own), "{private}");
    }
    for other_form in ["rsa-pkcs1.pub", "rsa.crt"] {
        assert_eq!(
            PublicKey::from_pem(&file(other_form)),
            PublicKey::from_pem(&file("rsa.pub")),
            "{other_form}"
        );
    }
}

#[test]
fn an_rsa_signature_is_that_of_openssl() {
    let token = Token::issue(&key(Algorithm::Rs256), &[("kid", "k")], &json!({"sub": "a"})).unwrap();
    assert_eq!(token.as_bytes(), file("rs256.jwt").trim_ascii_end());
}

#[test]
fn an_incomplete_json_web_key_is_refused() {
    let half = "A".repeat(43);
    for jwk in [
        json!({"kty": "oct", "k": "AQAB"}),
        json!({"kty": "RSA", "n": "AQAB"}),
        json!({"kty": "RSA", "n": "AAEB", "e": "AQAB"}),
        json!({"kty": "EC", "crv": "P-384", "x": half, "y": half}),
        json!({"kty": "EC", "crv": "P-256", "x": half, "y": "AQAB"}),
    ] {
        assert_eq!(PublicKey::from_jwk(&jwk), None, "{jwk}");
    }
}
