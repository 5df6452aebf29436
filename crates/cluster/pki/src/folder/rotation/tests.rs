//! Rotations in folders, without a running member.

use std::fs;

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use tempfile::TempDir;

use super::*;
use crate::Identity;

fn member() -> (TempDir, Pki) {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::open_or_create(dir.path()).unwrap();
    pki.service_account_key().unwrap();
    pki.front_proxy().unwrap();
    pki.store().unwrap();
    (dir, pki)
}

fn joined(to: &Pki) -> (TempDir, Pki) {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::import(dir.path(), &to.shared_files().unwrap()).unwrap();
    (dir, pki)
}

fn leaf(pki: &Pki) -> Vec<CertificateDer<'static>> {
    let identity =
        Identity { file: "ana", common_name: "ana", organizations: &[], dns_names: &[], addresses: &[] };
    certificates::certificates(&fs::read(pki.issue(&identity).unwrap().certificate).unwrap()).unwrap()
}

fn trusted(pki: &Pki) -> Vec<u8> {
    fs::read(pki.trusted().unwrap()).unwrap()
}

fn accepts(trusted: &[u8], chain: &[CertificateDer<'_>]) -> bool {
    let roots = certificates::Anchors::new(certificates::certificates(trusted).unwrap()).roots().unwrap();
    let provider = Arc::new(certificates::provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
    verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).is_ok()
}

/// Begins a rotation, and returns its steps.
fn begin(pki: &Pki, key: Key) -> [Step; 3] {
    let files = pki.rotate(key, Step::Begin).unwrap().unwrap();
    let id = pki.rotation(key).unwrap().id;
    [Step::Trust(files), Step::Sign(id.clone()), Step::DropOld(id)]
}

fn refusal(pki: &Pki, key: Key, step: Step) -> String {
    format!("{:#}", pki.rotate(key, step).unwrap_err())
}

#[test]
fn members_accept_each_other_after_every_step_and_the_old_ca_only_until_the_end() {
    let (_first_dir, first) = member();
    let (_second_dir, second) = joined(&first);
    let (old_ca, old_leaf) = (trusted(&first), leaf(&first));
    let authorities =
        |pki: &Pki| [pki.with_ca(&pki.dir, CA_NAME), pki.store(), pki.front_proxy()].map(Result::unwrap);
    for step in begin(&first, Key::Ca) {
        assert!(accepts(&trusted(&first), &old_leaf) && accepts(&trusted(&second), &old_leaf));
        for pki in [&first, &second, &first] {
            pki.rotate(Key::Ca, step.clone()).unwrap();
            for (one, other) in authorities(&first).iter().zip(&authorities(&second)) {
                assert!(accepts(&trusted(one), &leaf(other)) && accepts(&trusted(other), &leaf(one)));
            }
        }
    }
    assert!(!accepts(&trusted(&second), &old_leaf));
    assert!(accepts(&old_ca, &leaf(&second)));
    assert_eq!(first.shared_files().unwrap(), second.shared_files().unwrap());
}

#[test]
fn clients_of_three_earlier_cas_accept_a_leaf() {
    let (_dir, pki) = member();
    let mut earlier = Vec::new();
    for _ in 0..4 {
        earlier.push(trusted(&pki));
        begin(&pki, Key::Ca).into_iter().for_each(|step| drop(pki.rotate(Key::Ca, step).unwrap()));
    }
    let accepted: Vec<bool> = earlier.iter().map(|ca| accepts(ca, &leaf(&pki))).collect();
    assert_eq!(accepted, [false, true, true, true]);
}

#[test]
fn a_start_finishes_an_interrupted_step_and_a_copy_of_the_shared_files_has_the_rotation() {
    let (dir, pki) = member();
    let (old_leaf, old_ca) = (leaf(&pki), fs::read(dir.path().join("ca.crt")).unwrap());
    let [_, sign, _] = begin(&pki, Key::Ca);
    pki.rotate(Key::Ca, sign).unwrap();
    fs::write(dir.path().join("ca.crt"), old_ca).unwrap();
    let restarted = Pki::open_or_create(dir.path()).unwrap();
    let new_leaf = leaf(&restarted);
    let (_copy_dir, copy) = joined(&restarted);
    assert_eq!(copy.rotation(Key::Ca).unwrap().phase, Phase::Sign);
    assert!(accepts(&trusted(&copy), &old_leaf) && accepts(&trusted(&copy), &new_leaf));
    assert_eq!(Vec::from_iter(copy.users_of_old_ca(&old_leaf[..1]).unwrap()), ["ana"]);
    assert!(copy.users_of_old_ca(&new_leaf[..1]).unwrap().is_empty());
}

#[test]
fn steps_out_of_order_and_unusable_keys_change_nothing() {
    let (_first_dir, first) = member();
    let (_second_dir, second) = joined(&first);
    let before = second.shared_files().unwrap();
    let [Step::Trust(files), sign, drop_old] = begin(&first, Key::Ca) else { panic!("no keys") };
    assert!(refusal(&first, Key::Ca, drop_old).contains("still signs with the old CA"));
    assert!(refusal(&second, Key::Ca, sign).contains("another rotation"));
    for (name, text, why) in [
        ("store/ca.crt", files["ca.crt"].as_str(), "store/ca.crt is for another key"),
        ("cross.crt", "text", "is not a CA certificate"),
        ("../flags.json", "{}", "other files"),
    ] {
        let mut changed = files.clone();
        changed.insert(name.to_owned(), text.to_owned());
        let refusal = refusal(&second, Key::Ca, Step::Trust(changed));
        assert!(refusal.contains(why), "{refusal}");
    }
    assert_eq!(second.shared_files().unwrap(), before);
    begin(&second, Key::Ca);
    assert!(refusal(&second, Key::Ca, Step::Trust(files)).contains("another rotation"));
}
