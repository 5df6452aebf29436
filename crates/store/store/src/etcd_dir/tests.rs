//! Starts members on generated data directories of etcd. tests/clients/binary-swap.sh uses real ones.

use std::{fs, path::Path, time::Duration};

use bytes::Bytes;
use prost::Message as _;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use wire::{Client, Transport, etcdserverpb as pb, mvccpb};

use super::{log, members, requests};
use crate::{Config, StartError, backup::rows};

const MEMBER: u64 = 0x11;
const CLUSTER: u64 = 0x22;
const FIRST_FILE: &str = "0000000000000000-0000000000000000.wal";

/// Writes a log file. `checksum` covers all records so far.
#[derive(Default)]
struct LogWriter {
    bytes: Vec<u8>,
    checksum: u32,
}

impl LogWriter {
    /// Starts a file that continues the previous one.
    fn new(checksum: u32) -> LogWriter {
        let mut writer = LogWriter { bytes: Vec::new(), checksum };
        writer.frame(&log::Record { kind: 4, checksum, data: Bytes::new() });
        writer.record(1, &log::Owner { member_id: MEMBER, cluster_id: CLUSTER });
        writer
    }

    fn record(&mut self, kind: i64, message: &impl prost::Message) {
        let data: Bytes = message.encode_to_vec().into();
        self.checksum = crc32c::crc32c_append(self.checksum, &data);
        self.frame(&log::Record { kind, checksum: self.checksum, data });
    }

    fn frame(&mut self, record: &log::Record) {
        let bytes = record.encode_to_vec();
        let padding = (8 - bytes.len() % 8) % 8;
        let mut length = bytes.len() as u64;
        if padding > 0 {
            length |= (0x80 | padding as u64) << 56;
        }
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(&bytes);
        self.bytes.resize(self.bytes.len() + padding, 0);
    }

    fn entry(&mut self, index: u64, kind: i32, data: Vec<u8>) {
        self.record(2, &log::Entry { kind, term: 1, index, data: data.into() });
    }

    fn put(&mut self, index: u64, key: &str, value: &str) {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        self.entry(index, 0, requests::Request { put: Some(put), ..Default::default() }.encode_to_vec());
    }

    fn save(&self, data_dir: &Path, name: &str) {
        let folder = data_dir.join("member/wal");
        fs::create_dir_all(&folder).unwrap();
        // etcd allocates its files in advance.
        fs::write(folder.join(name), [&self.bytes[..], &[0; 4096]].concat()).unwrap();
    }
}

fn member(id: u64, name: &str) -> String {
    format!(r#"{{"id":{id},"peerURLs":["http://{name}:2380"],"name":"{name}"}}"#)
}

/// The first log entries of a new cluster: one for each member.
fn founded(members: &[(u64, &str)]) -> LogWriter {
    let mut log = LogWriter::new(0);
    for (index, (id, name)) in members.iter().enumerate() {
        let change = members::Change { kind: 0, member_id: *id, context: member(*id, name).into() };
        log.entry(index as u64 + 1, 1, change.encode_to_vec());
    }
    log
}

/// A database with one key, as of log index `applied`.
fn database(data_dir: &Path, applied: u64, members: &[(u64, &str)]) {
    let folder = data_dir.join("member/snap");
    fs::create_dir_all(&folder).unwrap();
    let mut writer = bolt::Writer::new(fs::File::create(folder.join("db")).unwrap()).unwrap();
    writer.bucket(rows::META).unwrap();
    writer.put(rows::CONSISTENT_INDEX, &applied.to_be_bytes()).unwrap();
    writer.bucket(rows::MEMBERS).unwrap();
    for (id, name) in members {
        writer.put(format!("{id:x}").as_bytes(), member(*id, name).as_bytes()).unwrap();
    }
    writer.bucket(rows::KEY).unwrap();
    let kv = mvccpb::KeyValue {
        key: "old".into(),
        value: "1".into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease: 0,
    };
    writer.put(b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0", &kv.encode_to_vec()).unwrap();
    writer.finish().unwrap();
}

/// Starts a member and returns its id and all keys, or the reason why it does not start.
async fn started(data_dir: &Path, change: impl Fn(&mut Config)) -> Result<(u64, Vec<String>), StartError> {
    let mut config = Config::new("one", data_dir);
    let any = vec!["http://127.0.0.1:0".parse().unwrap()];
    (config.listen_client_urls, config.listen_peer_urls) = (any.clone(), any);
    config.fsync = false;
    change(&mut config);
    let shutdown = CancellationToken::new();
    let store = crate::start(config, shutdown.clone()).await?;
    tokio::time::timeout(Duration::from_secs(20), store.ready()).await.unwrap();
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let answer = Client::new(Transport::local(store.routes())).kv.range(all).await.unwrap().into_inner();
    let text = |kv: &mvccpb::KeyValue| {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        format!("{}={}@{}", text(&kv.key), text(&kv.value), kv.mod_revision)
    };
    shutdown.cancel();
    store.stopped().await.unwrap();
    Ok((answer.header.unwrap().member_id, answer.kvs.iter().map(text).collect()))
}

fn tree(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let read = |path: &std::path::PathBuf| (path.display().to_string(), fs::read(path).unwrap());
    files.iter().flat_map(|path| if path.is_dir() { tree(path) } else { vec![read(path)] }).collect()
}

#[tokio::test]
async fn a_member_imports_all_data_of_etcd_and_leaves_its_files_unchanged() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path();
    let mut log = founded(&[(MEMBER, "one")]);
    log.put(2, "old", "1");
    // The database ends here. Then follow a replaced entry, an entry in the next file, and a torn one.
    log.put(3, "replaced", "x");
    log.put(3, "new", "2");
    log.save(dir, FIRST_FILE);
    let mut next = LogWriter::new(log.checksum);
    next.put(4, "old", "3");
    let (whole, checksum) = (next.bytes.len(), next.checksum);
    next.put(5, "torn", &"x".repeat(3000));
    next.bytes[whole + 600..].fill(0);
    next.save(dir, "0000000000000001-0000000000000004.wal");
    database(dir, 2, &[(MEMBER, "one")]);
    let before = tree(dir);

    let expected = ["new=2@3", "old=3@4"].map(str::to_owned).to_vec();
    assert_eq!(started(dir, |_| {}).await.unwrap(), (MEMBER, expected.clone()));
    let after: Vec<_> = tree(&dir.join("member"));
    assert_eq!(after, before, "etcd's files");
    assert_eq!(started(dir, |_| {}).await.unwrap().1, expected, "a second start goes on");
    assert!(super::own_data_dir(dir).ends_with("binnacle"));

    // etcd was started again on its own files and wrote an entry.
    next.bytes.truncate(whole);
    next.checksum = checksum;
    next.put(5, "by-etcd", "4");
    next.save(dir, "0000000000000001-0000000000000004.wal");
    let refused = started(dir, |_| {}).await.unwrap_err().to_string();
    assert!(
        refused.starts_with("etcd has run on ") && refused.contains("To import etcd's data again: mv "),
        "{refused}"
    );
    fs::rename(dir.join("binnacle"), dir.join("binnacle.old")).unwrap();
    let (_, keys) = started(dir, |_| {}).await.unwrap();
    assert_eq!(keys, ["by-etcd=4@5", "new=2@3", "old=3@4"]);
}

/// With a separate log directory, moving `binnacle` away leaves the old log in place.
#[tokio::test]
async fn a_new_import_does_not_use_the_log_of_an_earlier_one() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path();
    founded(&[(MEMBER, "one")]).save(dir, FIRST_FILE);
    database(dir, 1, &[(MEMBER, "one")]);
    let wal = dir.join("member/wal");
    let with_wal = |config: &mut Config| config.operations.wal_dir = Some(wal.clone());
    for imports in 1..=3 {
        assert_eq!(started(dir, with_wal).await.unwrap().1, ["old=1@2"]);
        let old = wal.join(format!("binnacle.old{imports}"));
        assert!(wal.join("binnacle").exists() && !old.exists(), "import {imports}");
        fs::remove_dir_all(dir.join("binnacle")).unwrap();
    }
}

#[tokio::test]
async fn a_member_of_a_cluster_is_not_imported_alone_unless_forced() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path();
    let members = [(MEMBER, "one"), (0x12, "two"), (0x13, "three")];
    let mut log = founded(&members);
    log.entry(4, 0, Vec::new());
    log.save(dir, FIRST_FILE);
    database(dir, 4, &members);
    let refused = started(dir, |_| {}).await.unwrap_err().to_string();
    let command = "binnacle store restore backup.db --name one --initial-cluster \
                   one=http://one:2380,two=http://two:2380,three=http://three:2380 --initial-advertise-peer-urls \
                   http://one:2380 --data-dir ";
    assert!(refused.contains(command), "{refused}");
    assert!(!dir.join("binnacle").exists());
    let (_, keys) = started(dir, |config| config.operations.force_new_cluster = true).await.unwrap();
    assert_eq!(keys, ["old=1@2"]);
}

/// As created by `etcdutl snapshot restore`: the same data for each member, and no member has run yet.
#[tokio::test]
async fn each_member_of_a_restored_cluster_can_be_imported() {
    let folder = TempDir::new().unwrap();
    let members = [(MEMBER, "one"), (0x12, "two")];
    founded(&members).save(folder.path(), FIRST_FILE);
    database(folder.path(), 2, &members);
    let mut config = Config::new("one", folder.path());
    super::resolve_data_dir(&mut config, &CancellationToken::new()).await.unwrap();
    assert!(config.data_dir.join("member/identity").exists());
}

#[tokio::test]
async fn unreadable_data_is_refused_with_instructions_and_left_unchanged() {
    for (name, reason) in [
        ("no log", "there is no log in "),
        ("no database", "its database member/snap/db is missing"),
        ("a gap", "the log lacks entries between 1, the last one in the database, and 7"),
        ("damage", ".wal is damaged at offset "),
        ("a stranger", "the member was removed from its cluster"),
    ] {
        let folder = TempDir::new().unwrap();
        let dir = folder.path();
        let mut log = founded(&[(MEMBER, "one")]);
        log.put(2, "old", "1");
        if name == "damage" {
            let middle = log.bytes.len() / 2;
            log.bytes[middle] ^= 1;
        }
        if name == "a stranger" {
            log = LogWriter::new(0);
        }
        if name == "a gap" {
            log = LogWriter::new(0);
            log.put(7, "old", "1");
        }
        if name != "no log" {
            log.save(dir, FIRST_FILE);
        }
        if name != "no database" {
            database(dir, 1, &[(if name == "a stranger" { 0x12 } else { MEMBER }, "one")]);
        }
        let before = tree(dir);
        let refused = started(dir, |_| {}).await.unwrap_err().to_string();
        assert!(
            refused.contains(reason) && refused.contains("etcdctl snapshot save backup.db"),
            "{name}: {refused}"
        );
        assert_eq!(tree(dir), before, "{name}");
    }
    let folder = TempDir::new().unwrap();
    founded(&[(MEMBER, "one")]).save(folder.path(), FIRST_FILE);
    database(folder.path(), 1, &[(MEMBER, "one")]);
    let held = fs::File::open(folder.path().join("member/snap/db")).unwrap();
    held.lock().unwrap();
    let refused = started(folder.path(), |_| {}).await.unwrap_err().to_string();
    assert!(
        refused.ends_with("is locked: stop the etcd that runs on this data directory first"),
        "{refused}"
    );
}
