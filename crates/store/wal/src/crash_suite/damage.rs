//! Damage to an idle log: flipped bits, garbage in a sector or a block, missing files.
//!
//! Checked afterwards: the exact state, or `LostAcknowledged` and a prefix. An exception is damage in the newest
//! segment, whose end may look like a torn write. The last vote must survive any of them.
//! Not here: power cuts (crash_suite.rs).

use bytes::Bytes;

use super::{History, Model, Suite, broken};
use crate::api::Damage;
use crate::sim_disk::SimDisk;
use crate::sim_disk::crash::{DiskImage, DiskState, SECTOR_SIZE_BYTES};

/// Data that a disk may lose at once: a physical sector of most current disks.
const BLOCK_SIZE_BYTES: u64 = 4096;

impl Suite {
    /// Flips bits, and removes sectors and files of an idle log.
    pub(super) fn damages(&mut self, disk: &SimDisk, history: &History) -> Result<(), String> {
        let disk = disk.killed();
        let (wal, mut owner, recovered) = self.open(&disk)?;
        while owner.step() {}
        drop((wal, owner));
        let image = disk.state().durable;
        let model = history.last();
        if !model.shows(&recovered) {
            return Err(format!("after a kill {}", broken::violated_rule(&recovered, &[model])));
        }
        let newest = image.names.keys().rfind(|path| path.to_string_lossy().contains("wal-")).cloned();
        for (path, file) in &image.names {
            let size = image.file(*file).len() as u64;
            for _ in 0..40 {
                let mut damaged = image.clone();
                let at = self.random.below(size.max(1));
                let bit = 1 << self.random.below(8);
                damage(&mut damaged, *file, |bytes| {
                    if let Some(byte) = bytes.get_mut(at as usize) {
                        *byte ^= bit;
                    }
                });
                let context = |text| format!("{text}\n  bit {bit:#x} at {at} of {}", path.display());
                self.damaged(damaged, &model).map_err(context)?;
            }
            if newest.as_ref() != Some(path) {
                let mut damaged = image.clone();
                let sector = self.random.below(size / SECTOR_SIZE_BYTES + 1) * SECTOR_SIZE_BYTES;
                let end = (sector + SECTOR_SIZE_BYTES).min(size);
                damage(&mut damaged, *file, |bytes| bytes[sector as usize..end as usize].fill(0));
                let context = |text| format!("{text}\n  sector at {sector} of {} lost", path.display());
                self.damaged(damaged, &model).map_err(context)?;
                let mut damaged = image.clone();
                damaged.names.remove(path);
                self.damaged(damaged, &model).map_err(|text| format!("{text}\n  {} lost", path.display()))?;
            }
        }
        Ok(())
    }

    /// Removes any sector, block or file of an idle log. The last vote must still be stored elsewhere.
    pub(super) fn votes_outlive(&mut self, disk: &SimDisk, history: &History) -> Result<(), String> {
        let disk = disk.killed();
        drop(self.open(&disk)?);
        let image = disk.state().durable;
        let vote = history.last().vote;
        for (path, file) in &image.names {
            let mut lost = image.clone();
            lost.names.remove(path);
            self.has_vote(lost, vote.as_ref())
                .map_err(|text| format!("{text}\n  {} lost", path.display()))?;
            let size = image.file(*file).len() as u64;
            for size_bytes in [SECTOR_SIZE_BYTES, BLOCK_SIZE_BYTES] {
                for from in (0..size).step_by(size_bytes as usize) {
                    let to = (from + size_bytes).min(size);
                    let mut damaged = image.clone();
                    damage(&mut damaged, *file, |bytes| {
                        bytes[from as usize..to as usize].fill_with(|| self.random.number() as u8);
                    });
                    let place = format!("{from} to {to} of {} are garbage", path.display());
                    self.has_vote(damaged, vote.as_ref()).map_err(|text| format!("{text}\n  {place}"))?;
                }
            }
        }
        Ok(())
    }

    fn has_vote(&mut self, image: DiskImage, vote: Option<&Bytes>) -> Result<(), String> {
        let (_, _, recovered) = self.open(&SimDisk::with(image))?;
        self.report.states += 1;
        self.report.damaged += 1;
        if recovered.vote.as_ref() == vote {
            return Ok(());
        }
        Err("the last vote is gone".to_owned())
    }

    fn damaged(&mut self, image: DiskImage, model: &Model) -> Result<(), String> {
        let disk = SimDisk::with(image.clone());
        let (wal, mut owner, recovered) = self.open(&disk)?;
        self.report.states += 1;
        self.report.damaged += 1;
        let Damage::LostAcknowledged { acknowledged_index, last_good_index, .. } = recovered.damage else {
            let exact = model.shows(&recovered);
            let rule = || {
                format!(
                    "damage was not noticed: {}",
                    broken::violated_rule(&recovered, std::slice::from_ref(model))
                )
            };
            return if exact { Ok(()) } else { Err(rule()) };
        };
        self.report.losses_noticed += 1;
        if acknowledged_index < last_good_index {
            return Err(format!("acknowledged {acknowledged_index} < good {last_good_index}"));
        }
        if disk.state() != (DiskState { durable: image, pending: Vec::new() }) {
            return Err("opening a damaged log changed the disk".to_owned());
        }
        let good = recovered.entries.last().map_or(last_good_index + 1, |entry| entry.index + 1);
        let entry = self.entry(good);
        wal.append(vec![entry.clone()], Box::new(|_| ()));
        owner.work();
        drop((wal, owner));
        let (_, _, repaired) = self.open(&SimDisk::with(disk.state().durable))?;
        if !matches!(repaired.damage, Damage::LostAcknowledged { .. }) {
            return Err("the repair forgot that entries were lost".to_owned());
        }
        let mut wanted = Model::of(&recovered, None);
        wanted.entries.push(entry);
        if !wanted.shows(&repaired) {
            return Err(format!("after the repair {}", broken::violated_rule(&repaired, &[wanted])));
        }
        Ok(())
    }
}

fn damage(image: &mut DiskImage, file: usize, change: impl FnOnce(&mut [u8])) {
    let mut bytes = image.files[file].to_vec();
    change(&mut bytes);
    image.files[file] = bytes.into();
}
