//! Starts on directories as crashes leave them. Tests that need other members are in tests/cluster.

use bytes::Bytes;

use super::*;
use crate::codec;
use crate::config::Member;
use crate::data_dir::DataDir;
use crate::ids::Identity;
use crate::raft_types::*;
use crate::state_file::{Position, StateFile};

const CLUSTER: u64 = 7;
const ME: u64 = 1;

fn config(directory: &std::path::Path) -> Config {
    let member = |id: u64| Member {
        id,
        name: format!("m{id}"),
        // No process listens there.
        peer_urls: vec![format!("http://127.0.0.1:{id}")],
        client_urls: Vec::new(),
        is_learner: false,
    };
    let identity = Identity { cluster_id: CLUSTER, member_id: ME };
    Config::new(identity, "m1", directory.to_owned(), (1..=3).map(member).collect(), Vec::new())
}

/// A log of blank entries of one term, from index 0 on, and a state file at another position.
fn prepare(config: &Config, term: u64, entries: u64, applied: LogId) {
    let disk = config.surroundings.disk.clone();
    let data_dir = DataDir::open(disk.clone(), &config.data_dir).unwrap();
    data_dir.set_identity(config.identity).unwrap();
    let file = StateFile::open(&disk, &data_dir.state_file(), 1 << 20).unwrap();
    let membership =
        StoredMembership::new(Some(log_id(0, 0)), first_membership(&config.initial_members).unwrap());
    file.write(&[], &Position { applied: Some(applied), membership, removed: Vec::new() }, true).unwrap();
    file.close();
    let mut log = wal::Config::new(data_dir.wal());
    log.identity = Some(wal::Identity { cluster_id: CLUSTER, member_id: ME });
    let (wal, _) = wal::open(log, disk).unwrap();
    let payload: Bytes = codec::entry_payload_bytes(&EntryPayload::Blank);
    let entries = (0..entries).map(|index| wal::Entry { term, index, payload: payload.clone() }).collect();
    wal.append(entries, Box::new(|result| result.unwrap()));
    let vote = Vote::new_committed(applied.leader_id.term, 2);
    wal.save_vote(codec::vote_bytes(&vote), Box::new(|result| result.unwrap()));
    wal.close();
}

/// A snapshot was installed, and the member ended before the replaced entries were removed from its log.
#[tokio::test]
async fn a_log_that_contradicts_an_installed_snapshot_is_cut() {
    for (entries, applied, kept) in [
        // The log contradicts the committed entries and continues after them.
        (10, log_id(5, 4), None),
        (5, log_id(5, 4), None),
        // The log ends before the snapshot.
        (3, log_id(5, 4), None),
        (3, log_id(2, 4), None),
        // The log matches the committed entries.
        (10, log_id(3, 4), Some(log_id(3, 9))),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path());
        prepare(&config, 3, entries, applied);
        for start_number in 0..2 {
            let handle = start(config.clone(), CancellationToken::new()).await.unwrap();
            let last = handle.log(0).last.map(|(term, index)| log_id(term, index));
            assert_eq!(last, kept.or(Some(applied)), "{entries} entries, start {start_number}");
            assert_eq!(handle.applied_index(), 4);
            handle.kill().await;
        }
    }
}

/// The commit index is logged after the entry, and after the client got its answer.
#[tokio::test]
async fn a_member_that_decides_alone_starts_with_all_that_it_acknowledged() {
    for (voters, applied) in [(1, 9), (3, 4)] {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(directory.path());
        config.initial_members.truncate(voters);
        prepare(&config, 3, 10, log_id(3, 4));
        let recovered = recover(&config).await.unwrap();
        assert_eq!(recovered.machine.state.applied_next(), applied + 1, "{voters} voters");
        recovered.flusher.stop(false).await;
        recovered.machine.log.wal().close();
    }
}
