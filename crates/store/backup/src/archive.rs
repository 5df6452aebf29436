//! The backup of one cluster: the names of its files, and reading and writing them.
//!
//! Invariants: segments are numbered from 1 without holes. A number is taken by creating its file, which fails if the
//! file exists, so there is one chain however many members write. A base exists once its manifest does.
//! Not here: the bytes of a file (file.rs).

use bytes::Bytes;
use object_store::PutMode;
use prost::Message;

use crate::file::{Codec, Layout, NEEDS_KEY, Packing, Section};
use crate::messages::{Body, Head, Index};
use crate::spans::Timing;
use crate::target::{Listed, blocking};
use crate::{Error, Key, Target};

/// Files that are fetched at a time.
pub(crate) const READ_AHEAD: usize = 8;
/// The first request for a file reads this much, which is all of most segments.
const BEGINNING_SIZE_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub struct Archive {
    pub(crate) target: Target,
    pub(crate) key: Option<Key>,
    pub(crate) id: String,
}

/// A file with one segment, or with several that were merged.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub file: Listed,
    pub first: u64,
    pub last: u64,
    /// Before compression.
    pub size_bytes: u64,
}

/// The manifest of a base, or one of its parts.
#[derive(Clone, Debug)]
pub(crate) struct BaseFile {
    pub file: Listed,
    /// The base has all that is in this segment.
    pub segment: u64,
    /// `SEGMENT-RANDOM`.
    pub base: String,
}

/// A file whose head has been read.
pub(crate) struct Opened {
    pub head: Head,
    pub timing: Timing,
    target: Target,
    codec: Codec,
    layout: Layout,
    beginning: Bytes,
}

impl Archive {
    /// Those that have a base, one for each cluster.
    pub async fn all(target: &Target, key: Option<&Key>) -> Result<Vec<Archive>, Error> {
        let is_id = |name: &String| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let mut archives = Vec::new();
        for id in target.folders().await?.into_iter().filter(is_id) {
            let archive = Archive { target: target.clone(), key: key.cloned(), id };
            if !archive.bases().await?.is_empty() {
                archives.push(archive);
            }
        }
        if archives.is_empty() { Err(Error::Empty(target.to_string())) } else { Ok(archives) }
    }

    /// The name of its folder.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(crate) fn segment_name(&self, number: u64) -> String {
        format!("{}/segments/{number:012}", self.id)
    }

    pub(crate) fn merged_name(&self, first: u64, last: u64, size_bytes: u64) -> String {
        format!("{}-{last:012}-{size_bytes}", self.segment_name(first))
    }

    pub(crate) fn manifest_name(&self, base: &str) -> String {
        format!("{}/bases/{base}", self.id)
    }

    pub(crate) fn part_name(&self, base: &str, number: u64) -> String {
        format!("{}/parts/{base}-{number:06}", self.id)
    }

    /// The error for segments that are not there.
    pub(crate) fn missing(&self, first: u64, last: u64) -> Error {
        let name = self.segment_name(first);
        Error::Missing(if first < last { format!("{name} (to {last})") } else { name })
    }

    /// The files that begin at segment `from` or later. Some may be covered by others: see `chain`.
    pub(crate) async fn segments(&self, from: u64) -> Result<Vec<Segment>, Error> {
        let after = (from > 1).then(|| format!("{:012}", from - 1));
        let files = self.target.list(&format!("{}/segments", self.id), after.as_deref()).await?;
        let segment = |file: Listed| {
            let numbers: Option<Vec<u64>> = words(&file).map(|word| word.parse().ok()).collect();
            let (first, last, size_bytes) = match numbers?[..] {
                [number] => (number, number, file.size_bytes),
                [first, last, size_bytes] if first < last => (first, last, size_bytes),
                _ => return None,
            };
            (first >= from && last < 1 << 48).then_some(Segment { file, first, last, size_bytes })
        };
        Ok(files.into_iter().filter_map(segment).collect())
    }

    /// The files that no merged one covers, in order.
    pub(crate) async fn chain(&self) -> Result<Vec<Segment>, Error> {
        Ok(split_covered(self.segments(1).await?).0)
    }

    /// The manifests, oldest first.
    pub(crate) async fn bases(&self) -> Result<Vec<BaseFile>, Error> {
        self.base_files("bases").await
    }

    /// The bases whose manifests can be read, oldest first, and the loss of one that cannot.
    pub(crate) async fn open_bases(&self) -> Result<(Vec<(BaseFile, Head)>, Option<Error>), Error> {
        let (mut bases, mut loss) = (Vec::new(), None);
        for base in self.bases().await? {
            match self.open(base.file.clone()).await {
                Ok(opened) => bases.push((base, opened.head)),
                Err(error) if error.is_loss() => loss = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok((bases, loss))
    }

    pub(crate) async fn parts(&self) -> Result<Vec<BaseFile>, Error> {
        self.base_files("parts").await
    }

    async fn base_files(&self, folder: &str) -> Result<Vec<BaseFile>, Error> {
        let base_file = |file: Listed| {
            let base = words(&file).take(2).collect::<Vec<_>>().join("-");
            Some(BaseFile { segment: base.split_once('-')?.0.parse().ok()?, base, file })
        };
        Ok(self
            .target
            .list(&format!("{}/{folder}", self.id), None)
            .await?
            .into_iter()
            .filter_map(base_file)
            .collect())
    }

    /// The parts of a base in order, each of which may be missing. `all` are those of all bases.
    pub(crate) fn parts_of(
        &self,
        base: &BaseFile,
        head: &Head,
        all: &[BaseFile],
    ) -> Vec<Result<Listed, Error>> {
        let part = |number| {
            let name = self.part_name(&base.base, number);
            let place = all.binary_search_by(|part| part.file.name.cmp(&name));
            place.map(|place| all[place].file.clone()).map_err(|_| Error::Missing(name))
        };
        (0..head.parts.min(all.len() as u64 + 1)).map(part).collect()
    }

    /// Only a fresh segment is plain, and only it must not exist.
    pub(crate) async fn write(
        &self,
        name: String,
        head: Head,
        timing: Timing,
        body: Body,
        packing: Packing,
    ) -> Result<Listed, Error> {
        let codec = Codec { name: name.clone(), key: self.key.clone() };
        let bytes = blocking(move || codec.encode(&head, &timing, &body, packing)).await?;
        let size_bytes = bytes.iter().map(|part| part.len() as u64).sum();

        let mode = if packing == Packing::Plain { PutMode::Create } else { PutMode::Overwrite };
        self.put(&name, bytes, mode).await?;
        Ok(Listed { name, size_bytes })
    }

    pub(crate) async fn put(&self, name: &str, bytes: Vec<Bytes>, mode: PutMode) -> Result<(), Error> {
        self.check_folder().await?;
        self.target.put(name, bytes, mode).await
    }

    /// The backup's own folder marks its target, so that an empty mount point is not taken for the share.
    pub(crate) async fn check_folder(&self) -> Result<(), Error> {
        if self.target.has_folder(&self.id).await? {
            return Ok(());
        }
        let reason = format!(
            "the folder {} of this cluster's backup is not there. If the target is a share, mount it; if the backup is \
             lost, make that folder, and a new one begins in it",
            self.id
        );
        Err(Error::Target { target: self.target.to_string(), reason })
    }

    /// Fails if the target would let one member overwrite the segment of another.
    pub(crate) async fn check_exclusive(&self) -> Result<(), Error> {
        for _ in 0..2 {
            match self.put(&format!("{}/probe", self.id), vec!["probe".into()], PutMode::Create).await {
                Err(Error::Exists(_)) => return Ok(()),
                created => created?,
            }
        }
        Err(self
            .target
            .failed(&std::io::Error::other("the server ignores If-None-Match, so it cannot be used")))
    }

    /// Fails if this backup would begin unencrypted beside an encrypted one. A restored cluster has the same secrets as
    /// its source, so a forgotten flag would reveal them.
    pub(crate) async fn check_encryption(&self) -> Result<(), Error> {
        if self.key.is_some() || !self.bases().await?.is_empty() {
            return Ok(());
        }

        let others = match Archive::all(&self.target, None).await {
            Err(Error::Empty(_)) => return Ok(()),
            others => others?,
        };
        for other in others {
            for base in other.bases().await? {
                match other.open(base.file).await {
                    Err(Error::Key { reason: NEEDS_KEY, .. }) => {
                        return Err(Error::Settings(format!(
                            "{} has an encrypted backup, so no unencrypted one is written there; give \
                             --backup-key-file, or choose another target",
                            self.target
                        )));
                    }
                    Ok(_) | Err(Error::Key { .. }) => break,
                    Err(error) if error.is_loss() => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn open(&self, file: Listed) -> Result<Opened, Error> {
        let beginning = self.target.get(&file.name, 0..file.size_bytes.min(BEGINNING_SIZE_BYTES)).await?;
        let codec = Codec { name: file.name, key: self.key.clone() };
        let layout = codec.layout(&beginning, file.size_bytes)?;
        let (head, timing) = Default::default();
        let opened = Opened { head, timing, target: self.target.clone(), codec, layout, beginning };
        Ok(Opened {
            head: opened.section(Section::Head).await?,
            timing: opened.section(Section::Head).await?,
            ..opened
        })
    }

    /// Reads every byte of a file.
    pub(crate) async fn check_whole(&self, file: Listed) -> Result<(), Error> {
        let opened = self.open(file).await?;
        opened.index().await?;
        opened.body().await.map(drop)
    }

    pub(crate) async fn read(&self, file: Listed) -> Result<(Head, Body), Error> {
        let opened = self.open(file).await?;
        Ok((opened.head, opened.body().await?))
    }
}

impl Opened {
    pub(crate) async fn index(&self) -> Result<Index, Error> {
        self.section(Section::Index).await
    }

    pub(crate) async fn body(&self) -> Result<Body, Error> {
        self.section(Section::Body).await
    }

    async fn section<M: Message + Default + 'static>(&self, section: Section) -> Result<M, Error> {
        let range = self.layout.range(section);
        if range.end <= self.beginning.len() as u64 {
            let bytes = self.beginning.slice(range.start as usize..range.end as usize);
            return self.codec.decode(self.layout, section, &bytes);
        }
        let bytes = self.target.get(&self.codec.name, range).await?;
        let (codec, layout) = (self.codec.clone(), self.layout);
        blocking(move || codec.decode(layout, section, &bytes)).await?
    }
}

/// The files that are needed, in order, and those whose segments are all in others.
pub(crate) fn split_covered(mut files: Vec<Segment>) -> (Vec<Segment>, Vec<Segment>) {
    files.sort_by_key(|file| (file.first, std::cmp::Reverse(file.last)));
    let mut reached = 0;
    files.into_iter().partition(|file| {
        let is_needed = file.last > reached;
        reached = reached.max(file.last);
        is_needed
    })
}

fn words(file: &Listed) -> impl Iterator<Item = &str> {
    file.name.rsplit('/').next().unwrap_or_default().split('-')
}
