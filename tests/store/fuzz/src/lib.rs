//! Feeds mutated inputs to every decoder that reads bytes from clients, other members or disks.
//!
//! Checked for each input: the decoder does not panic. Its memory never exceeds the target's limit for an input of this
//! length. If the decoder accepts the input and encodes the result, it accepts these bytes too, and encodes them to the
//! same bytes. Runs are repeatable: a failure prints seed and input. Not here: the decoders (targets.rs), the mutations
//! (mutate.rs).

pub mod mutate;
pub mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use peak_alloc::PeakAlloc;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use crate::targets::{Target, Verdict};

/// Counts allocations in every program that uses this crate.
#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Number of accepted inputs that are kept for further mutation, including the samples.
const CORPUS_MAX: usize = 256;
/// Largest size of a mutated input.
const INPUT_SIZE_BYTES_MAX: usize = 64 << 10;

/// Counters of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub inputs: u64,
    /// Inputs that the decoder accepted, without the samples.
    pub taken: u64,
}

/// Runs one target until the time or the number of inputs is reached. No other thread may allocate memory meanwhile,
/// because allocations are counted for the whole process.
pub fn run(target: &Target, seed: u64, time: Duration, inputs_max: u64) -> Result<Tally> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut corpus = (target.samples)();
    ensure!(!corpus.is_empty(), "{} has no samples", target.name);
    // Decode a sample first, so that tables created on first use do not count as memory of an input.
    drop(catch_unwind(AssertUnwindSafe(|| target.decoder.read(&corpus[0]))));
    let mut verdicts = corpus.iter().map(|sample| check(target, seed, sample)).collect::<Result<Vec<_>>>()?;
    verdicts.retain(|verdict| *verdict != Verdict::Refused);
    ensure!(!verdicts.is_empty(), "{}: every sample is refused, {}", target.name, shown(&corpus[0]));
    let samples = corpus.len();
    let mut tally = Tally::default();
    let begin = Instant::now();
    while begin.elapsed() < time && tally.inputs < inputs_max {
        // Read the clock only after every 32 inputs.
        for _ in 0..32 {
            let at = random.random_range(0..corpus.len());
            let other = random.random_range(0..corpus.len());
            let mut input = mutate::changed(&mut random, &corpus[at], &corpus[other], target.is_text);
            input.truncate(INPUT_SIZE_BYTES_MAX);
            if let Some(repair) = target.repair
                && random.random_bool(0.8)
            {
                repair(&mut input);
            }
            tally.inputs += 1;
            if check(target, seed, &input)? != Verdict::Refused {
                tally.taken += 1;
                if corpus.len() < CORPUS_MAX {
                    corpus.push(input);
                } else {
                    // Replace a mutated input, never a sample.
                    let at = random.random_range(samples.min(CORPUS_MAX - 1)..CORPUS_MAX);
                    corpus[at] = input;
                }
            }
        }
    }
    Ok(tally)
}

/// Checks the rules for one input.
pub fn check(target: &Target, seed: u64, input: &[u8]) -> Result<Verdict> {
    let context =
        || format!("{} (seed {seed}), input of {} bytes: {}", target.name, input.len(), shown(input));
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    let verdict = catch_unwind(AssertUnwindSafe(|| target.decoder.read(input)));
    let allocated = ALLOCATOR.peak_usage().saturating_sub(before);
    let Ok(verdict) = verdict else { bail!("panicked: {}", context()) };
    let allowed = target.allocation_bytes + input.len().saturating_mul(target.allocation_factor);
    ensure!(allocated <= allowed, "holds {allocated} bytes of {allowed} that are allowed: {}", context());
    if let Verdict::Encoded(encoded) = &verdict {
        let again = catch_unwind(AssertUnwindSafe(|| target.decoder.read(encoded)));
        let Ok(again) = again else {
            bail!("panicked on its own encoding {}: {}", shown(encoded), context())
        };
        ensure!(again == verdict, "encoded as {}, which is read as {again:?}: {}", shown(encoded), context());
    }
    Ok(verdict)
}

/// The input as it can be copied into a test: as text if possible, otherwise in hexadecimal.
fn shown(input: &[u8]) -> String {
    match std::str::from_utf8(input) {
        Ok(text) if !text.contains(|character: char| character.is_control()) => format!("{text:?}"),
        _ => input.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}
