//! Writes a file sequentially: the pairs of each bucket in ascending order, and its tree from the leaves upwards.
//!
//! Invariants: pages are written once and in order, without gaps. The first two pages name the root, which is known
//! only at the end. `finish` writes them last, so that readers refuse a truncated file. A sink that cannot seek, such
//! as a connection, needs two passes over the same pairs; the first one only computes the `Head`. Memory: one
//! unfinished page per level of the tree.

use std::collections::BTreeMap;
use std::io::{self, Seek, SeekFrom, Write};

use crate::layout::*;

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("keys of a bucket must ascend, {key:?} does not")]
    Order { key: Vec<u8> },
    #[error("a key of {size_bytes} bytes, 1 to {KEY_SIZE_BYTES_MAX} are possible")]
    KeySize { size_bytes: usize },
    #[error("a value of {size_bytes} bytes, {VALUE_SIZE_BYTES_MAX} are possible")]
    ValueSize { size_bytes: usize },
    #[error("bucket {name:?} was written before")]
    Twice { name: Vec<u8> },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A file that is being written. It is invalid before `finish`.
pub struct Writer<W> {
    file: W,
    next_page: u64,
    /// Root page of each finished bucket; 0 for an empty bucket.
    buckets: BTreeMap<Vec<u8>, u64>,
    open: Option<(Vec<u8>, Tree)>,
}

/// The content of the first two pages: the root of the tree and the length of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    root_page: u64,
    end: u64,
}

impl Head {
    pub fn size_bytes(&self) -> u64 {
        self.end * PAGE_SIZE_BYTES as u64
    }

    fn write(&self, file: &mut impl Write) -> io::Result<()> {
        for page in 0..FIRST_PAGE {
            let meta = Meta {
                page_size_bytes: PAGE_SIZE_BYTES,
                root: self.root_page,
                freelist: FIRST_PAGE,
                end: self.end,
                transaction: page,
            };
            let mut bytes = [0; PAGE_SIZE_BYTES];
            let header = Header { page, flags: META, count: 0, overflow: 0 };
            bytes[..HEADER_SIZE_BYTES].copy_from_slice(&header.to_bytes());
            bytes[HEADER_SIZE_BYTES..HEADER_SIZE_BYTES + META_SIZE_BYTES].copy_from_slice(&meta.to_bytes());
            file.write_all(&bytes)?;
        }
        Ok(())
    }
}

impl<W: Write + Seek> Writer<W> {
    /// `file` must be empty.
    pub fn new(mut file: W) -> Result<Writer<W>, WriteError> {
        file.seek(SeekFrom::Start(0))?;
        file.write_all(&[0; 2 * PAGE_SIZE_BYTES])?;
        Writer::begin(file)
    }

    /// Writes the remaining pages and returns the file with its size in bytes. Does not sync the file.
    pub fn finish(self) -> Result<(W, u64), WriteError> {
        let (mut file, head) = self.complete()?;
        file.seek(SeekFrom::Start(0))?;
        head.write(&mut file)?;
        file.flush()?;
        Ok((file, head.size_bytes()))
    }
}

impl<W: Write> Writer<W> {
    /// Writes without seeking. `head` is the result of `complete` for the same pairs. The first pass, whose output is
    /// discarded, takes any `Head`.
    pub fn streamed(mut file: W, head: &Head) -> Result<Writer<W>, WriteError> {
        head.write(&mut file)?;
        Writer::begin(file)
    }

    fn begin(file: W) -> Result<Writer<W>, WriteError> {
        let mut writer = Writer { file, next_page: FIRST_PAGE, buckets: BTreeMap::new(), open: None };
        write_page(&mut writer.file, &mut writer.next_page, FREELIST, 0, &[])?;
        Ok(writer)
    }

    /// The sink. It has received whole pages only.
    pub fn output(&mut self) -> &mut W {
        &mut self.file
    }

    /// Starts a bucket, to which the following pairs belong. Buckets may come in any order, but each only once.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.close_bucket()?;
        check_key(name)?;
        if self.buckets.contains_key(name) {
            return Err(WriteError::Twice { name: name.to_vec() });
        }
        self.open = Some((name.to_vec(), Tree::default()));
        Ok(())
    }

    /// If no bucket was started.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        let (_, tree) = self.open.as_mut().expect("a pair belongs to a bucket");
        tree.put(&mut self.file, &mut self.next_page, 0, key, value)
    }

    /// Writes the remaining pages except the first two.
    pub fn complete(mut self) -> Result<(W, Head), WriteError> {
        self.close_bucket()?;
        let mut root = Tree::default();
        for (name, page) in &self.buckets {
            let mut value = [0; BUCKET_SIZE_BYTES + HEADER_SIZE_BYTES];
            value[..8].copy_from_slice(&page.to_le_bytes());
            // An empty bucket has no page of its own: its value contains an empty leaf page.
            let inside = Header { page: 0, flags: LEAF, count: 0, overflow: 0 };
            value[BUCKET_SIZE_BYTES..].copy_from_slice(&inside.to_bytes());
            let length = if *page == 0 { value.len() } else { BUCKET_SIZE_BYTES };
            root.put(&mut self.file, &mut self.next_page, IS_BUCKET, name, &value[..length])?;
        }
        let mut root_page = root.finish(&mut self.file, &mut self.next_page)?;
        if root_page == 0 {
            root_page = write_page(&mut self.file, &mut self.next_page, LEAF, 0, &[])?;
        }
        Ok((self.file, Head { root_page, end: self.next_page }))
    }

    fn close_bucket(&mut self) -> Result<(), WriteError> {
        if let Some((name, tree)) = self.open.take() {
            let root = tree.finish(&mut self.file, &mut self.next_page)?;
            self.buckets.insert(name, root);
        }
        Ok(())
    }
}

/// The unfinished pages of one bucket's tree.
#[derive(Default)]
struct Tree {
    leaf: Leaf,
    /// One per level, from the leaves upwards. An element is a page with its first key.
    branches: Vec<Branch>,
    last_key: Vec<u8>,
}

#[derive(Default)]
struct Leaf {
    /// Flags, key length, value length.
    elements: Vec<(u32, usize, usize)>,
    /// Concatenated keys and values.
    data: Vec<u8>,
    first_key: Vec<u8>,
}

#[derive(Default)]
struct Branch {
    elements: Vec<(Vec<u8>, u64)>,
    size_bytes: usize,
}

impl Tree {
    fn put(
        &mut self,
        file: &mut impl Write,
        next_page: &mut u64,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        check_key(key)?;
        if value.len() > VALUE_SIZE_BYTES_MAX {
            return Err(WriteError::ValueSize { size_bytes: value.len() });
        }
        // Keys are not empty, so the first key is greater than the empty `last_key`.
        if *key <= *self.last_key {
            return Err(WriteError::Order { key: key.to_vec() });
        }
        let room = HEADER_SIZE_BYTES
            + (self.leaf.elements.len() + 1) * ELEMENT_SIZE_BYTES
            + self.leaf.data.len()
            + key.len()
            + value.len();
        if room > PAGE_SIZE_BYTES {
            self.flush_leaf(file, next_page)?;
        }
        if self.leaf.elements.is_empty() {
            self.leaf.first_key = key.to_vec();
        }
        self.leaf.elements.push((flags, key.len(), value.len()));
        self.leaf.data.extend_from_slice(key);
        self.leaf.data.extend_from_slice(value);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        Ok(())
    }

    fn flush_leaf(&mut self, file: &mut impl Write, next_page: &mut u64) -> Result<(), WriteError> {
        let leaf = std::mem::take(&mut self.leaf);
        let count = leaf.elements.len();
        if count == 0 {
            return Ok(());
        }
        let mut body = Vec::with_capacity(count * ELEMENT_SIZE_BYTES + leaf.data.len());
        let mut before = 0;
        for (index, (flags, key, value)) in leaf.elements.iter().enumerate() {
            body.extend_from_slice(&flags.to_le_bytes());
            body.extend_from_slice(&narrow((count - index) * ELEMENT_SIZE_BYTES + before).to_le_bytes());
            body.extend_from_slice(&narrow(*key).to_le_bytes());
            body.extend_from_slice(&narrow(*value).to_le_bytes());
            before += key + value;
        }
        body.extend_from_slice(&leaf.data);
        let page = write_page(file, next_page, LEAF, count, &body)?;
        self.add(file, next_page, 0, leaf.first_key, page)
    }

    /// Adds a finished page to the branch above it.
    fn add(
        &mut self,
        file: &mut impl Write,
        next_page: &mut u64,
        mut level: usize,
        mut key: Vec<u8>,
        mut page: u64,
    ) -> Result<(), WriteError> {
        loop {
            if self.branches.len() == level {
                self.branches.push(Branch::default());
            }
            let branch = &mut self.branches[level];
            let size_bytes = ELEMENT_SIZE_BYTES + key.len();
            let room = HEADER_SIZE_BYTES + branch.size_bytes + size_bytes;
            // A branch has at least two elements, because otherwise the tree would never end in a single root.
            let full = room > PAGE_SIZE_BYTES && branch.elements.len() >= 2;
            let finished = full.then(|| std::mem::take(branch));
            branch.size_bytes += size_bytes;
            branch.elements.push((key, page));
            let Some(finished) = finished else { return Ok(()) };
            (key, page) = finished.write(file, next_page)?;
            level += 1;
        }
    }

    /// Writes the unfinished pages. Returns the root page, or 0 for an empty tree.
    fn finish(mut self, file: &mut impl Write, next_page: &mut u64) -> Result<u64, WriteError> {
        self.flush_leaf(file, next_page)?;
        let mut level = 0;
        while level < self.branches.len() {
            let branch = std::mem::take(&mut self.branches[level]);
            if let ([(_, only)], true) = (branch.elements.as_slice(), level + 1 == self.branches.len()) {
                return Ok(*only);
            }
            let (key, page) = branch.write(file, next_page)?;
            level += 1;
            self.add(file, next_page, level, key, page)?;
        }
        Ok(0)
    }
}

impl Branch {
    fn write(self, file: &mut impl Write, next_page: &mut u64) -> Result<(Vec<u8>, u64), WriteError> {
        let count = self.elements.len();
        let mut body = Vec::with_capacity(self.size_bytes);
        let mut before = 0;
        for (index, (key, page)) in self.elements.iter().enumerate() {
            body.extend_from_slice(&narrow((count - index) * ELEMENT_SIZE_BYTES + before).to_le_bytes());
            body.extend_from_slice(&narrow(key.len()).to_le_bytes());
            body.extend_from_slice(&page.to_le_bytes());
            before += key.len();
        }
        for (key, _) in &self.elements {
            body.extend_from_slice(key);
        }
        let page = write_page(file, next_page, BRANCH, count, &body)?;
        let first = self.elements.into_iter().next().map(|(key, _)| key).unwrap_or_default();
        Ok((first, page))
    }
}

/// Appends a page, with overflow pages if necessary.
fn write_page(
    file: &mut impl Write,
    next_page: &mut u64,
    flags: u16,
    count: usize,
    body: &[u8],
) -> Result<u64, WriteError> {
    let pages = (HEADER_SIZE_BYTES + body.len()).div_ceil(PAGE_SIZE_BYTES);
    let page = *next_page;
    let count = u16::try_from(count).expect("a page of 4096 bytes holds at most 256 elements of 16 bytes");
    let header = Header { page, flags, count, overflow: narrow(pages - 1) };
    file.write_all(&header.to_bytes())?;
    file.write_all(body)?;
    let padding = pages * PAGE_SIZE_BYTES - HEADER_SIZE_BYTES - body.len();
    file.write_all(&[0; PAGE_SIZE_BYTES][..padding])?;
    *next_page += pages as u64;
    Ok(page)
}

fn check_key(key: &[u8]) -> Result<(), WriteError> {
    match key.len() {
        1..=KEY_SIZE_BYTES_MAX => Ok(()),
        size_bytes => Err(WriteError::KeySize { size_bytes }),
    }
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("a page holds one value of less than 2 GiB, or 4096 bytes")
}
