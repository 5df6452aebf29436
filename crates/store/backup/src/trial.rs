//! Restores the backup on trial, and compares the result with the member's own state.
//!
//! Invariants: nothing is written. Every file that a restore needs is read and checked. Memory is bounded: of a store
//! with more than `KEYS_MAX` keys, the values of a random share are compared.

use mvcc::{KeyRange, RangeCursor, RangeError, RangeQuery, Store};
use replica::Handle;

use crate::fingerprint::Share;
use crate::target::on_own_thread;
use crate::{Archive, Change, Error, Fingerprint, Wanted};

const KEYS_MAX: u64 = 1 << 20;
/// Apply waits while so much is read.
const PIECE_KEYS: usize = 256;
const PIECE_SIZE_BYTES: usize = 256 << 10;

/// False if the store has compacted the revision meanwhile, so that nothing was compared.
pub(crate) async fn run(handle: &Handle, archive: &Archive, revision: i64) -> Result<bool, Error> {
    let (handle, archive) = (handle.clone(), archive.clone());
    on_own_thread(async move || {
        let count = (handle.read(|store, _| store.key_count()) as u64).div_ceil(KEYS_MAX).max(1);
        let share = Share { number: rand::random_range(0..count), count };
        let own = match own_fingerprint(&handle, share, revision).await {
            Ok(own) => own,
            Err(_) if handle.read(|store, _| store.compact_revision()) > revision => return Ok(false),
            Err(error) => return Err(Error::store(error)),
        };

        let point = archive.find(Wanted::Revision(revision)).await?;
        if archive.fingerprint_of(share, &point, &|_, _| {}).await? != own {
            return Err(Error::Damaged {
                file: archive.id.clone(),
                reason: "a restore differs from the store",
            });
        }
        Ok(true)
    })
    .await
}

async fn own_fingerprint(handle: &Handle, share: Share, revision: i64) -> Result<Fingerprint, RangeError> {
    let mut cursor = RangeCursor::new(RangeQuery { revision, ..RangeQuery::latest(KeyRange::all()) });
    let mut fingerprint = Fingerprint::default();
    while !cursor.is_done() {
        let plan = |store: &Store| store.range_piece(&mut cursor, PIECE_KEYS, PIECE_SIZE_BYTES);
        let piece = handle.read_piece::<RangeError>(plan).await?;
        for kv in cursor.take(piece).into_iter().filter(|kv| share.has(&kv.key)) {
            fingerprint.add(&Change::new(0, false, kv));
        }
    }
    Ok(fingerprint)
}
