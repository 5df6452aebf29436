//! Reads input from a terminal or from standard input.
//!
//! A password is not shown while it is typed. The terminal settings are restored afterwards, also after Ctrl-C. Not
//! here: the lines of `watch -i`, which are read concurrently (watch.rs).

use std::{
    fs::File,
    io::{IsTerminal, Read, Write},
};

use rustix::{
    process::{Signal, getpid, kill_process},
    termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr},
};

use crate::{failure::Failure, output};

/// Reads one line without its line ending. At the end of the input, an incomplete or empty line is accepted.
pub(crate) fn line() -> Result<String, Failure> {
    Ok(read()?.trim_end_matches(['\n', '\r']).to_owned())
}

/// Reads one complete line. The end of the input is an error.
pub(crate) fn whole_line() -> Result<String, Failure> {
    let text = read()?;
    text.strip_suffix('\n').map(str::to_owned).ok_or_else(|| Failure::input("EOF"))
}

fn read() -> Result<String, Failure> {
    let mut text = String::new();
    std::io::stdin().read_line(&mut text).map_err(Failure::arguments)?;
    Ok(text)
}

/// Asks for a password.
pub(crate) fn secret(question: &str) -> Result<String, Failure> {
    if !std::io::stdin().is_terminal() {
        output::raw(question.as_bytes());
        return line();
    }
    let failed = |error: std::io::Error| Failure::arguments(format!("failed to ask password: {error}"));
    match on_terminal(question).map_err(failed)? {
        Input::Text(text) => Ok(text),
        Input::End => Err(Failure::arguments("failed to ask password: EOF")),
        Input::Interrupt => {
            // Raise SIGINT, so that a shell sees the interrupt.
            let _ = kill_process(getpid(), Signal::INT);
            Err(Failure::silent(INTERRUPTED))
        }
    }
}

/// The exit code that shells report after SIGINT.
const INTERRUPTED: u8 = 130;
const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const CTRL_H: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const DELETE: u8 = 0x7f;

#[derive(Debug, PartialEq, Eq)]
enum Input {
    Text(String),
    /// The input has ended.
    End,
    Interrupt,
}

fn on_terminal(question: &str) -> std::io::Result<Input> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    // Disable echo before the question, so that early input is not shown.
    let echo_off = EchoOff::new(&terminal)?;
    (&terminal).write_all(question.as_bytes())?;
    #[expect(clippy::unbuffered_bytes, reason = "what is typed behind the line is for the next who asks")]
    let input = read_keys((&terminal).bytes());
    drop(echo_off);
    terminal.write_all(b"\n")?;
    input
}

/// Disables echo and line editing. Ctrl-C is read as a key, so the settings are restored before the program ends.
struct EchoOff<'a> {
    terminal: &'a File,
    before: Termios,
}

impl EchoOff<'_> {
    fn new(terminal: &File) -> std::io::Result<EchoOff<'_>> {
        let before = tcgetattr(terminal)?;
        let mut echo_off = before.clone();
        echo_off.local_modes &=
            !(LocalModes::ECHO | LocalModes::ECHONL | LocalModes::ICANON | LocalModes::ISIG);
        echo_off.special_codes[SpecialCodeIndex::VMIN] = 1;
        echo_off.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(terminal, OptionalActions::Now, &echo_off)?;
        Ok(EchoOff { terminal, before })
    }
}

impl Drop for EchoOff<'_> {
    fn drop(&mut self) {
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.before); // it may be gone
    }
}

/// Reads one line and handles the editing keys.
fn read_keys(keys: impl Iterator<Item = std::io::Result<u8>>) -> std::io::Result<Input> {
    let mut text = Vec::new();
    for key in keys {
        match key? {
            b'\n' | b'\r' => return Ok(Input::Text(String::from_utf8_lossy(&text).into_owned())),
            CTRL_C => return Ok(Input::Interrupt),
            CTRL_D if text.is_empty() => return Ok(Input::End),
            CTRL_D => {}
            CTRL_U => text.clear(),
            // Removes a whole character, which may have several bytes.
            CTRL_H | DELETE => while text.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            other => text.push(other),
        }
    }
    Ok(Input::End)
}

#[cfg(test)]
mod tests {
    use super::{Input, read_keys};

    #[test]
    fn editing_keys_work_while_a_password_is_typed() {
        let text = |text: &str| Input::Text(text.to_owned());
        for (keys, wanted) in [
            ("secret\nmore", text("secret")),
            ("\r", text("")),
            ("s\u{e4}\u{7f}ecrex\u{8}t\n", text("secret")),
            ("\u{7f}\u{7f}a\n", text("a")),
            ("wrong\u{15}right\n", text("right")),
            ("half\u{4} and half\n", text("half and half")),
            ("half\u{3}", Input::Interrupt),
            ("\u{4}", Input::End),
            ("cut off", Input::End),
        ] {
            assert_eq!(read_keys(keys.bytes().map(Ok)).unwrap(), wanted, "{keys:?}");
        }
    }
}
