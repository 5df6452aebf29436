//! What lies between two members in a run with weather: distance, a narrow link with a deep queue, a proxy, a
//! firewall.
//!
//! Each connection between members passes a relay on the host that opened it.
//! Invariant: a relay never loses or reorders bytes; it delays them or ends the connection.
//! Not here: lost and held messages (links.rs), when the weather changes (weather.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use replica::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpStream;

use crate::member::host;
use crate::plan::Break;
use crate::weather::Weather;
use crate::workload::now_ns;

const PACKET_SIZE_BYTES: usize = 4_096;
/// Packets of one connection that a narrow link's queue takes in each direction.
const QUEUE_PACKETS_MAX: usize = 128;
/// Pause before a packet that a firewall has dropped is sent again.
const RETRANSMISSION: Duration = Duration::from_millis(500);

pub(crate) struct Wires {
    one_way: Duration,
    passes_half_close: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Bytes per second, by machine.
    rates: BTreeMap<usize, u64>,
    /// When the queue of a narrow link is empty, by machine and whether it leads to that machine.
    empty_at: BTreeMap<(usize, bool), Duration>,
    /// Cancelled to end the connections of a machine.
    resets: BTreeMap<usize, CancellationToken>,
    closed_ports: BTreeSet<(usize, u16)>,
    /// By the machine that opens a connection and the one that accepts it.
    firewall: BTreeMap<(usize, usize), Break>,
}

fn now() -> Duration {
    Duration::from_nanos(now_ns())
}

impl Wires {
    pub(crate) fn new(weather: &Weather) -> Arc<Wires> {
        let one_way = Duration::from_millis(weather.round_trip_ms / 2);
        Arc::new(Wires { one_way, passes_half_close: weather.passes_half_close, state: Mutex::default() })
    }

    pub(crate) fn set_rates(&self, rates: BTreeMap<usize, u64>) {
        self.state.lock().rates = rates;
    }

    pub(crate) fn set_firewall(&self, firewall: BTreeMap<(usize, usize), Break>) {
        self.state.lock().firewall = firewall;
    }

    pub(crate) fn firewall(&self, from: usize, to: usize) -> Option<Break> {
        self.state.lock().firewall.get(&(from, to)).copied()
    }

    /// Waits until a packet passes on a connection that `from` has opened.
    async fn pass_firewall(&self, (from, to): (usize, usize)) -> io::Result<()> {
        loop {
            match self.firewall(from, to) {
                None => return Ok(()),
                Some(Break::PortRefuses) => return Err(io::ErrorKind::ConnectionRefused.into()),
                Some(Break::PortDrops | Break::Loses) => sleep(RETRANSMISSION).await,
            }
        }
    }

    /// Ends all connections of the machine to and from other members.
    pub(crate) fn reset(&self, machine: usize) {
        self.state.lock().resets.remove(&machine).iter().for_each(CancellationToken::cancel);
    }

    /// Refuses connections to these ports of the machine, and to no others.
    pub(crate) fn close_ports(&self, machine: usize, ports: impl Iterator<Item = u16>) {
        let closed = &mut self.state.lock().closed_ports;
        closed.retain(|(other, _)| *other != machine);
        closed.extend(ports.map(|port| (machine, port)));
    }

    pub(crate) async fn connect(self: Arc<Wires>, from: usize, name: &str, port: u16) -> io::Result<Stream> {
        let to = (0..64).find(|number| host(*number) == name).ok_or(io::ErrorKind::NotFound)?;
        sleep((self.arrival(from, to, 0) + self.one_way).saturating_sub(now())).await;
        self.pass_firewall((from, to)).await?;
        if self.state.lock().closed_ports.contains(&(to, port)) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (far_reading, far_writing) = tokio::io::split(TcpStream::connect((name, port)).await?);
        let (stream, near) = tokio::io::duplex(4 * PACKET_SIZE_BYTES);
        let (reading, writing) = tokio::io::split(near);
        let [one, other] =
            [from, to].map(|machine| self.state.lock().resets.entry(machine).or_default().clone());
        tokio::spawn(async move {
            let there = self.carry((from, to), from, to, reading, far_writing);
            let back = self.carry((from, to), to, from, far_reading, writing);
            tokio::select! {
                _ = async { tokio::try_join!(there, back) } => {}
                () = one.cancelled() => {}
                () = other.cancelled() => {}
            }
        });
        Ok(Stream::new(stream))
    }

    /// When a packet that is sent now arrives. All connections of a machine share its narrow link.
    fn arrival(&self, from: usize, to: usize, size_bytes: usize) -> Duration {
        let (mut state, mut at) = (self.state.lock(), now());
        for (machine, is_inward) in [(from, false), (to, true)] {
            let Some(rate) = state.rates.get(&machine).copied() else { continue };
            let empty_at = state.empty_at.entry((machine, is_inward)).or_default();
            at = at.max(*empty_at) + Duration::from_secs_f64(size_bytes as f64 / rate as f64);
            *empty_at = at;
        }
        at + self.one_way
    }

    /// One direction. An error ends both.
    async fn carry(
        &self,
        opened: (usize, usize),
        from: usize,
        to: usize,
        mut reading: impl AsyncRead + Unpin,
        mut writing: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(QUEUE_PACKETS_MAX);
        let taking = async move {
            while let Ok(place) = queue.reserve().await {
                let mut packet = Vec::with_capacity(PACKET_SIZE_BYTES);
                if reading.read_buf(&mut packet).await.unwrap_or(0) == 0 {
                    break;
                }
                place.send((self.arrival(from, to, packet.len()), packet));
            }
            io::Result::Ok(())
        };
        let giving = async {
            while let Some((at, packet)) = queued.recv().await {
                if at > now() {
                    sleep(at - now()).await;
                }
                self.pass_firewall(opened).await?;
                writing.write_all(&packet).await?;
            }
            self.pass_firewall(opened).await?;
            if self.passes_half_close {
                writing.shutdown().await
            } else {
                Err(io::ErrorKind::BrokenPipe.into())
            }
        };
        tokio::try_join!(taking, giving).map(drop)
    }
}
