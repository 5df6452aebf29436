//! Replaces the CAs, or the key of service accounts, in one member's folder.
//!
//! | phase | trusted | signs |
//! |---|---|---|
//! | `Trust` | old and new | old |
//! | `Sign` | old and new | new |
//! | `Done` | new | new |
//!
//! Invariants:
//! - A rotation under way is one file, its journal, which is replaced atomically and synced. The other files follow
//!   from it, also at the next start, so a member can end at any time.
//! - A step can be repeated, and is refused for another rotation than the folder's.
//! - The old CA signs the certificate of the new one, and every leaf comes with that. So peers that know only the old
//!   CA accept the new leaves, also after the rotation. That gives the old CA no rights here.
//!
//! Not here: taking all members through the phases together (machines/rotate.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PublicKeyData as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use x509_parser::parse_x509_certificate;

use super::{
    CA_NAME, CROSS_FILE, FRONT_PROXY_CA_NAME, Pki, STORE_CA_NAME, ca_params, check_time, read, write,
};

/// The beginnings of the names of each CA's files, and its common name.
const AUTHORITIES: [(&str, &str); 3] =
    [("", CA_NAME), ("front-proxy/", FRONT_PROXY_CA_NAME), ("store/", STORE_CA_NAME)];
/// Clients of that many earlier CAs accept a leaf. Every handshake sends a certificate for each.
const CROSS_CERTIFICATES_MAX: usize = 3;

/// Texts by their paths in the folder.
pub type Files = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Key {
    /// The CA of the cluster, with those of the store and of the front proxy
    Ca,
    /// The key that signs the tokens of service accounts
    ServiceAccountKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    Trust,
    Sign,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// Of the newest key: the hash of its public half, as in the `kid` of a token.
    pub id: String,
    pub phase: Phase,
    pub signs_since_s: Option<i64>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// Changes nothing.
    Look,
    /// Makes new keys and trusts them, unless a rotation is under way.
    Begin,
    /// The keys that `Begin` has returned on another member.
    Trust(Files),
    /// With the id.
    Sign(String),
    DropOld(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Journal {
    /// Only those of `Key::trusted_files`.
    old: Files,
    new: Files,
    signs_since_s: Option<i64>,
}

impl Key {
    pub const ALL: [Key; 2] = [Key::Ca, Key::ServiceAccountKey];

    /// In commands and URLs.
    pub fn word(self) -> &'static str {
        match self {
            Key::Ca => "ca",
            Key::ServiceAccountKey => "service-account-key",
        }
    }

    /// In sentences.
    pub fn noun(self) -> &'static str {
        match self {
            Key::Ca => "CA",
            Key::ServiceAccountKey => "key of service accounts",
        }
    }

    pub(super) const fn journal(self) -> &'static str {
        match self {
            Key::Ca => "ca-rotation.json",
            Key::ServiceAccountKey => "sa-rotation.json",
        }
    }

    fn private_file(self) -> &'static str {
        match self {
            Key::Ca => "ca.key",
            Key::ServiceAccountKey => "sa.key",
        }
    }

    fn trusted_files(self) -> Vec<String> {
        match self {
            Key::Ca => AUTHORITIES.map(|(folder, _)| format!("{folder}ca.crt")).into(),
            Key::ServiceAccountKey => vec![self.private_file().to_owned()],
        }
    }
}

impl Pki {
    pub fn rotation(&self, key: Key) -> Result<State> {
        let Some(Journal { new, signs_since_s, .. }) = self.journal(key)? else {
            let id = id_of(&read(&self.root.join(key.private_file()))?);
            return Ok(State { id, phase: Phase::Done, signs_since_s: None });
        };
        let phase = if signs_since_s.is_some() { Phase::Sign } else { Phase::Trust };
        Ok(State { id: id_of(file(&new, key.private_file())?), phase, signs_since_s })
    }

    /// Returns the new keys for `Step::Begin`. Leaves are not issued again here.
    pub fn rotate(&self, key: Key, step: Step) -> Result<Option<Files>> {
        let _locked = self.lock();
        let (state, journal) = (self.rotation(key)?, self.journal(key)?);
        let other = || format!("this member is in another rotation of the {}", key.noun());
        match (step, journal) {
            (Step::Look, _) => {}
            (Step::Begin, Some(journal)) => return Ok(Some(journal.new)),
            (Step::Begin, None) => {
                let new = self.generate(key)?;
                self.trust(key, new.clone())?;
                return Ok(Some(new));
            }
            (Step::Trust(new), _) if id_of(file(&new, key.private_file())?) == state.id => {}
            (Step::Trust(new), journal) => {
                ensure!(journal.is_none(), other());
                self.trust(key, new)?;
            }
            (Step::Sign(id) | Step::DropOld(id), None) => ensure!(id == state.id, other()),
            (Step::Sign(id), Some(journal)) => {
                ensure!(id == state.id, other());
                let signs_since_s = journal.signs_since_s.or(Some(jiff::Timestamp::now().as_second()));
                self.write_journal(key, &Journal { signs_since_s, ..journal })?;
            }
            (Step::DropOld(id), Some(_)) => {
                ensure!(id == state.id, other());
                ensure!(state.phase == Phase::Sign, "this member still signs with the old {}", key.noun());
                self.install(key)?;
                durable::remove(&self.root.join(key.journal()))?;
            }
        }
        self.install(key)?;
        Ok(None)
    }

    /// The common names of those certificates that name the old CA as their issuer.
    pub fn users_of_old_ca(&self, certificates: &[impl AsRef<[u8]>]) -> Result<BTreeSet<String>> {
        let Some(journal) = self.journal(Key::Ca)? else { return Ok(BTreeSet::new()) };
        let old = certificates::certificates(file(&journal.old, "ca.crt")?.as_bytes())?;
        let (_, old) = parse_x509_certificate(&old[0])?;
        let user = |der: &[u8]| {
            let (_, leaf) = parse_x509_certificate(der).ok()?;
            let name = leaf.subject().iter_common_name().last()?.as_str().ok()?;
            (leaf.issuer().as_raw() == old.subject().as_raw()).then(|| name.to_owned())
        };
        Ok(certificates.iter().filter_map(|der| user(der.as_ref())).collect())
    }

    /// The text of a file, followed by its other version during a rotation.
    pub(super) fn with_other(&self, key: Key, path: &Path) -> Result<String> {
        let mut text = read(path)?;
        let Some(Journal { old, new, .. }) = self.journal(key)? else { return Ok(text) };
        let name = path.strip_prefix(&self.root)?.to_string_lossy();
        for version in [&new, &old].into_iter().filter_map(|files| files.get(&*name)) {
            if !text.contains(version.as_str()) {
                text = format!("{}\n{version}", text.trim_end());
            }
        }
        Ok(text)
    }

    /// Puts the new keys in place if they are to sign.
    pub(super) fn install(&self, key: Key) -> Result<()> {
        let Some(Journal { new, signs_since_s: Some(_), .. }) = self.journal(key)? else { return Ok(()) };
        new.iter().try_for_each(|(name, text)| write(self.durability, &self.root.join(name), text))
    }

    fn generate(&self, key: Key) -> Result<Files> {
        if key == Key::ServiceAccountKey {
            return Ok([(key.private_file().to_owned(), KeyPair::generate()?.serialize_pem())].into());
        }
        ensure!(
            !self.root.join("root.crt").exists(),
            "this CA is an intermediate one below your root.crt, which alone can sign the next; replace ca.crt and \
             ca.key on every member, and restart one after the other"
        );
        // Some clients look for an issuer by its name alone.
        let suffix: u32 = rand::random();
        let mut files = Files::new();
        for (folder, name) in AUTHORITIES {
            let old = self.with_ca(&self.root.join(folder), name)?;
            ensure!(
                may_sign_authorities(&old.trust_anchor())?,
                "{} has pathlen:0, so it cannot vouch for a new CA, and every client would be cut off",
                old.trust_anchor().display()
            );
            let (private, mut params) = (KeyPair::generate()?, ca_params(&format!("{name}-{suffix:08x}"))?);
            let certificate = params.self_signed(&private)?.pem();
            params.use_authority_key_identifier_extension = true;
            let chain = params.signed_by(&private, &old.issuer()?)?.pem() + &old.chain_pem()?;
            let chain = chain.split_inclusive("-----END CERTIFICATE-----\n").take(CROSS_CERTIFICATES_MAX);
            files.insert(format!("{folder}ca.key"), private.serialize_pem());
            files.insert(format!("{folder}ca.crt"), certificate);
            files.insert(format!("{folder}{CROSS_FILE}"), chain.collect());
        }
        Ok(files)
    }

    fn trust(&self, key: Key, new: Files) -> Result<()> {
        check(key, &new).context("the new keys cannot be used")?;
        let with_text = |name: String| Ok((name.clone(), read(&self.root.join(name))?));
        let old = key.trusted_files().into_iter().map(with_text).collect::<Result<_>>()?;
        self.write_journal(key, &Journal { old, new, signs_since_s: None })
    }

    fn journal(&self, key: Key) -> Result<Option<Journal>> {
        durable::read_json(&self.root, key.journal())
    }

    fn write_journal(&self, key: Key, journal: &Journal) -> Result<()> {
        write(self.durability, &self.root.join(key.journal()), &serde_json::to_string(journal)?)
    }
}

fn file<'a>(files: &'a Files, name: &str) -> Result<&'a str> {
    files.get(name).map(String::as_str).with_context(|| format!("{name} is missing"))
}

/// Empty for an administrator's own key in a form that `generate` does not write.
fn id_of(private_pem: &str) -> String {
    let hash = |key: KeyPair| URL_SAFE_NO_PAD.encode(Sha256::digest(key.subject_public_key_info()));
    KeyPair::from_pem(private_pem).map(hash).unwrap_or_default()
}

fn may_sign_authorities(path: &Path) -> Result<bool> {
    let chain = certificates::certificates(read(path)?.as_bytes())?;
    let (_, authority) = parse_x509_certificate(&chain[0])?;
    Ok(authority.basic_constraints()?.is_none_or(|found| found.value.path_len_constraint != Some(0)))
}

/// A member must be able to start with them, and they must replace no other file.
fn check(key: Key, new: &Files) -> Result<()> {
    if key == Key::ServiceAccountKey {
        KeyPair::from_pem(file(new, key.private_file())?)?;
        ensure!(new.len() == 1, "there are other files among them");
        return Ok(());
    }
    for (folder, _) in AUTHORITIES {
        let text = |name: &str| file(new, &format!("{folder}{name}"));
        let public = KeyPair::from_pem(text("ca.key")?)?.subject_public_key_info();
        for name in ["ca.crt", CROSS_FILE] {
            check_time(Path::new(name), text(name)?)?;
            let chain = certificates::certificates(text(name)?.as_bytes())?;
            let (_, first) = parse_x509_certificate(&chain[0])?;
            ensure!(first.public_key().raw == public, "{folder}{name} is for another key");
        }
    }
    ensure!(new.len() == 3 * AUTHORITIES.len(), "there are other files among them");
    Ok(())
}

#[cfg(test)]
mod tests;
