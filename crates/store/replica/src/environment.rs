//! A member's environment: disk, network and threads. A deterministic simulation replaces it.
//!
//! Invariants: no other file of this crate opens files, sockets or threads, directly or through tokio; blocking work
//! goes through `Environment::blocking`. Time is tokio's, which a simulation controls. Randomness comes from the
//! operating system through `rand`, where a simulation inserts its own.
//! Not here: bytes of any format.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use listener::{Acceptor, KeepAlive, SocketPurpose};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::task::JoinError;
use wal::{Disk, DiskFile};
use wire::SocketFile;

use crate::planted::{self, Bug};

/// Cheap to clone.
#[derive(Clone)]
pub struct Environment {
    pub disk: Arc<dyn Disk>,
    pub network: Arc<dyn Network>,
    pub threads: Threads,
}

/// Where a member runs blocking work.
#[derive(Clone)]
pub enum Threads {
    /// The log and the state file have their own threads; the rest runs on tokio's blocking pool.
    System,
    /// All work runs as tasks of the caller's runtime, one step at a time. Before each batch of the log, of the
    /// state file and of applied entries, the simulated disk waits for this latency.
    Tasks(Latency),
}

pub type Latency = Arc<dyn Fn() -> Duration + Send + Sync>;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Connections to and from other members.
pub trait Network: Send + Sync {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Stream>>;
    /// Fails with `AddrInUse` if another process listens there.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
    /// `false` in a simulation of a build that has only gRPC streams.
    fn has_direct_streams(&self) -> bool {
        true
    }
}

pub trait Listener: Send {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;
}

impl Environment {
    /// The operating system's disk, network and threads.
    pub fn system() -> Environment {
        Environment {
            disk: Arc::new(wal::RealDisk::new()),
            network: Arc::new(SystemNetwork { shares_ports: false }),
            threads: Threads::System,
        }
    }

    /// Lets other processes listen on the same ports.
    pub fn share_ports(&mut self) {
        if self.has_sockets() {
            self.network = Arc::new(SystemNetwork { shares_ports: true });
        }
    }

    /// `false` in a simulation, whose clients do not use the system's sockets.
    pub fn has_sockets(&self) -> bool {
        matches!(self.threads, Threads::System)
    }

    /// In a simulation, takes as long as an access to its disk.
    pub(crate) async fn simulate_access(&self) {
        if let Threads::Tasks(latency) = &self.threads
            && !latency().is_zero()
        {
            tokio::time::sleep(latency()).await;
        }
    }

    /// Runs blocking work; if there are threads, the caller's runtime continues meanwhile.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match &self.threads {
            Threads::System => tokio::task::spawn_blocking(work).await,
            Threads::Tasks(_) => Ok(work()),
        }
    }
}

impl Default for Environment {
    fn default() -> Environment {
        Environment::system()
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.threads {
            Threads::System => "Environment of the system",
            Threads::Tasks(_) => "Environment without threads",
        })
    }
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection over any transport.
pub struct Stream(Box<dyn Io>);

impl Stream {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Stream {
        Stream(Box::new(stream))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

struct SystemNetwork {
    shares_ports: bool,
}

/// Limit of connections that wait to be accepted.
const BACKLOG: u32 = 1024;

impl Network for SystemNetwork {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let socket = tokio::net::TcpStream::connect((host, port)).await?;
            socket.set_nodelay(true)?;
            Ok(Stream::new(socket))
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            Ok(Box::new(listen_tcp(address, self.shares_ports, BACKLOG)?) as Box<dyn Listener>)
        })
    }
}

/// Listens on a port. As in Go, `0.0.0.0` and `[::]` both mean all IPv4 and IPv6 addresses of the machine.
pub fn listen_tcp(address: SocketAddr, shares_ports: bool, backlog: u32) -> io::Result<TcpListener> {
    listener::bind(address, shares_ports, backlog)
}

impl Listener for tokio::net::TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let acceptor = Acceptor { purpose: SocketPurpose::Peer, keepalive: KeepAlive::ETCD };
            let (socket, peer) = acceptor.accept(self).await;
            Ok((Stream::new(socket), peer))
        })
    }
}

/// Socket files connect members on one machine; a simulation has none.
pub(crate) async fn connect_file(path: &str) -> io::Result<Stream> {
    Ok(Stream::new(tokio::net::UnixStream::connect(path).await?))
}

pub(crate) async fn listen_file(path: &Path) -> io::Result<Box<dyn Listener>> {
    Ok(Box::new(SocketFile::bind(path).await?))
}

impl Listener for SocketFile {
    /// The address is a placeholder: clients of a socket file have none.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let stream = SocketFile::accept(self).await?;
            Ok((Stream::new(stream), SocketAddr::from(([0, 0, 0, 0], 0))))
        })
    }
}

/// Returns an error if this cannot be determined: a file that cannot be opened may still exist.
pub(crate) fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.open(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads a small file. `None`: there is none.
pub(crate) fn read_whole(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.size_bytes()?).map_err(io::Error::other)?];
    read_full(&*file, &mut bytes, 0)?;
    Ok(Some(bytes))
}

/// Atomically and durably replaces the content of a small file.
pub(crate) fn write_whole(disk: &dyn Disk, directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.new"));
    remove(disk, &temporary)?;
    let file = disk.create(&temporary)?;
    write_full(&*file, bytes, 0)?;
    if !planted::is(Bug::SmallFileNotSynced) {
        file.sync_data()?;
    }
    disk.rename(&temporary, &directory.join(name))?;
    if planted::is(Bug::SmallFileNameNotSynced) {
        return Ok(());
    }
    disk.sync_directory(directory)
}

/// A missing file is not an error.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Pages of the state file are synced in portions of about this size. With 1 MiB, so many syncs delayed the log that
/// the p99 of 64 busy clients doubled.
pub(crate) const PORTION_SIZE_BYTES: usize = 4 << 20;

/// The pages of the state file, for redb.
#[derive(Clone)]
pub(crate) struct Pages {
    file: Arc<dyn DiskFile>,
    is_cut_off: Arc<AtomicBool>,
    unsynced_size_bytes: Arc<AtomicUsize>,
    /// The creator of the file syncs it once, at the end.
    is_synced_later: bool,
}

impl Pages {
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> Pages {
        Pages {
            file,
            is_cut_off: Arc::default(),
            unsynced_size_bytes: Arc::default(),
            is_synced_later: false,
        }
    }

    /// For a file that nobody reads before its creator has synced and renamed it.
    pub(crate) fn unsynced(file: Arc<dyn DiskFile>) -> Pages {
        Pages { is_synced_later: true, ..Pages::new(file) }
    }

    /// From now on, redb's calls fail and the file does not change.
    pub(crate) fn cut_off(&self) {
        self.is_cut_off.store(true, Ordering::Relaxed);
    }

    /// Syncs if a portion was written since the last sync. The log may be on the same disk, and waits less behind
    /// several small syncs than behind a large one. Call this between transactions: redb writes the pages of a large
    /// one twice, and ignores the errors of some calls of `write`.
    pub(crate) fn sync_portion(&self) -> io::Result<()> {
        if self.unsynced_size_bytes.load(Ordering::Relaxed) < PORTION_SIZE_BYTES {
            return Ok(());
        }
        // redb does not learn of a failure, and would commit over the lost pages when it closes the file.
        redb::StorageBackend::sync_data(self).inspect_err(|_| self.cut_off())
    }

    fn file(&self) -> io::Result<&dyn DiskFile> {
        match self.is_cut_off.load(Ordering::Relaxed) {
            true => Err(io::Error::other("the state file was replaced, or its sync failed")),
            false => Ok(&*self.file),
        }
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pages")
    }
}

impl redb::StorageBackend for Pages {
    fn len(&self) -> io::Result<u64> {
        self.file()?.size_bytes()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_full(self.file()?, out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file()?.set_size_bytes(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.unsynced_size_bytes.store(0, Ordering::Relaxed);
        if self.is_synced_later { Ok(()) } else { self.file()?.sync_data() }
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.unsynced_size_bytes.fetch_add(data.len(), Ordering::Relaxed);
        write_full(self.file()?, data, offset)
    }
}

fn read_full(file: &dyn DiskFile, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, offset) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(size) => {
                buffer = buffer.get_mut(size..).unwrap_or_default();
                offset += size as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(crate) fn write_full(file: &dyn DiskFile, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write_at(bytes, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(size) => {
                bytes = bytes.get(size..).unwrap_or_default();
                offset += size as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
