//! Certificates of an embedded control plane: a CA and the certificates that it signs.
//!
//! Invariants:
//! - Valid certificates are never replaced, so a restart keeps every identity.
//! - A leaf certificate is issued again if it expires within 30 days, lacks a name or address, does not match its
//!   key, or was signed by another CA.
//! - Only a rotation replaces the CA, because clients have copies of it. Administrators may install their own CA, also
//!   an intermediate one, before the first start.
//! - No lasting CA is created before the clock is set. One that an earlier release created then is signed again.
//! - Keys are written with mode 0600. The key of a CA is never overwritten, except by a rotation.
//! - `SHARED_FILES` are synced. Every start checks the other files, and makes them again from those.
//!
//! Not here: verifying certificates (apiserver's authn), kubeconfig files (kubeclient).

pub mod rotation;

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::unset_clock;
use durable::Durability;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use serde_json::json;

use self::rotation::Key;

const CA_NAME: &str = "binnacle-ca";
const FRONT_PROXY_CA_NAME: &str = "binnacle-front-proxy-ca";
/// The folder of the front proxies' CA, within that of the CA.
const FRONT_PROXY_DIR: &str = "front-proxy";
const STORE_CA_NAME: &str = "binnacle-store-ca";
const STORE_DIR: &str = "store";
const ENCRYPTION_FILE: &str = "encryption.json";
/// The CA's certificate as signed by the CA before it, and so on. It exists after a rotation.
const CROSS_FILE: &str = "cross.crt";
/// What all members of a control plane have in common, as far as it exists.
const SHARED_FILES: &[&str] = &[
    "ca.key",
    "ca.crt",
    CROSS_FILE,
    "root.crt",
    "sa.key",
    "front-proxy/ca.key",
    "front-proxy/ca.crt",
    "front-proxy/cross.crt",
    "store/ca.key",
    "store/ca.crt",
    "store/cross.crt",
    ENCRYPTION_FILE,
    Key::Ca.journal(),
    Key::ServiceAccountKey.journal(),
];
const CA_VALIDITY_DAYS: i64 = 3650;
const LEAF_VALIDITY_DAYS: i64 = 365;
/// A leaf that expires within this time is issued again.
const LEAF_RENEWAL: Duration = Duration::from_secs(30 * 86_400);

/// A folder with `ca.crt`, `ca.key`, a `NAME.crt` / `NAME.key` pair per identity, and the other two CAs.
pub struct Pki {
    dir: PathBuf,
    /// The folder of the cluster's CA, which has the journals of rotations.
    root: PathBuf,
    /// Held while files that belong together are read or written. The three CAs share it.
    lock: Arc<Mutex<()>>,
    durability: Durability,
}

/// The subject of a leaf certificate.
pub struct Identity<'a> {
    pub file: &'a str,
    pub common_name: &'a str,
    pub organizations: &'a [&'a str],
    /// Empty for a client certificate.
    pub dns_names: &'a [String],
    pub addresses: &'a [IpAddr],
}

/// A certificate and its key, as files.
#[derive(Clone, Debug)]
pub struct KeyPairFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A CA, in PEM.
pub struct Authority {
    pub certificate: String,
    pub key: String,
    /// What is appended to each certificate that it signs.
    pub chain: String,
}

impl Pki {
    /// Opens the folder and creates a CA if it has none.
    pub fn open_or_create(dir: &Path) -> Result<Pki> {
        Pki::open_with(dir, Durability::Synced)
    }

    pub fn open_with(dir: &Path, durability: Durability) -> Result<Pki> {
        let pki = Pki { dir: dir.to_owned(), root: dir.to_owned(), lock: Arc::default(), durability };
        Key::ALL.into_iter().try_for_each(|key| pki.install(key))?;
        pki.with_ca(dir, CA_NAME)
    }

    /// The CA of front proxies, which name the user of a request in headers. It is separate from the CA of clients, so
    /// that no client's certificate can pass for that of a proxy.
    pub fn front_proxy(&self) -> Result<Pki> {
        let dir = self.dir.join(FRONT_PROXY_DIR);
        if !dir.join("ca.key").exists() {
            // Members that share the folder may start at the same time: the first complete CA gets the name.
            let own = self.dir.join(format!("{FRONT_PROXY_DIR}.{}", std::process::id()));
            self.with_ca(&own, FRONT_PROXY_CA_NAME)?;
            if let Err(error) = fs::rename(&own, &dir) {
                fs::remove_dir_all(&own)?;
                ensure!(dir.join("ca.crt").exists(), "cannot write {}: {error}", dir.display());
            }
            self.durability.sync_name(&dir)?;
        }
        self.with_ca(&dir, FRONT_PROXY_CA_NAME)
    }

    /// The CA of the store's members and clients. It is separate: a client of the store passes no authorization.
    pub fn store(&self) -> Result<Pki> {
        self.with_ca(&self.dir.join(STORE_DIR), STORE_CA_NAME)
    }

    pub fn durability(&self) -> Durability {
        self.durability
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The API server's EncryptionConfiguration. It exists only if Secrets are encrypted.
    pub fn encryption_file(&self) -> PathBuf {
        self.dir.join(ENCRYPTION_FILE)
    }

    /// Secrets that were stored before stay readable.
    pub fn create_encryption_file(&self) -> Result<()> {
        let keys = json!([{"name": "1", "secret": STANDARD.encode(rand::random::<[u8; 32]>())}]);
        let resource =
            json!({"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}, {"identity": {}}]});
        let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [resource]});
        write(self.durability, &self.encryption_file(), &format!("{file:#}\n"))
    }

    /// The keys that a new member needs, by the names of their files.
    pub fn shared_files(&self) -> Result<BTreeMap<String, String>> {
        let _locked = self.lock();
        let names = SHARED_FILES.iter().filter(|name| self.dir.join(name).exists());
        names.map(|name| Ok(((*name).to_owned(), read(&self.dir.join(name))?))).collect()
    }

    /// Makes a folder of the `shared_files` of another one.
    pub fn import(dir: &Path, files: &BTreeMap<String, String>) -> Result<Pki> {
        for (name, text) in SHARED_FILES.iter().filter_map(|name| Some((name, files.get(*name)?))) {
            let path = dir.join(name);
            let folder = path.parent().unwrap_or(dir);
            Durability::Synced
                .create_dir(folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
            write(Durability::Synced, &path, text)?;
        }
        Pki::open_or_create(dir)
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_ca(&self, dir: &Path, common_name: &str) -> Result<Pki> {
        self.durability.create_dir(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let (certificate_path, key_path) = (dir.join("ca.crt"), dir.join("ca.key"));
        if certificate_path.exists() {
            self.repair_validity(&certificate_path, &key_path, common_name)?;
        } else {
            ensure!(
                unset_clock::is_clock_set() || matches!(self.durability, Durability::Unsynced),
                "cannot create {}: the clock of this machine says {:.0}; set the clock, and run the command again",
                certificate_path.display(),
                jiff::Timestamp::now()
            );
            if !fs::metadata(&key_path).is_ok_and(|key| key.len() > 0) {
                write(self.durability, &key_path, &KeyPair::generate()?.serialize_pem())?;
            }
            let certificate = ca_params(common_name)?.self_signed(&read_key(&key_path)?)?;
            write(self.durability, &certificate_path, &certificate.pem())?;
        }
        let pki = Pki {
            dir: dir.to_owned(),
            root: self.root.clone(),
            lock: self.lock.clone(),
            durability: self.durability,
        };
        pki.issuer()?;
        Ok(pki)
    }

    /// Signs a CA again that was generated before the clock was set. It keeps its name and key.
    fn repair_validity(&self, path: &Path, key_path: &Path, generated_name: &str) -> Result<()> {
        let pem = read(path)?;
        if !unset_clock::has_expired(pem.as_bytes()) {
            return Ok(());
        }
        let der = CertificateDer::from_pem_slice(pem.as_bytes())?;
        let (_, old) = x509_parser::parse_x509_certificate(&der)?;
        let name = old.subject().iter_common_name().find_map(|name| name.as_str().ok()).unwrap_or_default();
        // An administrator's own CA is left alone. A rotation appends a suffix to the name.
        if !name.starts_with(generated_name) || old.issuer() != old.subject() {
            return Ok(());
        }

        let mut params = ca_params(name)?;
        // The clock may be wrong again, this time ahead.
        params.not_before = rcgen::date_time_ymd(1970, 1, 1)
            + Duration::from_secs(unset_clock::EARLIEST_TIME_S.unsigned_abs());
        write(self.durability, path, &params.self_signed(&read_key(key_path)?)?.pem())?;
        tracing::warn!(path = %path.display(), "renewed a CA certificate that was generated before the clock was set; copy kubeconfigs again");
        Ok(())
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>> {
        let (certificate_path, key_path) = (self.dir.join("ca.crt"), self.dir.join("ca.key"));
        let ca_pem = read(&certificate_path)?;
        let key = read_key(&key_path)?;
        check_time(&certificate_path, &ca_pem)?;
        Issuer::from_ca_cert_pem(&ca_pem, key)
            .with_context(|| format!("{} is not a CA certificate", certificate_path.display()))
    }

    /// Appended to each leaf, for peers that trust only the root above this CA, or only a CA before it.
    fn chain_pem(&self) -> Result<String> {
        let path = self.dir.join(if self.dir.join("root.crt").exists() { "ca.crt" } else { CROSS_FILE });
        if path.exists() { read(&path) } else { Ok(String::new()) }
    }

    /// Updates and returns a file with the trust anchor and, during a rotation, the other CA.
    pub fn trusted(&self) -> Result<PathBuf> {
        let (path, _locked) = (self.dir.join("trusted.crt"), self.lock());
        write(Durability::Unsynced, &path, &self.with_other(Key::Ca, &self.trust_anchor())?)?;
        Ok(path)
    }

    /// The same for the keys of service account tokens.
    pub fn trusted_service_account_keys(&self) -> Result<PathBuf> {
        let (path, _locked) = (self.dir.join("sa-trusted.key"), self.lock());
        write(
            Durability::Unsynced,
            &path,
            &self.with_other(Key::ServiceAccountKey, &self.service_account_key()?)?,
        )?;
        Ok(path)
    }

    /// `root.crt` if the folder has an intermediate CA, else `ca.crt`.
    fn trust_anchor(&self) -> PathBuf {
        let root = self.dir.join("root.crt");
        if root.exists() { root } else { self.dir.join("ca.crt") }
    }

    /// For the controllers, which sign certificates of kubelets.
    pub fn authority(&self) -> Result<Authority> {
        let _locked = self.lock();
        Ok(Authority {
            certificate: read(&self.dir.join("ca.crt"))?,
            key: read(&self.dir.join("ca.key"))?,
            chain: self.chain_pem()?,
        })
    }

    /// The key that signs service account tokens. The first member that starts creates it for all members that share
    /// the folder.
    pub fn service_account_key(&self) -> Result<PathBuf> {
        let path = self.dir.join("sa.key");
        if !path.exists() {
            let own = self.dir.join(format!("sa.key.{}", std::process::id()));
            write(self.durability, &own, &KeyPair::generate()?.serialize_pem())?;
            let linked = fs::hard_link(&own, &path);
            fs::remove_file(&own)?;
            self.durability.sync_name(&path)?;
            if !path.exists() {
                linked.with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
        Ok(path)
    }

    /// Returns the files of `identity`. Issues a new certificate if there is no valid one.
    pub fn issue(&self, identity: &Identity<'_>) -> Result<KeyPairFiles> {
        let files = KeyPairFiles {
            certificate: self.dir.join(format!("{}.crt", identity.file)),
            key: self.dir.join(format!("{}.key", identity.file)),
        };
        let _locked = self.lock();
        if files.certificate.exists() && files.key.exists() && self.accepts(&files, identity).is_ok() {
            return Ok(files);
        }
        let key = KeyPair::generate()?;
        let certificate = leaf_params(identity)?.signed_by(&key, &self.issuer()?)?;
        write(Durability::Unsynced, &files.key, &key.serialize_pem())?;
        // A machine that joins learns the CA from the handshake.
        let anchors = match identity.dns_names.is_empty() {
            true => String::new(),
            false => self.with_other(Key::Ca, &self.trust_anchor())?,
        };
        write(
            Durability::Unsynced,
            &files.certificate,
            &format!("{}{}{anchors}", certificate.pem(), self.chain_pem()?),
        )?;
        Ok(files)
    }

    /// Verifies the files as a peer that trusts the CA would, now and at the end of the renewal period.
    fn accepts(&self, files: &KeyPairFiles, identity: &Identity<'_>) -> Result<()> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain: Vec<_> = CertificateDer::pem_file_iter(&files.certificate)?.collect::<Result<_, _>>()?;
        let (leaf, intermediates) = chain.split_first().context("no certificate")?;
        let key = provider.key_provider.load_private_key(PrivateKeyDer::from_pem_file(&files.key)?)?;
        rustls::sign::CertifiedKey::new(chain.clone(), key).keys_match()?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.trust_anchor())?)?;
        let roots = Arc::new(roots);
        let now = UnixTime::now();
        let renewal = UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs()) + LEAF_RENEWAL);
        let as_client =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
        let as_server = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        let names = identity.dns_names.iter().map(|name| anyhow::Ok(ServerName::try_from(name.clone())?));
        let addresses =
            identity.addresses.iter().map(|address| anyhow::Ok(ServerName::IpAddress((*address).into())));
        let names: Vec<ServerName<'_>> = names.chain(addresses).collect::<Result<_>>()?;
        for time in [now, renewal] {
            as_client.verify_client_cert(leaf, intermediates, time)?;
            for name in &names {
                as_server.verify_server_cert(leaf, intermediates, name, &[], time)?;
            }
        }
        Ok(())
    }
}

/// Fails if the CA is expired or not yet valid (for example created while the clock was wrong), because clients would
/// refuse every certificate that it signed.
fn check_time(path: &Path, pem: &str) -> Result<()> {
    let invalid = || format!("{} is not a CA certificate", path.display());
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).with_context(invalid)?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).with_context(invalid)?;
    let validity = certificate.validity();
    ensure!(
        validity.is_valid(),
        "{} is valid from {} to {}, but the clock of this machine says {:.0}; set the clock. If it is right, see \
         \"The clock is wrong\" in docs/guides/disaster-recovery.md",
        path.display(),
        validity.not_before,
        validity.not_after,
        jiff::Timestamp::now()
    );
    Ok(())
}

fn ca_params(common_name: &str) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    set_validity(&mut params, CA_VALIDITY_DAYS)?;
    Ok(params)
}

fn leaf_params(identity: &Identity<'_>) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(identity.dns_names.to_vec())?;
    params.subject_alt_names.extend(identity.addresses.iter().map(|address| SanType::IpAddress(*address)));
    params.distinguished_name = DistinguishedName::new();
    for organization in identity.organizations {
        params.distinguished_name.push(DnType::OrganizationName, *organization);
    }
    params.distinguished_name.push(DnType::CommonName, identity.common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if !params.subject_alt_names.is_empty() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, LEAF_VALIDITY_DAYS)?;
    Ok(params)
}

/// Sets the validity from yesterday, because clocks differ, to `days` from now.
fn set_validity(params: &mut CertificateParams, days: i64) -> Result<()> {
    let today = jiff::Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC).date();
    let day = |offset: i64| -> Result<_> {
        let date = today.checked_add(jiff::Span::new().days(offset))?;
        Ok(rcgen::date_time_ymd(date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs()))
    };
    params.not_before = day(-1)?;
    params.not_after = day(days)?;
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn read_key(path: &Path) -> Result<KeyPair> {
    KeyPair::from_pem(&read(path)?).with_context(|| format!("{} is not a private key", path.display()))
}

/// Only the owner may read the file, unless it holds certificates.
fn write(durability: Durability, path: &Path, text: &str) -> Result<()> {
    let is_public = path.extension().is_some_and(|end| end == "crt");
    durability.write(path, text.as_bytes(), if is_public { 0o644 } else { 0o600 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admin() -> Identity<'static> {
        Identity {
            file: "admin",
            common_name: "admin",
            organizations: &["system:masters"],
            dns_names: &[],
            addresses: &[],
        }
    }

    #[test]
    fn a_second_start_keeps_the_ca_and_every_identity() {
        let dir = tempfile::tempdir().unwrap();
        let first = Pki::open_or_create(dir.path()).unwrap();
        let files = first.issue(&admin()).unwrap();
        let (ca, leaf) = (read(&dir.path().join("ca.crt")).unwrap(), read(&files.certificate).unwrap());
        let second = Pki::open_or_create(dir.path()).unwrap();
        second.issue(&admin()).unwrap();
        assert_eq!(ca, read(&dir.path().join("ca.crt")).unwrap());
        assert_eq!(leaf, read(&files.certificate).unwrap());
    }

    fn server<'a>(names: &'a [String], addresses: &'a [IpAddr]) -> Identity<'a> {
        Identity {
            file: "server",
            common_name: "kube-apiserver",
            organizations: &[],
            dns_names: names,
            addresses,
        }
    }

    #[test]
    fn a_certificate_that_clients_would_refuse_is_issued_again() {
        let dir = tempfile::tempdir().unwrap();
        let (loopback, other): (IpAddr, IpAddr) = ([127, 0, 0, 1].into(), [192, 0, 2, 1].into());
        let names = ["localhost".to_owned()];
        let pki = Pki::open_or_create(dir.path()).unwrap();
        let issue = |pki: &Pki, addresses: &[IpAddr]| {
            read(&pki.issue(&server(&names, addresses)).unwrap().certificate).unwrap()
        };
        let first = issue(&pki, &[loopback]);
        assert_eq!(first, issue(&pki, &[loopback]), "it fits");
        let second = issue(&pki, &[loopback, other]);
        assert_ne!(first, second, "an address was missing");
        assert_eq!(second, issue(&pki, &[loopback]), "more names than needed fit");

        let expiring = |days: i64| {
            let key = KeyPair::from_pem(&read(&dir.path().join("server.key")).unwrap()).unwrap();
            let mut params = leaf_params(&server(&names, &[loopback])).unwrap();
            set_validity(&mut params, days).unwrap();
            let certificate = params.signed_by(&key, &pki.issuer().unwrap()).unwrap().pem();
            fs::write(dir.path().join("server.crt"), &certificate).unwrap();
            certificate
        };
        let soon = expiring(20);
        assert_ne!(soon, issue(&pki, &[loopback]), "it ends soon, whatever the age of the file");
        let later = expiring(40);
        assert_eq!(later, issue(&pki, &[loopback]));

        fs::write(dir.path().join("server.key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let third = issue(&pki, &[loopback]);
        assert_ne!(later, third, "the key was another one");
        fs::remove_file(dir.path().join("ca.crt")).unwrap();
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        let replaced = Pki::open_or_create(dir.path()).unwrap();
        assert_ne!(third, issue(&replaced, &[loopback]), "another CA had signed it");
    }

    #[test]
    fn front_proxies_have_a_ca_of_their_own_that_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open_or_create(dir.path()).unwrap();
        let ca = |pki: Pki| read(&pki.trust_anchor()).unwrap();
        let first = ca(pki.front_proxy().unwrap());
        assert_eq!(first, ca(pki.front_proxy().unwrap()));
        assert_ne!(first, ca(pki));
        let names: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names.len(), 3, "{names:?}");
    }

    #[test]
    fn an_expired_ca_is_refused_with_a_solution() {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = ca_params("an administrator's own").unwrap();
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1980, 1, 1));
        fs::write(dir.path().join("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(dir.path().join("ca.key"), key.serialize_pem()).unwrap();
        let error = Pki::open_or_create(dir.path()).err().unwrap().to_string();
        assert!(error.contains("set the clock") && !error.contains("delete"), "{error}");

        fs::remove_file(dir.path().join("ca.crt")).unwrap();
        Pki::open_or_create(dir.path()).unwrap();
        assert_eq!(read(&dir.path().join("ca.key")).unwrap(), key.serialize_pem(), "the key stays");
    }

    #[test]
    fn keys_are_readable_by_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let files = Pki::open_or_create(dir.path()).unwrap().issue(&admin()).unwrap();
        assert_eq!(fs::metadata(files.key).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_folder_with_a_broken_ca_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.crt"), "no certificate").unwrap();
        fs::write(dir.path().join("ca.key"), "no key").unwrap();
        let error = Pki::open_or_create(dir.path()).err().unwrap();
        assert!(format!("{error:#}").contains("ca.key is not a private key"), "{error:#}");
    }
}
