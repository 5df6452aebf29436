//! Delays the packets that leave a member, in order or reordered.
//!
//! The kernel passes the packets to a queue (NFQUEUE), which this program, started as `hold-back`, reads. It must run
//! in the member's network namespace, because queues belong to a namespace. Invariants: packets are delayed but never
//! lost. When the process ends for any reason, the kernel lets packets pass (`--queue-bypass`). The process ends when
//! its standard input closes, so none survives a killed harness. The counts are of delayed packets, and of packets
//! overtaken by a later one of the same connection.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use crate::network::Network;

/// Queue number in the member's namespace, where nothing else uses queues.
const QUEUE: u16 = 1;
const WAITING_MAX: u32 = 16_384;
/// Bytes copied from each packet; enough for addresses and ports.
const HEAD_BYTES: u16 = 128;
/// Accuracy of the delay.
const TICK: Duration = Duration::from_millis(1);

/// The delay of packets: `least_ms` plus a random part of `jitter_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Args)]
pub struct DelayOptions {
    #[arg(long)]
    pub least_ms: u64,
    #[arg(long)]
    pub jitter_ms: u64,
    /// Keep packets in order.
    #[arg(long)]
    pub in_order: bool,
    #[arg(long)]
    pub seed: u64,
}

/// Numbers of affected packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub held: u64,
    pub overtaken: u64,
}

/// Whether the kernel supports such queues. Call it inside the harness's own network namespace.
pub fn is_possible() -> bool {
    nfq::Queue::open().and_then(|mut queue| queue.bind(QUEUE)).is_ok()
}

/// The delayed packets with their release times.
struct Line<T> {
    options: DelayOptions,
    random: StdRng,
    waiting: BinaryHeap<Reverse<(Instant, u64)>>,
    packets: BTreeMap<u64, (Flow, T)>,
    /// Number of the last received packet, from 1.
    last: u64,
    latest_due: Option<Instant>,
    /// The highest released packet number of each connection.
    gone: BTreeMap<Flow, u64>,
    counts: Counts,
}

/// Addresses and ports of a connection.
type Flow = [u8; 12];

impl<T> Line<T> {
    fn new(options: DelayOptions) -> Line<T> {
        Line {
            options,
            random: StdRng::seed_from_u64(options.seed),
            waiting: BinaryHeap::new(),
            packets: BTreeMap::new(),
            last: 0,
            latest_due: None,
            gone: BTreeMap::new(),
            counts: Counts::default(),
        }
    }

    fn take(&mut self, now: Instant, flow: Flow, packet: T) {
        let late_us =
            1_000 * self.options.least_ms + self.random.random_range(0..=1_000 * self.options.jitter_ms);
        let mut due = now + Duration::from_micros(late_us);
        if self.options.in_order {
            due = self.latest_due.map_or(due, |latest| latest.max(due));
            self.latest_due = Some(due);
        }
        self.last += 1;
        self.waiting.push(Reverse((due, self.last)));
        self.packets.insert(self.last, (flow, packet));
    }

    /// The next packet that is due.
    fn next(&mut self, now: Instant) -> Option<T> {
        let Reverse((due, number)) = *self.waiting.peek()?;
        if due > now {
            return None;
        }
        self.waiting.pop();
        let (flow, packet) = self.packets.remove(&number)?;
        let gone = self.gone.entry(flow).or_default();
        self.counts.held += 1;
        self.counts.overtaken += u64::from(number < *gone);
        *gone = number.max(*gone);
        Some(packet)
    }

    /// All remaining packets, in order of arrival.
    fn rest(&mut self) -> impl Iterator<Item = T> {
        self.waiting.clear();
        std::mem::take(&mut self.packets).into_values().map(|(_, packet)| packet)
    }
}

/// Addresses and ports of a packet. For protocols without ports, the bytes in their place.
fn flow(packet: &[u8]) -> Flow {
    let mut flow = Flow::default();
    let header_bytes = packet.first().map_or(0, |first| usize::from(first & 15) * 4);
    if let (Some(addresses), Some(ports)) = (packet.get(12..20), packet.get(header_bytes..header_bytes + 4)) {
        flow[..8].copy_from_slice(addresses);
        flow[8..].copy_from_slice(ports);
    }
    flow
}

/// Runs `hold-back`: prints `ready`, delays packets until standard input closes, releases the rest, and prints the
/// counts.
pub fn hold_back(options: DelayOptions, mut say: impl FnMut(&str)) -> Result<()> {
    let mut queue = nfq::Queue::open().context("cannot open a packet queue")?;
    queue.bind(QUEUE).context("cannot bind a packet queue")?;
    queue.set_queue_max_len(QUEUE, WAITING_MAX)?;
    queue.set_fail_open(QUEUE, true)?;
    queue.set_copy_range(QUEUE, HEAD_BYTES)?;
    queue.set_nonblocking(true);
    let over = Arc::new(AtomicBool::new(false));
    let ends = over.clone();
    std::thread::spawn(move || {
        let _read = std::io::stdin().read_to_end(&mut Vec::new()); // an error also capabilities that the parent has ended
        ends.store(true, Ordering::Relaxed);
    });
    say("ready");
    let mut line = Line::new(options);
    loop {
        let is_over = over.load(Ordering::Relaxed);
        receive(&mut queue, &mut line)?;
        while let Some(packet) = line.next(Instant::now()) {
            accept(&mut queue, packet)?;
        }
        if is_over {
            // The rule has been removed, and the last queued packets have just been received.
            for packet in line.rest() {
                accept(&mut queue, packet)?;
            }
            say(&serde_json::to_string(&line.counts)?);
            return Ok(());
        }
        std::thread::sleep(TICK);
    }
}

fn receive(queue: &mut nfq::Queue, line: &mut Line<nfq::Message>) -> Result<()> {
    loop {
        match queue.recv() {
            Ok(packet) => line.take(Instant::now(), flow(packet.get_payload()), packet),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error).context("cannot read the packet queue"),
        }
    }
}

fn accept(queue: &mut nfq::Queue, mut packet: nfq::Message) -> Result<()> {
    packet.set_verdict(nfq::Verdict::Accept);
    queue.verdict(packet).context("cannot let a packet go on")
}

/// The process that delays a member's packets. Killed when this is dropped.
#[derive(Debug)]
pub struct Delayer {
    network: Network,
    member: usize,
    process: Child,
    // Closing it ends the process.
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Delayer {
    pub fn start(network: &Network, member: usize, options: DelayOptions) -> Result<Delayer> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let launcher = network.launcher(member);
        let mut command = Command::new(&launcher[0]);
        command.args(&launcher[1..]).arg(program).arg("hold-back");
        command.args(["--least-ms", &options.least_ms.to_string()]);
        command.args(["--jitter-ms", &options.jitter_ms.to_string()]);
        command.args(["--seed", &options.seed.to_string()]);
        command.args(options.in_order.then_some("--in-order"));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().context("no standard output")?);
        let input = process.stdin.take();
        let mut delayer = Delayer { network: network.clone(), member, process, input, output };
        ensure!(delayer.hear()? == "ready", "the packets of member {member} cannot be held back");
        network.queue_packets(member, QUEUE)?;
        Ok(delayer)
    }

    fn hear(&mut self) -> Result<String> {
        let mut said = String::new();
        self.output.read_line(&mut said)?;
        Ok(said.trim_end().to_owned())
    }

    /// Releases all packets and ends the process.
    pub fn finish(mut self) -> Result<Counts> {
        self.network.unqueue_packets(self.member, QUEUE)?;
        self.input = None;
        let said = self.hear()?;
        serde_json::from_str(&said)
            .with_context(|| format!("who held back the packets of member {} said {said:?}", self.member))
    }
}

impl Drop for Delayer {
    fn drop(&mut self) {
        self.input = None;
        let _killed = self.process.kill(); // fails if it has already ended
        let _status = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Counts, DelayOptions, Line, flow};

    const OPTIONS: DelayOptions = DelayOptions { least_ms: 10, jitter_ms: 50, in_order: false, seed: 1 };

    /// Sends a hundred packets of two connections, one per millisecond, and returns the released ones.
    fn passed(options: DelayOptions) -> (Vec<u64>, Counts) {
        let begin = Instant::now();
        let mut line = Line::new(options);
        let mut passed = Vec::new();
        for number in 0..200 {
            let now = begin + Duration::from_millis(number);
            if number < 100 {
                line.take(now, [u8::try_from(number % 2).unwrap(); 12], number);
            }
            while let Some(packet) = line.next(now) {
                assert!(number >= packet + options.least_ms, "{packet} was not held back");
                passed.push(packet);
            }
        }
        assert_eq!(line.rest().count(), 0);
        (passed, line.counts)
    }

    #[test]
    fn all_packets_are_delayed_and_overtaken_ones_are_counted() {
        let (mut passed, counts) = passed(OPTIONS);
        assert_eq!(counts.held, 100);
        let overtaken = |at: usize| {
            passed[..at].iter().any(|before| before % 2 == passed[at] % 2 && *before > passed[at])
        };
        let expected = (0..passed.len()).filter(|at| overtaken(*at)).count() as u64;
        assert!(expected > 20 && counts.overtaken == expected, "{counts:?}, should be {expected}");
        passed.sort_unstable();
        assert_eq!(passed, (0..100).collect::<Vec<_>>());
    }

    #[test]
    fn in_order_no_packet_is_overtaken() {
        let (passed, counts) = passed(DelayOptions { in_order: true, ..OPTIONS });
        assert_eq!(passed, (0..100).collect::<Vec<_>>());
        assert_eq!(counts, Counts { held: 100, overtaken: 0 });
    }

    #[test]
    fn at_the_end_the_remaining_packets_are_released_in_order() {
        let mut line = Line::new(OPTIONS);
        (0..10).for_each(|number| line.take(Instant::now(), [0; 12], number));
        assert_eq!(line.rest().collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn addresses_and_ports_identify_a_connection() {
        let mut packet = vec![0x46; 40];
        packet[12..20].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2]);
        packet[24..28].copy_from_slice(&[1, 2, 3, 4]);
        assert_eq!(flow(&packet), [10, 0, 0, 1, 10, 0, 0, 2, 1, 2, 3, 4]);
        assert_eq!(flow(&packet[..26]), [0; 12], "a part of a packet");
        assert_eq!(flow(&[]), [0; 12]);
    }
}
