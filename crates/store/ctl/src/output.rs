//! Writes to the standard streams. No other file does.
//!
//! Errors are ignored: if the reader of a pipe has ended, the rest of the output is dropped.

use std::io::Write;

/// Writes bytes as they are to standard output.
pub(crate) fn raw(bytes: &[u8]) {
    let mut stream = std::io::stdout().lock();
    let _ = stream.write_all(bytes).and_then(|()| stream.flush());
}

/// Writes one line to standard output.
pub(crate) fn line(text: impl AsRef<[u8]>) {
    let mut bytes = text.as_ref().to_vec();
    bytes.push(b'\n');
    raw(&bytes);
}

/// Writes one line to standard error.
pub(crate) fn error(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}
