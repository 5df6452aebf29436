//! Terminal output: shell-quoted commands and readable addresses.

// Only for the crates of this workspace.
#![doc(hidden)]

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// Prints one line to standard output. Errors are ignored, so that a closed pipe (`binnacle up | head`) does not stop
/// the program.
pub fn say(text: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

/// Users' text for a terminal: characters that would move the cursor, change modes or reorder a line are written as
/// JSON escapes them.
pub fn printable(text: &str) -> Cow<'_, str> {
    let acts = |letter: char| {
        letter.is_control() || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    if !text.contains(acts) {
        return Cow::Borrowed(text);
    }
    let shown = |letter: char| match acts(letter) {
        true => format!("\\u{:04x}", u32::from(letter)),
        false => letter.to_string(),
    };
    Cow::Owned(text.chars().map(shown).collect())
}

/// Like `printable`, for a text whose line breaks are the program's own.
pub fn printable_lines(text: &str) -> String {
    text.split('\n').map(printable).collect::<Vec<_>>().join("\n")
}

/// Lines with aligned columns. The cells are users' text.
pub fn table<const N: usize>(titles: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| printable(&cell).into_owned()));
    let rows: Vec<[String; N]> = [titles.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(|column| if column + 1 == N { 0 } else { width(column) });
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Quotes a word for a POSIX shell.
pub fn quoted(word: &str) -> Cow<'_, str> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+%".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return Cow::Borrowed(word);
    }
    Cow::Owned(format!("'{}'", word.replace('\'', r"'\''")))
}

pub fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy()).into_owned()
}

/// The command that starts this program from any folder: its name if it is on the `PATH`, else its path.
pub fn program() -> String {
    let by_path = std::env::args_os().next().is_some_and(|name| name.as_encoded_bytes().contains(&b'/'));
    match std::env::current_exe() {
        Ok(path) if by_path => quoted_path(&path),
        _ => "binnacle".to_owned(),
    }
}

/// A listener's address for local clients: `localhost:6443` rather than `127.0.0.1:6443` or `0.0.0.0:6443`.
pub fn by_name(address: SocketAddr) -> String {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_loopback() || ip.is_unspecified() => format!("localhost:{}", address.port()),
        _ => reachable(address).to_string(),
    }
}

/// The address that local clients connect to. A listener on all addresses is reached through loopback.
pub fn reachable(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (std::net::Ipv4Addr::LOCALHOST, address.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (std::net::Ipv6Addr::LOCALHOST, address.port()).into(),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_in_a_terminal() {
        assert_eq!(printable("é☸ a\\b"), "é☸ a\\b");
        assert_eq!(printable("\x1b[2J\r\n\u{9b}\u{202e}"), r"\u001b[2J\u000d\u000a\u009b\u202e");
        assert_eq!(printable_lines("a\x07\nb\n"), "a\\u0007\nb\n");
    }

    #[test]
    fn a_shell_reads_quoted_words_unchanged() {
        for word in ["a b", "it's", "$HOME", "a;b", "", "~/x", "plain-1.2/x", "new\nline"] {
            let line = format!("printf %s {}", quoted(word));
            let output = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), word);
        }
    }

    #[test]
    fn local_addresses_are_printed_as_localhost() {
        let table = [
            ("127.0.0.1:6443", "localhost:6443"),
            ("0.0.0.0:1", "localhost:1"),
            ("[::]:1", "[::1]:1"),
            ("192.0.2.1:1", "192.0.2.1:1"),
        ];
        for (address, name) in table {
            assert_eq!(by_name(address.parse().unwrap()), name);
        }
    }
}
