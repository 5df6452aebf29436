//! A cluster of one system: its processes, ports and directories.
//!
//! Invariants: both systems get the same flags, and none that weakens durability. Members listen only on free loopback
//! ports. Dropping a `Cluster` kills its processes, waits for them, and removes their data. Not here: load.

use std::fs::File;
use std::future::poll_fn;
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use tempfile::TempDir;
use wire::etcdserverpb::RangeRequest;
use wire::{Client, Transport};

use crate::http2::Connection;
use crate::machine;
use crate::process::{Process, command};
use crate::requests::Load;

/// A member may have to receive gigabytes first.
const READY_WITHIN: Duration = Duration::from_secs(300);
const READY_POLL: Duration = Duration::from_millis(20);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// A program with etcd's flags and API.
#[derive(Clone)]
pub(crate) struct System {
    pub(crate) name: &'static str,
    pub(crate) program: PathBuf,
    /// Arguments before the flags.
    pub(crate) arguments: &'static [&'static str],
    /// First line of `--version`.
    pub(crate) version: String,
    /// Whether the members write a continuous backup, to a folder beside their data.
    pub(crate) has_backup: bool,
    /// Flags for the program, in addition to its addresses and folders.
    pub(crate) flags: Vec<String>,
}

impl System {
    /// Checks the program and reads its version. It must be the server itself, not a script that starts it, because CPU
    /// time and memory are read per process.
    pub(crate) fn find(
        name: &'static str,
        program: &Path,
        arguments: &'static [&'static str],
    ) -> anyhow::Result<System> {
        let mut magic = [0; 4];
        File::open(program)
            .and_then(|mut file| file.read_exact(&mut magic))
            .with_context(|| format!("{name}: cannot read the program {}", program.display()))?;
        ensure!(
            magic == *b"\x7fELF",
            "{name}: {} is a script; give the program that it starts, because CPU and memory are counted per process",
            program.display()
        );
        let output = command(program)
            .args(arguments)
            .arg("--version")
            .output()
            .with_context(|| format!("{name}: cannot run {}", program.display()))?;
        ensure!(output.status.success(), "{name}: {} --version: {}", program.display(), output.status);
        let text = String::from_utf8_lossy(&output.stdout);
        let Some(version) = text.lines().next().map(str::to_owned) else {
            bail!("{name}: {} {} --version says nothing", program.display(), arguments.join(" "));
        };
        Ok(System {
            has_backup: false,
            flags: Vec::new(),
            name,
            program: program.to_owned(),
            arguments,
            version,
        })
    }
}

pub(crate) struct Cluster {
    // Fields are dropped in this order: first the processes, then their files.
    members: Vec<Member>,
    directory: TempDir,
}

struct Member {
    process: Process,
    launch: Launch,
    client_address: SocketAddr,
    /// Killed on purpose.
    is_stopped: bool,
}

/// How a member is started, the first time and after a crash.
struct Launch {
    program: PathBuf,
    arguments: Vec<String>,
    data: PathBuf,
    log: PathBuf,
    /// Holds `data` after `Cluster::set_apart`.
    apart: Option<TempDir>,
}

impl Launch {
    fn start(&self) -> anyhow::Result<Process> {
        let mut command = match self.apart {
            None => command(&self.program),
            Some(_) => {
                let mut chrt = command(Path::new("chrt"));
                chrt.args(["--idle", "0"]).arg(&self.program);
                chrt
            }
        };
        command.args(&self.arguments).arg("--data-dir").arg(&self.data);
        Process::start(command, self.log.clone())
    }
}

fn directory_in(parent: &Path) -> anyhow::Result<TempDir> {
    let directory = tempfile::Builder::new().prefix("bench-").tempdir_in(parent);
    directory.with_context(|| format!("making a data directory in {}", parent.display()))
}

impl Cluster {
    /// Starts `members` fresh members below `data` and waits until each of them answers a linearizable read.
    pub(crate) async fn start(system: &System, members: usize, data: &Path) -> anyhow::Result<Cluster> {
        let directory = directory_in(data)?;
        let addresses = free_addresses(members * 2)?;
        let (clients, peers) = addresses.split_at(members);
        let initial_cluster: Vec<String> =
            peers.iter().enumerate().map(|(index, peer)| format!("m{index}=http://{peer}")).collect();
        let initial_cluster = initial_cluster.join(",");

        let mut cluster = Cluster { members: Vec::with_capacity(members), directory };
        for (index, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let home = cluster.directory.path();
            let flags = [
                format!("--name=m{index}"),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster={initial_cluster}"),
                "--initial-cluster-state=new".to_owned(),
                "--initial-cluster-token=bench".to_owned(),
            ];
            let backup = system.has_backup.then(|| format!("--backup-to={}", home.join("backup").display()));
            let flags = flags.into_iter().chain(backup).chain(system.flags.clone());
            let launch = Launch {
                program: system.program.clone(),
                arguments: system.arguments.iter().map(|word| (*word).to_owned()).chain(flags).collect(),
                data: home.join(format!("m{index}")),
                log: home.join(format!("m{index}.log")),
                apart: None,
            };
            let process = launch.start()?;
            cluster.members.push(Member { process, launch, client_address: *client, is_stopped: false });
        }
        cluster.ready().await.with_context(|| format!("starting {members} members of {}", system.name))?;
        Ok(cluster)
    }

    /// Kills all members and starts them again. Returns the time from the start to the last member's first answer.
    pub(crate) async fn crash(&mut self) -> anyhow::Result<Duration> {
        self.members.iter_mut().for_each(|member| member.process.kill());
        let began = Instant::now();
        for member in &mut self.members {
            member.process = member.launch.start()?;
        }
        self.ready().await.context("after a crash")?;
        Ok(began.elapsed())
    }

    /// Kills a member. Its data stay.
    pub(crate) fn stop(&mut self, member: usize) {
        self.members[member].process.kill();
        self.members[member].is_stopped = true;
    }

    /// Makes a stopped member resemble one on another machine: its data move below `disk`, and it will get only CPU
    /// time that no other process wants.
    pub(crate) fn set_apart(&mut self, member: usize, disk: &Path) -> anyhow::Result<()> {
        let launch = &mut self.members[member].launch;
        let data = launch.apart.insert(directory_in(disk)?).path().join("member");
        let moved = command(Path::new("mv")).arg("--").arg(&launch.data).arg(&data).status();
        ensure!(moved.context("running mv")?.success(), "cannot move the data to {}", data.display());
        launch.data = data;
        Ok(())
    }

    /// Starts a stopped member and waits until it has caught up with the others.
    pub(crate) async fn start_again(&mut self, member: usize) -> anyhow::Result<()> {
        let member = &mut self.members[member];
        member.process = member.launch.start()?;
        member.is_stopped = false;
        self.ready().await.context("after a start")
    }

    /// A general client for each member, slower than `connect`.
    pub(crate) fn clients(&self) -> anyhow::Result<Vec<Client>> {
        self.client_addresses().map(client).collect()
    }

    /// A general client of the first member that is not stopped.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        let mut clients = self.clients()?.into_iter().zip(&self.members);
        Ok(clients.find(|(_, member)| !member.is_stopped).context("all members are stopped")?.0)
    }

    /// `count` connections for calls to `path`, spread over the members in turn.
    pub(crate) async fn connect(&self, count: usize, path: &'static str) -> anyhow::Result<Vec<Connection>> {
        let members: Vec<SocketAddr> = self.client_addresses().collect();
        connect(&members, count, path).await
    }

    /// Addresses for clients, one per member.
    pub(crate) fn client_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.members.iter().map(|member| member.client_address)
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        machine::disk_bytes(self.directory.path())
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = u32> {
        self.members.iter().map(|member| member.process.id())
    }

    /// Memory that all members have resident now.
    pub(crate) fn memory_bytes(&self) -> anyhow::Result<u64> {
        self.processes().map(machine::memory_bytes).sum()
    }

    /// CPU time of all members so far.
    pub(crate) fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.processes().map(machine::cpu_time).sum()
    }

    /// The sum of the highest resident memory of each member.
    pub(crate) fn memory_peak_bytes(&self) -> anyhow::Result<u64> {
        self.processes().map(machine::memory_peak_bytes).sum()
    }

    /// If a member has ended, returns its last log lines. Otherwise fails.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        for (index, member) in self.members.iter_mut().enumerate().filter(|(_, member)| !member.is_stopped) {
            member.process.check_running().with_context(|| format!("member m{index}"))?;
        }
        Ok(())
    }

    /// Waits until every member answers and has applied all acknowledged writes.
    pub(crate) async fn ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        for index in 0..self.members.len() {
            loop {
                self.check_running()?;
                let Err(error) = answers(self.members[index].client_address).await else { break };
                if Instant::now() > deadline {
                    let log = self.members[index].process.last_lines();
                    bail!(
                        "member m{index} does not answer within {READY_WITHIN:?}: {error:#}; it wrote: {log}"
                    );
                }
                tokio::time::sleep(READY_POLL).await;
            }
        }
        Ok(())
    }
}

/// `count` connections for calls to `path`, spread over these members in turn.
pub(crate) async fn connect(
    members: &[SocketAddr],
    count: usize,
    path: &'static str,
) -> anyhow::Result<Vec<Connection>> {
    let mut connections = Vec::with_capacity(count);
    for member in members.iter().cycle().take(count) {
        connections.push(Connection::open(*member, path).await?);
    }
    Ok(connections)
}

/// Sends a linearizable read.
async fn answers(address: SocketAddr) -> anyhow::Result<()> {
    let read = async {
        let mut connection = Connection::open(address, Load::LinearizableRange.path()).await?;
        connection.call(0, &RangeRequest { key: Bytes::from_static(b"0"), ..RangeRequest::default() });
        let mut answers = Vec::new();
        poll_fn(|context| -> Poll<anyhow::Result<()>> {
            loop {
                connection.poll_write(context)?;
                if !answers.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                if !connection.poll_read(context, &mut answers)? {
                    return Poll::Pending;
                }
            }
        })
        .await?;
        answers.into_iter().try_for_each(|answer| answer.result.map(drop)).map_err(anyhow::Error::msg)
    };
    tokio::time::timeout(Duration::from_secs(5), read).await.context("no answer within 5s")?
}

/// All are bound at the same time, so they differ. If another program takes one before the member does, the member
/// reports it, and the measurement fails.
pub(crate) fn free_addresses(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let listeners: Result<Vec<_>, _> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect();
    Ok(listeners?.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

pub(crate) fn client(address: SocketAddr) -> anyhow::Result<Client> {
    Ok(Client::new(Transport::connect(&[format!("http://{address}")], None, CONNECT_WITHIN)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_script_in_place_of_the_server_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("etcd");
        fs::write(&script, "#!/bin/sh\nexec etcd\n").unwrap();
        let error = System::find("etcd", &script, &[]).err().unwrap();
        assert!(error.to_string().contains("is a script"), "{error}");
    }

    /// `true` ignores its arguments and succeeds.
    #[test]
    fn a_program_without_a_version_is_refused() {
        let error = System::find("ours", Path::new("/bin/true"), &["store"]).err().unwrap();
        assert!(error.to_string().contains("says nothing"), "{error}");
    }

    #[test]
    pub(crate) fn free_addresses_differ() {
        let mut addresses = free_addresses(6).unwrap();
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), 6);
    }
}
