//! Deterministic randomness and clocks: system calls of this thread get numbers from a seed and the virtual time.
//!
//! The standard library's hash maps, `rand`'s thread generator and tokio take their seeds from the C library's
//! `getrandom`, and read clocks by `clock_gettime`. This file replaces both functions. On a thread that has called
//! `seed`, they answer from the simulation; on all others they call the kernel. The standard library keeps its seed as
//! long as the thread lives, so each simulation needs a new thread.

#![allow(unsafe_code, reason = "only a symbol of the C library reaches code that asks for no generator")]

use std::cell::Cell;
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::hash::{BuildHasher as _, RandomState};

use wal::sim_disk::crash::Random;

const MONOTONIC_NS: u64 = 1_000_000 * 1_000_000_000;

thread_local! {
    static NOW_NS: Cell<Option<u64>> = const { Cell::new(None) };
    /// The wall clock's time at the start, in nanoseconds since 1970.
    static REALTIME_NS: Cell<u64> = const { Cell::new(0) };
    /// Largest error of the wall clock in seconds, and the state of the generator that draws each error.
    static WALL: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes this thread's randomness follow from the seed, and its wall clock start at `wall_s`, wrong by up to
/// `wall_wrong_s_max`.
pub(crate) fn seed(seed: u64, wall_s: u64, wall_wrong_s_max: u64) {
    // The linker would leave this file out if nothing used its symbols.
    std::hint::black_box((getrandom as *const () as usize, clock_gettime as *const () as usize));
    STATE.set(Some(seed));
    REALTIME_NS.set(wall_s * 1_000_000_000);
    WALL.set((wall_wrong_s_max, seed));
    set_now_ms(0);
}

/// The state of this thread's generator. Two runs with equal states have drawn the same number of values and created
/// the same number of hash maps.
pub(crate) fn fingerprint() -> u64 {
    RandomState::new().hash_one(STATE.get())
}

/// Sets the time that the system's clocks show on this thread. The product decides by tokio's clock; this one appears
/// only in HTTP dates and log lines.
pub(crate) fn set_now_ms(now_ms: u64) {
    NOW_NS.set(Some(now_ms * 1_000_000));
}

/// The wall clock's time for the virtual time 0.
fn wall_ns() -> u64 {
    let (wrong_s_max, state) = WALL.get();
    if wrong_s_max == 0 {
        return REALTIME_NS.get();
    }
    let mut random = Random(state);
    let wrong_s = random.below(2 * wrong_s_max + 1);
    WALL.set((wrong_s_max, random.0));
    REALTIME_NS.get() + wrong_s * 1_000_000_000 - wrong_s_max * 1_000_000_000
}

/// Replaces the C library's function of this name.
///
/// # Safety
/// `answer` must be valid for a write.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, answer: *mut libc::timespec) -> c_int {
    let Some(now_ns) = NOW_NS.get() else {
        // SAFETY: the caller guarantees what the kernel requires.
        let result: c_long = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, answer) };
        return c_int::try_from(result).unwrap_or(-1);
    };
    let now_ns = now_ns + if clock == libc::CLOCK_REALTIME { wall_ns() } else { MONOTONIC_NS };
    let time = libc::timespec {
        tv_sec: i64::try_from(now_ns / 1_000_000_000).unwrap_or(0),
        tv_nsec: i64::try_from(now_ns % 1_000_000_000).unwrap_or(0),
    };
    // SAFETY: the caller guarantees that `answer` is valid for a write.
    unsafe { answer.write(time) };
    0
}

/// Replaces the C library's function of this name.
///
/// # Safety
/// `buffer` must be valid for `size` bytes.
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn getrandom(buffer: *mut c_void, size: usize, flags: c_uint) -> isize {
    let Some(state) = STATE.get() else {
        // SAFETY: the caller guarantees what the kernel requires of the buffer.
        let written: c_long = unsafe { libc::syscall(libc::SYS_getrandom, buffer, size, flags) };
        return isize::try_from(written).unwrap_or(-1);
    };
    let mut random = Random(state);
    // SAFETY: the caller guarantees that the buffer is valid for `size` bytes. Writing zeros initializes it.
    let bytes = unsafe {
        std::ptr::write_bytes(buffer.cast::<u8>(), 0, size);
        std::slice::from_raw_parts_mut(buffer.cast::<u8>(), size)
    };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.number().to_le_bytes()[..chunk.len()]);
    }
    STATE.set(Some(random.0));
    isize::try_from(size).unwrap_or(-1)
}
