//! Appends a segment to the backup every second.
//!
//! Every member that has a target runs this, and one of them is the writer. A member stands by once another has taken
//! the number of its segment, and takes over if the backup lacks what it had two seconds before. That does not depend
//! on who leads, so it also helps if the leader cannot reach the target. Invariants:
//! - A segment has only committed changes, so it does not matter who wrote it, or whether that member is cut off.
//! - A member continues only a chain that ends in its own past. Otherwise the cluster gets a new backup.
//!   So does the clone of a single member (ownership.rs).
//! - A segment begins where the one before ends, or it begins a new run, which is logged as a gap.
//! - The last segment is read back before the next one is written, and every few seconds, so a target that was
//!   exchanged is noticed before the status claims anything about it.

use std::sync::Arc;
use std::time::Duration;

use mvcc::{EventBatch, EventsBound, EventsError, KeyRange, Row, Saved, Store};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::clock::{BARRIER_TIME_MAX, is_current, now_ms};
use crate::file::Packing;
use crate::messages::{Body, Head, MetaRow, State};
use crate::ownership::{Owner, is_only_member};
use crate::record::Record;
use crate::shared::{Shared, Written};
use crate::spans::Timing;
use crate::target::Listed;
use crate::{Archive, Change, Error, Files, Moment};

const PERIOD: Duration = Duration::from_secs(1);
/// Between two segments, changes are collected this often, while they are still in the member's memory.
const COLLECT_PAUSE: Duration = Duration::from_millis(50);
/// Members that stop together may have no leader.
const LAST_BARRIER_TIME_MAX: Duration = Duration::from_millis(200);
const READ_BACK_PERIOD: Duration = Duration::from_secs(5);
/// Without changes, empty segments show until when nothing has happened. Their distance doubles within these bounds.
const IDLE_PERIOD_MIN: Duration = Duration::from_secs(5);
const IDLE_PERIOD_MAX: Duration = Duration::from_secs(60);
/// Between one and two periods.
const TAKEOVER_DELAY: Duration = Duration::from_millis(1500);
/// A writer that has written nothing for so long may have ended before its base was complete.
const BASE_TAKEOVER_DELAY_MS: i64 = 30_000;
/// After this time the end of the chain is read again. Younger segments are never merged, so their numbers stay taken.
const TAIL_AGE_MAX: Duration = Duration::from_secs(30);
/// Of one segment, and so of the changes that outlast a compaction while the target is away.
const COLLECTED_SIZE_BYTES_MAX: usize = 32 << 20;
/// Apply waits while this much is read.
const STEP: EventsBound = EventsBound { revisions_max: 256, size_bytes_max: 256 << 10 };

/// The state of this member at one time.
#[derive(Clone, Copy)]
struct Sample {
    moment: Moment,
    compacted: i64,
    /// Grows with every change of users and roles.
    auth_stamp: u64,
    /// Whether the member had everything that the cluster had acknowledged.
    is_current: bool,
}

/// The end of the chain, and what this member has collected behind it.
#[derive(Default)]
struct Tail {
    /// 0 if there is no segment.
    segment: u64,
    /// `None` if there is none, or it is damaged.
    head: Option<Head>,
    file: Option<Listed>,
    collected: Body,
    collected_size_bytes: usize,
    collected_upto: i64,
}

struct Writer<'a> {
    shared: &'a Shared,
    written: watch::Sender<Option<Written>>,
    archive: Option<Archive>,
    tail: Tail,
    /// When the tail was last known to be right.
    tail_seen: Option<Instant>,
    read_back: Instant,
    /// When this member last wrote a segment, and the pause until an empty one.
    appended: Instant,
    idle_period: Duration,
    is_writer: bool,
    /// Since when a member that stands by has had something that it has not seen in the backup.
    unconfirmed: Option<(Instant, Sample)>,
    /// The newest segment that is known to have a base.
    based: u64,
    /// The rows of users and roles, with their stamp.
    auth: (u64, Vec<MetaRow>),
}

/// Returns after `finish`, with one more segment.
pub(crate) async fn run(shared: &Shared, written: watch::Sender<Option<Written>>, finish: CancellationToken) {
    let mut writer = Writer {
        shared,
        written,
        archive: None,
        tail: Tail::default(),
        tail_seen: None,
        read_back: Instant::now(),
        appended: Instant::now(),
        idle_period: IDLE_PERIOD_MIN,
        is_writer: false,
        unconfirmed: None,
        based: 0,
        auth: (0, Vec::new()),
    };
    loop {
        let (next, is_last) = (Instant::now() + PERIOD, finish.is_cancelled());
        let outcome = writer.round(is_last).await;
        let has_failed = outcome.is_err();
        if has_failed {
            writer.tail_seen = None;
        }
        shared.status.lock().is_writer = writer.is_writer;
        shared.report(outcome, |status| &mut status.error);
        // Members that stop together compete for the last segment, and this one may have more than the winner.
        if is_last && (has_failed || writer.unconfirmed.is_none() || writer.archive.is_none()) {
            return;
        }
        loop {
            // The next round meets the same error.
            if writer.is_writer && writer.tail.head.is_some() {
                drop(writer.collect(shared.handle.read(|store, _| store.revision())).await);
            }
            if Instant::now() >= next || finish.is_cancelled() {
                break;
            }
            sleep(COLLECT_PAUSE.min(next - Instant::now())).await;
        }
    }
}

impl Sample {
    fn is_in(&self, head: &Head) -> bool {
        head.revision >= self.moment.revision
            && head.compacted >= self.compacted
            && head.auth_stamp >= self.auth_stamp
    }

    fn is_behind(&self, head: &Head) -> bool {
        head.revision > self.moment.revision
            || head.compacted > self.compacted
            || head.auth_stamp > self.auth_stamp
    }
}

impl Writer<'_> {
    async fn round(&mut self, is_last: bool) -> Result<(), Error> {
        let Shared { handle, settings, .. } = self.shared;
        let patience = Some(if is_last { LAST_BARRIER_TIME_MAX } else { BARRIER_TIME_MAX });
        let mut sample = self.sample(patience).await;
        if settings.archive(handle).is_none() {
            if is_last || !sample.is_current || (!handle.status().is_leader && !self.has_waited(sample)) {
                return Ok(());
            }
            self.shared.choose_id().await?;
            // Another member may have chosen at the same time, and the later id counts.
            if handle.members().len() > 1 {
                return Ok(());
            }
        }
        let Some(patient) = settings.archive(handle) else { return Ok(()) };
        let archive = Archive { target: patient.target.hasty(), ..patient.clone() };
        if self.archive.as_ref().is_none_or(|known| known.id != archive.id) && !self.begin(&archive).await? {
            return Ok(());
        }

        let answers_claims = (self.is_writer || is_only_member(handle)) && self.has(sample);
        let is_claimed = answers_claims && archive.is_claimed(self.tail.segment).await;
        self.is_writer |= is_claimed;
        let is_idle_due = self.is_writer
            && sample.is_current
            && (is_last || is_claimed || self.appended.elapsed() >= self.idle_period);
        let will_append = is_idle_due || self.is_writer && !self.has(sample);
        if will_append || self.read_back.elapsed() >= READ_BACK_PERIOD {
            self.read_back(&archive).await?;
        }

        let is_due = !self.is_writer && !self.has(sample) && (is_last || self.has_waited(sample));
        let is_stale = self.tail_seen.is_none_or(|seen| seen.elapsed() > TAIL_AGE_MAX);
        if (is_due || is_stale) && !self.read_tail(&archive).await? {
            return Ok(());
        }
        let run = self.tail.head.map_or(0, |head| head.run);
        if self.based < run {
            self.based = archive.bases().await?.last().map_or(0, |base| base.segment);
        }
        if is_due {
            let earlier = self.unconfirmed.take().map_or(sample, |(_, earlier)| earlier);
            self.is_writer = !self.has(if is_last { sample } else { earlier });
            self.confirm(earlier);
        }
        let is_abandoned = |head: Head| self.based < run && now_ms() - head.time_ms > BASE_TAKEOVER_DELAY_MS;
        self.is_writer |= self.tail.head.is_some_and(is_abandoned);
        if self.is_writer {
            // The target may have been slow.
            if now_ms() - sample.moment.time_ms > PERIOD.as_millis() as i64 {
                sample = self.sample(patience).await;
            }
            let appended = self.append(&archive, sample, is_idle_due).await;
            if matches!(appended, Err(Error::Exists(_))) {
                (self.is_writer, self.tail_seen) = (false, None);
            } else {
                // Also after a failure: a full target needs the upkeep.
                self.announce(patient.clone());
                appended?;
            }
        }
        if !self.is_writer {
            self.announce(patient);
        }

        self.confirm(sample);
        match self.has(sample) {
            true => self.unconfirmed = None,
            false => _ = self.has_waited(sample),
        }
        Ok(())
    }

    /// Takes up a backup. False if its chain is not this cluster's.
    async fn begin(&mut self, archive: &Archive) -> Result<bool, Error> {
        let target = archive.target.to_string();
        let is_new_here =
            Record::read(&self.shared.handle).is_none_or(|record| !record.targets.contains(&target));
        // Later starts write no probe, which a full target would refuse.
        if is_new_here {
            archive.target.make_private(&archive.id).await?;
            archive.check_exclusive().await?;
        }
        archive.check_encryption().await?;
        let handle = &self.shared.handle;
        let is_alone = is_only_member(handle);
        if is_alone && archive.has_other_owner(handle).await? {
            warn!(
                backup = archive.id,
                "the backup belongs to another copy of this member; starting a new backup"
            );
            self.shared.choose_id().await?;
            return Ok(false);
        }
        if is_new_here {
            let add = |record: &mut Record| {
                record.targets.insert(0, target);
                record.verified_ms = 0;
            };
            self.shared.change_record(archive, add).await?;
        }
        if is_alone {
            let owner = Owner::identify(handle).map(|owner| owner.to_string());
            // A member with a full disk must still back up. Its next start then leaves a claim again.
            drop(self.shared.change_record(archive, |record| record.owner = owner).await);
        }

        (self.tail, self.tail_seen, self.unconfirmed, self.based) = (Tail::default(), None, None, 0);
        self.archive = Some(archive.clone());
        let is_own = self.read_tail(archive).await?;
        self.is_writer = is_own && self.shared.handle.status().is_leader;
        Ok(is_own)
    }

    /// Has the end of the chain read again if the last segment is not what it was.
    async fn read_back(&mut self, archive: &Archive) -> Result<(), Error> {
        archive.check_folder().await?;
        if let Some(file) = self.tail.file.clone()
            && read_head(archive, file).await? != self.tail.head
        {
            (self.tail_seen, self.based) = (None, 0);
        }
        self.read_back = Instant::now();
        Ok(())
    }

    /// Tells the upkeep whether this member is the writer, and what it has written.
    fn announce(&self, archive: Archive) {
        let head = self.tail.head.filter(|_| self.is_writer);
        let segment = self.tail.segment;
        self.written.send_replace(head.map(|head| Written {
            archive,
            segment,
            run: head.run,
            revision: head.revision,
        }));
    }

    /// Without `patience` the leader is not asked.
    async fn sample(&mut self, patience: Option<Duration>) -> Sample {
        let Shared { handle, clock, .. } = self.shared;
        let is_current = match patience {
            Some(patience) => is_current(handle, patience).await,
            None => false,
        };
        handle.read(|store, _| {
            let auth_stamp = store.auth_revision() * 2 + u64::from(store.auth_enabled());
            if self.auth.0 != auth_stamp || self.auth.1.is_empty() {
                self.auth = (auth_stamp, auth_rows(store));
            }
            let revision = store.revision();
            let moment =
                if is_current { clock.confirm(revision) } else { Moment { revision, time_ms: now_ms() } };
            Sample { moment, compacted: store.compact_revision(), auth_stamp, is_current }
        })
    }

    fn has(&self, sample: Sample) -> bool {
        self.tail.head.is_some_and(|head| sample.is_in(&head))
    }

    /// Begins to wait for another member to write the sample, unless this one waits already.
    fn has_waited(&mut self, sample: Sample) -> bool {
        self.unconfirmed.get_or_insert((Instant::now(), sample)).0.elapsed() >= TAKEOVER_DELAY
    }

    /// Reports the sample as complete if it can be restored.
    fn confirm(&self, sample: Sample) {
        let Some(head) = self.tail.head else { return };
        let mut status = self.shared.status.lock();
        status.gap_ms = head.gap_ms;
        if self.based >= head.run {
            status.revision = head.revision;
            if sample.is_current && sample.is_in(&head) {
                status.complete_ms = sample.moment.time_ms;
            }
        }
    }

    /// False if the chain is not this cluster's, which has another id then.
    async fn read_tail(&mut self, archive: &Archive) -> Result<bool, Error> {
        archive.check_folder().await?;
        let known = self.tail.segment.max(1);
        let mut files = archive.segments(known).await?;
        if files.is_empty() && known > 1 {
            files = archive.segments(1).await?;
        }
        let last = files.into_iter().max_by_key(|file| file.last);
        let segment = last.as_ref().map_or(0, |file| file.last);
        let file = last.map(|last| last.file);
        let head = match file.clone() {
            Some(file) => read_head(archive, file).await?,
            None => None,
        };
        if (segment, head) != (self.tail.segment, self.tail.head) {
            if let Some(head) = &head
                && !self.is_own(head).await?
            {
                warn!(
                    backup = archive.id,
                    "the backup has changes that this cluster never had; it gets a new one"
                );
                self.archive = None;
                // Unless another member has noticed it, too.
                if self.shared.settings.archive(&self.shared.handle).is_some_and(|now| now.id == archive.id) {
                    self.shared.choose_id().await?;
                }
                return Ok(false);
            }
            let collected_upto = head.map_or(0, |head| head.revision);
            self.tail = Tail { segment, head, file, collected_upto, ..Tail::default() };
            (self.is_writer, self.based) = (false, if segment < known { 0 } else { self.based });
        }
        self.tail_seen = Some(Instant::now());
        Ok(true)
    }

    /// A copy of a data directory, or a member that has forced a new cluster, has the id but may have another past.
    async fn is_own(&mut self, head: &Head) -> Result<bool, Error> {
        if self.sample(None).await.is_behind(head) {
            if !is_current(&self.shared.handle, BARRIER_TIME_MAX).await {
                return Err(Error::store("this member cannot reach a leader"));
            }
            if self.sample(None).await.is_behind(head) {
                return Ok(false);
            }
        }
        let own = self.checksum(head.revision).await?;
        Ok(own == 0 || head.checksum == 0 || own == head.checksum)
    }

    /// Of the changes of one revision; 0 if the member does not have them.
    async fn checksum(&self, revision: i64) -> Result<u32, Error> {
        let batches = self.history(revision, revision).await?.map(|(batches, _)| batches).unwrap_or_default();
        let changes = batches.iter().flat_map(|batch| Change::of_batch(batch));
        Ok(changes.fold(0, |sum, change| crc32c::crc32c_append(sum, &change.encode_to_vec())))
    }

    /// Some revisions from `from` on, and the last of them. `None` if they are compacted.
    async fn history(&self, from: i64, upto: i64) -> Result<Option<(Vec<Arc<EventBatch>>, i64)>, Error> {
        match self.shared.handle.history(&KeyRange::all(), from..upto + 1, STEP).await {
            Ok(part) => Ok(Some((part.batches, part.next_revision - 1))),
            Err(EventsError::Compacted { .. }) => Ok(None),
            Err(error) => Err(Error::store(error)),
        }
    }

    /// Stops early at the size of a segment, and at changes that are compacted.
    async fn collect(&mut self, upto: i64) -> Result<(), Error> {
        while self.tail.collected_upto < upto && self.tail.collected_size_bytes < COLLECTED_SIZE_BYTES_MAX {
            let Some((batches, last)) = self.history(self.tail.collected_upto + 1, upto).await? else {
                break;
            };
            let Tail { collected, collected_size_bytes, collected_upto, .. } = &mut self.tail;
            for change in batches.iter().flat_map(|batch| Change::of_batch(batch)) {
                if change.lease != 0 && !collected.leases.contains_key(&change.lease) {
                    let ttl_s = self.shared.handle.read(|store, _| store.lease_ttl_s(change.lease));
                    collected.leases.extend(ttl_s.map(|ttl_s| (change.lease, ttl_s)));
                }
                *collected_size_bytes += change.size_bytes();
                collected.changes.push(change);
            }
            *collected_upto = last;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Writes segments until the backup has the sample; if `is_idle_due`, at least one.
    async fn append(
        &mut self,
        archive: &Archive,
        sample: Sample,
        mut is_idle_due: bool,
    ) -> Result<(), Error> {
        let files = self.shared.files().await?;
        let files_checksum =
            crc32c::crc32c(&State { files: files.clone(), ..State::default() }.encode_to_vec());
        let has_all = |head: Head| sample.is_in(&head) && head.files_checksum == files_checksum;
        while !self.tail.head.is_some_and(|head| sample.is_behind(&head) || has_all(head) && !is_idle_due) {
            if self.tail.head.is_some() {
                self.collect(sample.moment.revision).await?;
            }
            let (segment, upto) = (self.tail.segment + 1, self.tail.collected_upto);
            let continued =
                self.tail.head.filter(|last| upto > last.revision || upto == sample.moment.revision);
            let mut head = match continued {
                Some(last) => Head { after: last.revision, revision: upto, ..last },
                None => {
                    let Moment { revision, time_ms } = sample.moment;
                    let gap_ms = if segment > 1 { time_ms } else { 0 };
                    Head { after: revision, revision, run: segment, gap_ms, ..Head::default() }
                }
            };
            let mut body = self.tail.collected.clone();
            body.moments = self.shared.clock.moments(head.after, head.revision);
            let mut time_ms = self.shared.clock.time_by(head.revision);
            if head.revision == sample.moment.revision {
                time_ms = sample.moment.time_ms;
                body.states.push(State {
                    revision: head.revision,
                    time_ms,
                    compacted: sample.compacted,
                    auth: if head.auth_stamp == sample.auth_stamp { Vec::new() } else { self.auth.1.clone() },
                    files: if head.files_checksum == files_checksum { Files::new() } else { files.clone() },
                });
                head = Head {
                    compacted: sample.compacted,
                    auth_stamp: sample.auth_stamp,
                    files_checksum,
                    ..head
                };
            }
            head.time_ms = time_ms;
            head.checksum = self.checksum(head.revision).await?;
            body.moments.push(head.moment());
            let timing = Timing::new(self.shared.clock.spans(head.after, head.revision));
            let file =
                archive.write(archive.segment_name(segment), head, timing, body, Packing::Plain).await?;

            if continued.is_none() && segment > 1 {
                let from = self.tail.head.map(|last| last.revision);
                error!(
                    from,
                    to = head.revision,
                    "the backup has a gap: changes were compacted or a segment is damaged"
                );
            }
            let was_empty = self.tail.head.is_some_and(has_all);
            self.idle_period =
                if was_empty { IDLE_PERIOD_MAX.min(2 * self.idle_period) } else { IDLE_PERIOD_MIN };
            self.tail = Tail {
                segment,
                head: Some(head),
                file: Some(file),
                collected_upto: head.revision,
                ..Tail::default()
            };
            self.appended = Instant::now();
            self.tail_seen = Some(self.appended);
            is_idle_due = false;
        }
        Ok(())
    }
}

/// `None` if the file is lost.
async fn read_head(archive: &Archive, file: Listed) -> Result<Option<Head>, Error> {
    match archive.open(file).await {
        Ok(opened) => Ok(Some(opened.head)),
        Err(error) if error.is_loss() => Ok(None),
        Err(error) => Err(error),
    }
}

fn auth_rows(store: &Store) -> Vec<MetaRow> {
    let users = store.users().into_iter().filter_map(|name| store.user(&name)).map(Saved::User);
    let roles = store.roles().into_iter().filter_map(|name| store.role(&name)).map(Saved::Role);
    let auth = Saved::Auth { enabled: store.auth_enabled(), revision: store.auth_revision() };
    let row = |saved: Saved| match saved.into_row() {
        Row::Meta(key, value) => Some(MetaRow { key, value }),
        _ => None,
    };
    users.chain(roles).chain([auth]).filter_map(row).collect()
}
