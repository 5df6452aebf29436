//! Finds the first syntax error of a JSON text and describes it like Go's scanner. Only used for texts that a parser
//! has refused.

/// What is allowed next.
#[derive(Clone, Copy)]
enum Next {
    Value,
    ValueOrEnd,
    Key,
    KeyOrEnd,
    Colon,
    /// A comma or the end of the current list or object
    Rest,
}

/// Describes the first error. A text without one is incomplete.
pub(super) fn reason(text: &[u8]) -> String {
    let mut scanner = Scanner { text, place: 0 };
    match scanner.document() {
        Ok(()) | Err(None) => "unexpected end of JSON input".to_owned(),
        Err(Some((found, context))) => format!("invalid character {} {context}", quoted(found)),
    }
}

struct Scanner<'a> {
    text: &'a [u8],
    place: usize,
}

/// `None` is the end of the text.
type Mistake = Option<(u8, String)>;

fn wrong<T>(found: u8, context: &str) -> Result<T, Mistake> {
    Err(Some((found, context.to_owned())))
}

impl Scanner<'_> {
    fn next(&mut self) -> Result<u8, Mistake> {
        let found = self.text.get(self.place).copied().ok_or(None)?;
        self.place += 1;
        Ok(found)
    }

    fn next_visible(&mut self) -> Result<u8, Mistake> {
        loop {
            let found = self.next()?;
            if !matches!(found, b' ' | b'\t' | b'\r' | b'\n') {
                return Ok(found);
            }
        }
    }

    fn document(&mut self) -> Result<(), Mistake> {
        // Expected closing brackets
        let mut open: Vec<u8> = Vec::new();
        let mut next = Next::Value;
        loop {
            if matches!(next, Next::Rest) && open.is_empty() {
                return wrong(self.next_visible()?, "after top-level value");
            }
            let found = self.next_visible()?;
            let closes = open.last() == Some(&found);
            next = match next {
                Next::ValueOrEnd | Next::KeyOrEnd | Next::Rest if closes => {
                    open.pop();
                    Next::Rest
                }
                Next::Value | Next::ValueOrEnd => match found {
                    b'{' => {
                        open.push(b'}');
                        Next::KeyOrEnd
                    }
                    b'[' => {
                        open.push(b']');
                        Next::ValueOrEnd
                    }
                    _ => {
                        self.scalar(found)?;
                        Next::Rest
                    }
                },
                Next::Key | Next::KeyOrEnd if found == b'"' => {
                    self.string()?;
                    Next::Colon
                }
                Next::Key | Next::KeyOrEnd => {
                    return wrong(found, "looking for beginning of object key string");
                }
                Next::Colon if found == b':' => Next::Value,
                Next::Colon => return wrong(found, "after object key"),
                Next::Rest if found == b',' && open.last() == Some(&b'}') => Next::Key,
                Next::Rest if found == b',' => Next::Value,
                Next::Rest if open.last() == Some(&b'}') => {
                    return wrong(found, "after object key:value pair");
                }
                Next::Rest => return wrong(found, "after array element"),
            };
        }
    }

    fn scalar(&mut self, first: u8) -> Result<(), Mistake> {
        match first {
            b'"' => self.string(),
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            b'-' | b'0'..=b'9' => self.number(first),
            other => wrong(other, "looking for beginning of value"),
        }
    }

    fn literal(&mut self, word: &str) -> Result<(), Mistake> {
        for expected in word.bytes().skip(1) {
            let found = self.next()?;
            if found != expected {
                return wrong(found, &format!("in literal {word} (expecting {})", quoted(expected)));
            }
        }
        Ok(())
    }

    fn string(&mut self) -> Result<(), Mistake> {
        loop {
            match self.next()? {
                b'"' => return Ok(()),
                b'\\' => match self.next()? {
                    b'u' => {
                        for _ in 0..4 {
                            let found = self.next()?;
                            if !found.is_ascii_hexdigit() {
                                return wrong(found, "in \\u hexadecimal character escape");
                            }
                        }
                    }
                    b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => {}
                    other => return wrong(other, "in string escape code"),
                },
                control @ 0..0x20 => return wrong(control, "in string literal"),
                _ => {}
            }
        }
    }

    fn digits(&mut self) {
        while self.text.get(self.place).is_some_and(u8::is_ascii_digit) {
            self.place += 1;
        }
    }

    fn digit(&mut self, context: &str) -> Result<u8, Mistake> {
        let found = self.next()?;
        if found.is_ascii_digit() { Ok(found) } else { wrong(found, context) }
    }

    fn number(&mut self, first: u8) -> Result<(), Mistake> {
        let first = if first == b'-' { self.digit("in numeric literal")? } else { first };
        if first != b'0' {
            self.digits();
        }
        if self.text.get(self.place) == Some(&b'.') {
            self.place += 1;
            self.digit("after decimal point in numeric literal")?;
            self.digits();
        }
        if matches!(self.text.get(self.place), Some(b'e' | b'E')) {
            self.place += 1;
            if matches!(self.text.get(self.place), Some(b'+' | b'-')) {
                self.place += 1;
            }
            self.digit("in exponent of numeric literal")?;
            self.digits();
        }
        Ok(())
    }
}

/// A byte as Go quotes a character.
fn quoted(found: u8) -> String {
    match found {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        b'\\' => r"'\\'".to_owned(),
        b'\n' => r"'\n'".to_owned(),
        b'\r' => r"'\r'".to_owned(),
        b'\t' => r"'\t'".to_owned(),
        0..0x20 | 0x7f..0xa0 => format!("'\\x{found:02x}'"),
        found => format!("'{}'", char::from(found)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_as_go_names_them() {
        for (text, expected) in [
            ("", "unexpected end of JSON input"),
            ("{\"a\":", "unexpected end of JSON input"),
            ("{", "unexpected end of JSON input"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 2}", "invalid character '2' after object key:value pair"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("nil", "invalid character 'i' in literal null (expecting 'u')"),
            ("\"\\x\"", "invalid character 'x' in string escape code"),
            ("\"\n\"", "invalid character '\\n' in string literal"),
            ("-a", "invalid character 'a' in numeric literal"),
            ("01", "invalid character '1' after top-level value"),
        ] {
            assert_eq!(reason(text.as_bytes()), expected, "{text}");
        }
    }
}
