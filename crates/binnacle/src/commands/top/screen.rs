//! The terminal while `top` fills it: another screen without a cursor, and keys that arrive one by one.
//!
//! Invariant: when a `Screen` is dropped, the terminal is as it was. Ctrl-C stays a signal.

use std::fmt::Write as _;
use std::io::{Stdout, Write as _};

use anyhow::{Context as _, Result};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use supervise::Task;
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Size if the terminal does not tell one.
const SIZE_DEFAULT: (usize, usize) = (80, 24);
const PAGE: isize = 10;

/// Columns and rows.
pub(crate) type Size = (usize, usize);

pub(crate) struct Screen {
    output: Stdout,
    before: Termios,
}

impl Screen {
    pub(crate) fn open() -> Result<Screen> {
        let output = std::io::stdout();
        let before = tcgetattr(&output).context("cannot read the terminal's modes")?;
        let mut modes = before.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        // Ctrl-Z would leave the shell on the other screen.
        modes.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(&output, OptionalActions::Now, &modes).context("cannot set the terminal's modes")?;
        write(&output, "\x1b[?1049h\x1b[?25l");
        Ok(Screen { output, before })
    }

    pub(crate) fn size(&self) -> Size {
        match tcgetwinsize(&self.output) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col.into(), size.ws_row.into()),
            _ => SIZE_DEFAULT,
        }
    }

    /// Replaces what is shown. One write, so that no half of a frame is seen.
    pub(crate) fn show(&self, lines: &[String]) {
        let mut frame = "\x1b[H".to_owned();
        for (number, line) in lines.iter().enumerate() {
            let _ = write!(frame, "{}{line}\x1b[K", if number > 0 { "\r\n" } else { "" });
        }
        frame.push_str("\x1b[J");
        write(&self.output, &frame);
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write(&self.output, "\x1b[?25h\x1b[?1049l");
        let _ = tcsetattr(&self.output, OptionalActions::Now, &self.before);
    }
}

/// A terminal that is gone takes no text; the signal that tells it ends the program.
fn write(mut output: &Stdout, text: &str) {
    let _ = output.write_all(text.as_bytes()).and_then(|()| output.flush());
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    Quit,
    /// Up or down in the list of pods.
    Move(isize),
}

/// The keys that have a meaning, as they are pressed.
pub(crate) fn keys() -> (mpsc::Receiver<Key>, Task<()>) {
    let (sender, receiver) = mpsc::channel(16);
    let reading = Task::spawn("keys", async move {
        let (mut stdin, mut bytes) = (tokio::io::stdin(), [0; 32]);
        loop {
            let Ok(count @ 1..) = stdin.read(&mut bytes).await else { return };
            let read = bytes.get(..count).unwrap_or_default();
            // A sequence arrives whole; keys that are held down arrive several at a time.
            let size = if read.starts_with(b"\x1b") { count } else { 1 };
            for key in read.chunks(size).filter_map(meaning) {
                if sender.send(key).await.is_err() {
                    return;
                }
            }
        }
    });
    (receiver, reading)
}

fn meaning(bytes: &[u8]) -> Option<Key> {
    Some(match bytes {
        b"q" | b"Q" | b"\x1b" => Key::Quit,
        b"\x1b[A" | b"\x1bOA" | b"k" => Key::Move(-1),
        b"\x1b[B" | b"\x1bOB" | b"j" => Key::Move(1),
        b"\x1b[5~" => Key::Move(-PAGE),
        b"\x1b[6~" | b" " => Key::Move(PAGE),
        b"\x1b[H" | b"g" => Key::Move(isize::MIN),
        b"\x1b[F" | b"G" => Key::Move(isize::MAX),
        _ => return None,
    })
}

/// Tells when the terminal has another size.
pub(crate) fn resized() -> Result<Signal> {
    signal(SignalKind::window_change()).context("cannot watch for SIGWINCH")
}
