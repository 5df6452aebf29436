//! Possible states of a disk after a power cut.
//!
//! Invariants: surviving changes are applied in their original order. Each change survives or is lost independently, a
//! write sector by sector.
//! Not here: the disk that records the changes (sim_disk.rs).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Operation;
use super::contents::Contents;

/// The largest unit that is never partly written.
pub const SECTOR_SIZE_BYTES: u64 = 512;

/// Names and contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskImage {
    /// Indexed by the number of a file, which is never reused.
    pub files: Vec<Contents>,
    pub names: BTreeMap<PathBuf, usize>,
}

/// A change that is not durable yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pending {
    Write { file: usize, offset: u64, bytes: Vec<u8> },
    Resize { file: usize, size_bytes: u64 },
    Create { path: PathBuf, file: usize },
    Rename { from: PathBuf, to: PathBuf, file: usize },
    Remove { path: PathBuf, file: usize },
}

/// Effect of a crash on one pending change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrashEffect {
    Kept,
    Lost,
    /// For a write, by sector; missing sectors are lost.
    Sectors(Vec<bool>),
}

/// Describes the effect on the pending changes, for a message. The seed reproduces it exactly.
pub fn describe(effects: &[CrashEffect]) -> String {
    let kept = effects.iter().filter(|effect| **effect == CrashEffect::Kept).count();
    let torn = effects.iter().filter(|effect| matches!(effect, CrashEffect::Sectors(_))).count();
    format!("{kept} of {} pending changes kept, {torn} torn", effects.len())
}

/// The durable content and the pending changes at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    pub durable: DiskImage,
    pub pending: Vec<Pending>,
}

/// A kind of power cut.
#[derive(Clone, Copy)]
enum PowerCut {
    /// The first changes survive.
    Prefix(usize),
    Without(usize),
    Alone(usize),
    /// The last change survives in part, with its first sectors.
    Torn(usize),
    Random,
}

impl Pending {
    /// The file whose sync makes this durable.
    pub fn file_of_data(&self) -> Option<usize> {
        match self {
            Pending::Write { file, .. } | Pending::Resize { file, .. } => Some(*file),
            Pending::Create { .. } | Pending::Rename { .. } | Pending::Remove { .. } => None,
        }
    }

    /// The directory whose sync makes this durable.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Pending::Write { .. } | Pending::Resize { .. } => None,
            Pending::Create { path, .. } | Pending::Remove { path, .. } => path.parent(),
            Pending::Rename { to, .. } => to.parent(),
        }
    }

    /// Number of sectors of a write; 0 for other changes.
    pub fn sector_count(&self) -> usize {
        match self {
            Pending::Write { offset, bytes, .. } if !bytes.is_empty() => {
                let last = offset + bytes.len() as u64 - 1;
                (last / SECTOR_SIZE_BYTES - offset / SECTOR_SIZE_BYTES + 1) as usize
            }
            _ => 0,
        }
    }
}

impl DiskImage {
    /// Empty for an unknown number.
    pub fn file(&self, file: usize) -> Contents {
        self.files.get(file).cloned().unwrap_or_default()
    }

    fn file_mut(&mut self, file: usize) -> &mut Contents {
        if self.files.len() <= file {
            self.files.resize(file + 1, Contents::default());
        }
        &mut self.files[file]
    }

    fn write(&mut self, file: usize, offset: usize, bytes: &[u8]) {
        self.file_mut(file).write(bytes, offset);
    }

    pub fn apply(&mut self, pending: &Pending) {
        match pending {
            Pending::Write { file, offset, bytes } => self.write(*file, *offset as usize, bytes),
            Pending::Resize { file, size_bytes } => self.file_mut(*file).resize(*size_bytes as usize),
            Pending::Create { path, file } => {
                self.file_mut(*file);
                self.names.insert(path.clone(), *file);
            }
            Pending::Rename { from, to, file } => {
                if self.names.get(from) == Some(file) {
                    self.names.remove(from);
                }
                self.file_mut(*file);
                self.names.insert(to.clone(), *file);
            }
            Pending::Remove { path, file } => {
                if self.names.get(path) == Some(file) {
                    self.names.remove(path);
                }
            }
        }
    }

    fn apply_sectors(&mut self, pending: &Pending, sectors: &[bool]) {
        let Pending::Write { file, offset, bytes } = pending else { return };
        let mut from = 0;
        for kept in sectors {
            let sector_end = ((offset + from as u64) / SECTOR_SIZE_BYTES + 1) * SECTOR_SIZE_BYTES;
            let end = ((sector_end - offset) as usize).min(bytes.len());
            if *kept {
                self.write(*file, *offset as usize + from, &bytes[from..end]);
            }
            from = end;
        }
    }
}

impl DiskState {
    /// Applies one operation.
    pub fn advance(&mut self, operation: &Operation) {
        match operation {
            Operation::Change(pending) => self.pending.push(pending.clone()),
            Operation::SyncFile { file } => self.settle(|pending| pending.file_of_data() == Some(*file)),
            Operation::SyncDirectory { directory } => {
                self.settle(|pending| pending.directory() == Some(directory.as_path()));
            }
            Operation::Note(_) => {}
        }
    }

    fn settle(&mut self, durable: impl Fn(&Pending) -> bool) {
        let image = &mut self.durable;
        self.pending.retain(|pending| {
            let durable = durable(pending);
            if durable {
                image.apply(pending);
            }
            !durable
        });
    }

    /// The content after a power cut with these effects on the pending changes; missing ones are `Lost`.
    pub fn crash(&self, effects: &[CrashEffect]) -> DiskImage {
        let mut image = self.durable.clone();
        for (pending, effect) in self.pending.iter().zip(effects) {
            match effect {
                CrashEffect::Kept => image.apply(pending),
                CrashEffect::Lost => {}
                CrashEffect::Sectors(sectors) => image.apply_sectors(pending, sectors),
            }
        }
        image
    }

    /// Tests no change, every prefix, all changes but one, single changes, each write torn at and without each sector,
    /// and random subsets of changes and sectors. Without duplicates.
    pub fn crashes(&self, random: &mut Random, random_subsets: usize) -> Vec<Vec<CrashEffect>> {
        let count = self.pending.len();
        let choose = |kept: &dyn Fn(usize) -> bool| -> Vec<CrashEffect> {
            (0..count).map(|at| if kept(at) { CrashEffect::Kept } else { CrashEffect::Lost }).collect()
        };
        let mut all: Vec<Vec<CrashEffect>> = (0..=count).map(|prefix| choose(&|at| at < prefix)).collect();
        for one in 0..count {
            all.push(choose(&|at| at != one));
            all.push(choose(&|at| at == one));
        }
        for (at, pending) in self.pending.iter().enumerate() {
            let sectors = pending.sector_count();
            for sector in 0..if sectors > 1 { sectors } else { 0 } {
                let mut torn = choose(&|other| other <= at);
                torn[at] = CrashEffect::Sectors((0..sectors).map(|other| other < sector).collect());
                let mut holed = choose(&|other| other <= at);
                holed[at] = CrashEffect::Sectors((0..sectors).map(|other| other != sector).collect());
                all.extend([torn, holed]);
            }
        }
        for _ in 0..if count > 0 { random_subsets } else { 0 } {
            all.push(self.pending.iter().map(|pending| random.effect(pending)).collect());
        }
        let mut unique: Vec<Vec<CrashEffect>> = Vec::new();
        for effects in all {
            if !unique.contains(&effects) {
                unique.push(effects);
            }
        }
        unique
    }

    /// For disks with many pending changes: states that are new since the previous operation. These are: everything
    /// kept, all but one, one alone, the last write torn at each sector, and a random subset. After a sync or an
    /// acknowledgement (`prefixes`) also every prefix; after a change those were tested before. If there are more than
    /// `count_max`, a random selection that includes everything kept and everything lost.
    pub fn new_crashes(
        &self,
        random: &mut Random,
        count_max: usize,
        prefixes: bool,
    ) -> Vec<Vec<CrashEffect>> {
        let count = self.pending.len();
        let mut cuts = vec![PowerCut::Prefix(count)];
        if count > 0 {
            cuts.push(PowerCut::Prefix(0));
            cuts.push(PowerCut::Random);
            if prefixes {
                cuts.extend((1..count).map(PowerCut::Prefix));
            }
            if count > 1 {
                cuts.extend((0..count - 1).map(PowerCut::Without));
                cuts.extend((1..count).map(PowerCut::Alone));
            }
            let sectors = self.pending.last().map_or(0, Pending::sector_count);
            cuts.extend((1..sectors).map(PowerCut::Torn));
        }
        let always = cuts.len().min(2);
        while cuts.len() > count_max.max(always) {
            let dropped = always as u64 + random.below((cuts.len() - always) as u64);
            cuts.swap_remove(dropped as usize);
        }
        cuts.into_iter().map(|cut| self.effects_of(cut, random)).collect()
    }

    fn effects_of(&self, cut: PowerCut, random: &mut Random) -> Vec<CrashEffect> {
        let count = self.pending.len();
        let choose = |kept: &dyn Fn(usize) -> bool| -> Vec<CrashEffect> {
            (0..count).map(|at| if kept(at) { CrashEffect::Kept } else { CrashEffect::Lost }).collect()
        };
        match cut {
            PowerCut::Prefix(length) => choose(&|at| at < length),
            PowerCut::Without(one) => choose(&|at| at != one),
            PowerCut::Alone(one) => choose(&|at| at == one),
            PowerCut::Random => self.pending.iter().map(|pending| random.effect(pending)).collect(),
            PowerCut::Torn(sectors_kept) => {
                let mut effects = choose(&|_| true);
                if let (Some(last), Some(pending)) = (effects.last_mut(), self.pending.last()) {
                    let kept = (0..pending.sector_count()).map(|sector| sector < sectors_kept);
                    *last = CrashEffect::Sectors(kept.collect());
                }
                effects
            }
        }
    }

    /// For disks with many pending changes: nothing, everything, then alternately prefixes that end in a torn write,
    /// and random subsets.
    pub fn sample_crashes(&self, random: &mut Random, count: usize) -> Vec<Vec<CrashEffect>> {
        if self.pending.is_empty() {
            return vec![Vec::new()];
        }
        let all = |effect: CrashEffect| vec![effect; self.pending.len()];
        let mut sample = vec![all(CrashEffect::Lost), all(CrashEffect::Kept)];
        for turn in 0..count.saturating_sub(2) {
            let last = random.below(self.pending.len() as u64) as usize;
            let effects = self.pending.iter().enumerate().map(|(at, pending)| {
                let sectors = pending.sector_count();
                match at.cmp(&last) {
                    _ if turn % 2 == 1 => random.effect(pending),
                    std::cmp::Ordering::Less => CrashEffect::Kept,
                    std::cmp::Ordering::Equal if sectors > 0 => {
                        let torn_at = random.below(sectors as u64 + 1) as usize;
                        CrashEffect::Sectors((0..sectors).map(|sector| sector < torn_at).collect())
                    }
                    std::cmp::Ordering::Equal | std::cmp::Ordering::Greater => CrashEffect::Lost,
                }
            });
            sample.push(effects.collect());
        }
        sample
    }
}

/// SplitMix64, a small random number generator with a seed.
#[derive(Clone, Debug)]
pub struct Random(pub u64);

impl Random {
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number in `0..below`; 0 if `below` is 0.
    pub fn below(&mut self, below: u64) -> u64 {
        self.number().checked_rem(below).unwrap_or(0)
    }

    fn effect(&mut self, pending: &Pending) -> CrashEffect {
        match self.below(4) {
            0 => CrashEffect::Lost,
            1 if pending.sector_count() > 1 => {
                CrashEffect::Sectors((0..pending.sector_count()).map(|_| self.below(2) == 0).collect())
            }
            _ => CrashEffect::Kept,
        }
    }
}
