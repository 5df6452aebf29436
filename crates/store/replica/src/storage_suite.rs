//! Runs openraft's storage test suite on the real log and state machine. It is here because they are private.
//!
//! The suite takes three shortcuts that a running Raft does not, and this file makes up for them: it skips indexes when
//! it applies, it purges entries that were never applied, and it installs a snapshot without a network in between.

use std::io;

use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::storage::{ApplyResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::Config;
use crate::log_store::LogStore;
use crate::raft_types::*;
use crate::recovered_log::RecoveredLog;
use crate::snapshot::{Export, Import, SnapshotBody, SnapshotError};
use crate::start::{RecoveredMember, recover};
use crate::state_machine::{SnapshotOf, StateMachine};

/// Each call of `new_config` must name an empty directory of a member that joins a cluster. Panics if a test fails.
pub async fn run(new_config: impl Fn() -> Config + Send + Sync) {
    let builder = Builder { new_config, members: Mutex::default() };
    Suite::test_store(&builder).await.expect("the storage fails");
    for member in builder.members.into_inner() {
        member.flusher.stop(false).await;
        member.machine.log.wal().close();
    }
}

struct Builder<F> {
    new_config: F,
    members: Mutex<Vec<RecoveredMember>>,
}

impl<F: Fn() -> Config + Send + Sync> StoreBuilder<TypeConfig, LogStore, Adapter> for Builder<F> {
    async fn build(&self) -> Result<((), LogStore, Adapter), StorageError<TypeConfig>> {
        let config = (self.new_config)();
        let member = recover(&config).await.expect("the directory does not open");
        let mut machine = member.machine.clone();
        assert_eq!(machine.log.last(), None, "the suite needs an empty log");
        self.members.lock().push(member);

        let empty = RecoveredLog {
            terms: wal::Terms::default(),
            vote: None,
            committed: None,
            purged: None,
            damage: wal::Damage::None,
            memberships: Vec::new(),
            cut_from: None,
        };
        let (_, all_durable) = watch::channel(u64::MAX);
        let (wal, fatal) = (machine.log.wal().clone(), machine.fatal.clone());
        machine.log = LogStore::new(
            wal,
            &empty,
            None,
            all_durable,
            config.log_tail_size_bytes,
            fatal,
            config.surroundings,
        );
        Ok(((), machine.log.clone(), Adapter(machine)))
    }
}

struct Adapter(StateMachine);

impl Adapter {
    fn transfer(&self, snapshot: SnapshotBody) -> Result<SnapshotBody, SnapshotError> {
        let SnapshotBody::Outgoing(view) = snapshot else { return Ok(snapshot) };
        let mut export = Export::new(&view, &Vote::new_committed(1, 1), 1 << 20)?;
        let mut import = Import::new(self.0.disk.clone(), self.0.data_dir.incoming_state_file(), 1 << 20);
        while let Some(frame) = export.next()? {
            import.take(frame)?;
        }
        Ok(SnapshotBody::Incoming(Box::new(import.finish(mvcc::Limits::default())?.1)))
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm:
            Stream<Item = io::Result<(RaftEntry, Option<ApplyResponder<TypeConfig>>)>> + Unpin + OptionalSend,
    {
        let (mut consecutive, mut next) = (Vec::new(), self.0.state.applied_next());
        while let Some((entry, responder)) = entries.try_next().await? {
            for index in next..entry.log_id.index {
                let log_id = log_id(entry.log_id.leader_id.term, index);
                consecutive.push(Ok((RaftEntry { log_id, payload: EntryPayload::Blank }, None)));
            }
            next = entry.log_id.index + 1;
            consecutive.push(Ok((entry, responder)));
        }
        self.0.apply(stream::iter(consecutive)).await?;
        // A snapshot is what the state file has. A member asks for one only behind the durable index (purge.rs).
        self.0.flusher.flush().await.map_err(io::Error::other)
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotBody) -> io::Result<()> {
        let received = self.transfer(snapshot).map_err(io::Error::other)?;
        self.0.install_snapshot(meta, received).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        self.0.get_current_snapshot().await
    }
}
