//! Regular expressions with the meaning that Go gives them.
//!
//! A pattern is read by Go's grammar and written anew in that of the `regex` crate: `\d`, `\w`, `\s` and `\b` know
//! ASCII only, `{` may stand for itself, `\Q…\E` quotes, classes do not nest. Matching takes time linear in the text.
//! Texts of errors are Go's. Not here: what is matched (structural, and the expressions of crates/api/cel).

use std::fmt::Write as _;

use regex::bytes::{Regex, RegexBuilder};

/// Most repetitions that a counted repetition may ask for, as in Go.
const REPEAT_MAX: u32 = 1000;
/// Most bytes of a compiled expression.
const SIZE_BYTES_MAX: usize = 10 << 20;

#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    size: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {why}: `{part}`")]
pub struct PatternError {
    why: &'static str,
    part: String,
}

impl Pattern {
    pub fn new(text: &str) -> Result<Pattern, PatternError> {
        let (translated, size) = translate(text)?;
        let regex = RegexBuilder::new(&translated).size_limit(SIZE_BYTES_MAX).build();
        regex.map(|regex| Pattern { regex, size }).map_err(|error| {
            let why = match error {
                regex::Error::CompiledTooBig(_) => "expression too large",
                _ => "invalid character class range",
            };
            PatternError { why, part: text.to_owned() }
        })
    }

    /// How much work it is to compile a pattern, in characters with what repetitions add.
    pub fn weight(text: &str) -> u64 {
        let counts = text.split('{').skip(1).filter_map(|rest| rest.split('}').next());
        let numbers =
            counts.flat_map(|counts| counts.split(',')).filter_map(|count| count.parse::<u64>().ok());
        (text.len() as u64).saturating_mul(numbers.max().unwrap_or(1).clamp(1, u64::from(REPEAT_MAX)))
    }

    /// An estimate of the size of the compiled pattern, in states. It bounds the time for compiling the pattern, and
    /// for each byte of a text.
    pub fn size(text: &str) -> u64 {
        translate(text).map_or(0, |(_, size)| size)
    }

    /// An estimate of the time for matching a text, in steps. Small patterns read each byte once.
    pub(crate) fn steps(&self, text: &str) -> u64 {
        const SMALL: u64 = 8192;
        let for_each_byte = if self.size > SMALL { self.size / 64 } else { 0 };
        text.len() as u64 * for_each_byte + text.len() as u64 / 16
    }

    /// Whether any part of the text matches.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(text.as_bytes())
    }

    /// The leftmost match.
    pub fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        self.regex.find(text.as_bytes()).and_then(|found| text.get(found.range()))
    }

    /// All matches that do not overlap, from left to right.
    pub fn find_all<'t>(&self, text: &'t str) -> impl Iterator<Item = &'t str> {
        self.regex.find_iter(text.as_bytes()).filter_map(|found| text.get(found.range()))
    }
}

/// Reads Go's grammar from left to right and writes the other one.
struct Translator<'a> {
    text: &'a str,
    at: usize,
    out: String,
    /// Of each open group, how often its parts so far are repeated at most
    groups: Vec<u32>,
    /// The same for what stands at this level, and for the part just before this place
    repeated: u32,
    last_repeated: u32,
    /// Something is there that `*` could repeat.
    operand: bool,
    /// Where the repetition operator just before this place starts.
    last_repeat: Option<usize>,
}

/// The pattern in the other grammar, and its `Pattern::size`.
fn translate(text: &str) -> Result<(String, u64), PatternError> {
    let out = String::with_capacity(text.len() + 16);
    let mut translator = Translator {
        text,
        at: 0,
        out,
        groups: Vec::new(),
        repeated: 1,
        last_repeated: 1,
        operand: false,
        last_repeat: None,
    };
    while let Some(next) = translator.peek() {
        translator.token(next)?;
    }
    if !translator.groups.is_empty() {
        return fail("missing closing )", text);
    }
    // A class such as `\pL` has hundreds of ranges.
    let classes = text.matches("\\p").count() + text.matches("\\P").count();
    let size = (text.len() + 500 * classes) as u64 * u64::from(translator.repeated);
    Ok((translator.out, size))
}

fn fail<T>(why: &'static str, part: &str) -> Result<T, PatternError> {
    Err(PatternError { why, part: part.to_owned() })
}

impl<'a> Translator<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.at += next.len_utf8();
        Some(next)
    }

    fn eat(&mut self, text: &str) -> bool {
        let there = self.rest().starts_with(text);
        if there {
            self.at += text.len();
        }
        there
    }

    fn token(&mut self, next: char) -> Result<(), PatternError> {
        let last_repeat = self.last_repeat.take();
        let operand = std::mem::replace(&mut self.operand, true);
        if !matches!(next, '*' | '+' | '?' | '{') {
            self.last_repeated = 1;
        }
        match next {
            '(' => self.open(),
            '|' => {
                self.at += 1;
                self.out.push('|');
                self.operand = false;
                Ok(())
            }
            ')' => {
                let Some(outside) = self.groups.pop() else { return fail("unexpected )", self.text) };
                self.at += 1;
                self.out.push(')');
                self.last_repeated = self.repeated;
                self.repeated = outside.max(self.repeated);
                Ok(())
            }
            '^' | '$' | '.' => {
                self.at += 1;
                self.out.push(next);
                Ok(())
            }
            '[' => self.class(),
            '*' | '+' | '?' => {
                let start = self.at;
                self.at += 1;
                self.repeat(start, operand, last_repeat, &next.to_string())
            }
            '{' => {
                let start = self.at;
                match self.counts() {
                    Some(counts) => {
                        let (counts, most) = counts?;
                        self.last_repeated = self.last_repeated.saturating_mul(most.max(1));
                        self.repeated = self.repeated.max(self.last_repeated);
                        if self.last_repeated > REPEAT_MAX {
                            return fail("invalid repeat count", counts);
                        }
                        self.repeat(start, operand, last_repeat, counts)
                    }
                    None => {
                        self.at += 1;
                        self.literal('{');
                        Ok(())
                    }
                }
            }
            '\\' => self.escape(),
            other => {
                self.at += other.len_utf8();
                self.literal(other);
                Ok(())
            }
        }
    }

    fn repeat(
        &mut self,
        start: usize,
        operand: bool,
        last_repeat: Option<usize>,
        operator: &str,
    ) -> Result<(), PatternError> {
        self.out.push_str(operator);
        if self.eat("?") {
            self.out.push('?');
        }
        if let Some(before) = last_repeat {
            return fail("invalid nested repetition operator", &self.text[before..self.at]);
        }
        if !operand {
            return fail("missing argument to repetition operator", &self.text[start..self.at]);
        }
        self.last_repeat = Some(start);
        Ok(())
    }

    /// `{2}`, `{2,}` or `{2,3}` and the larger number; `None` when the brace stands for itself.
    fn counts(&mut self) -> Option<Result<(&'a str, u32), PatternError>> {
        let rest = self.rest();
        let end = rest.find('}')?;
        let (least, most) = match rest[1..end].split_once(',') {
            Some((least, most)) => (least, Some(most)),
            None => (&rest[1..end], None),
        };
        let number = |text: &str| -> Option<u32> {
            let plain = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit());
            let padded = text.len() > 1 && text.starts_with('0');
            (plain && !padded).then(|| text.parse().unwrap_or(u32::MAX))
        };
        let low = number(least)?;
        let high = match most {
            Some("") | None => low,
            Some(most) => number(most)?,
        };
        let whole = &rest[..=end];
        self.at += whole.len();
        if low > REPEAT_MAX || high > REPEAT_MAX || low > high {
            return Some(fail("invalid repeat count", whole));
        }
        Some(Ok((whole, high)))
    }

    /// A group, or flags such as `(?i)`.
    fn open(&mut self) -> Result<(), PatternError> {
        let start = self.at;
        self.at += 1;
        self.operand = false;
        if !self.eat("?") {
            self.open_group();
            self.out.push('(');
            return Ok(());
        }
        if self.eat("P<") || self.eat("<") {
            let Some(length) = self.rest().find('>') else {
                return fail("invalid named capture", &self.text[start..]);
            };
            let name = &self.rest()[..length];
            self.at += length + 1;
            if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                return fail("invalid named capture", &self.text[start..self.at]);
            }
            self.open_group();
            self.out.push('('); // nobody asks for a group by its name
            return Ok(());
        }
        let (mut negative, mut flagged) = (false, false);
        let flags = self.at;
        while let Some(next) = self.next() {
            match next {
                'i' | 'm' | 's' | 'U' => flagged = true,
                '-' if !negative => (negative, flagged) = (true, false),
                ':' | ')' if !negative || flagged => {
                    let flags = &self.text[flags..self.at];
                    match flags {
                        ")" => {} // `(?)` says nothing
                        flags => _ = write!(self.out, "(?{flags}"),
                    }
                    if next == ':' {
                        self.open_group();
                    }
                    return Ok(());
                }
                _ => return fail("invalid or unsupported Perl syntax", &self.text[start..self.at]),
            }
        }
        fail("missing closing )", self.text)
    }

    fn open_group(&mut self) {
        self.groups.push(std::mem::replace(&mut self.repeated, 1));
    }

    fn literal(&mut self, character: char) {
        if character.is_ascii_alphanumeric() || !character.is_ascii() {
            self.out.push(character);
        } else {
            _ = write!(self.out, "\\x{{{:x}}}", u32::from(character));
        }
    }

    fn escape(&mut self) -> Result<(), PatternError> {
        let rest = self.rest();
        match rest.as_bytes().get(1) {
            Some(b'A') => self.assertion("\\A"),
            Some(b'z') => self.assertion("\\z"),
            Some(b'b') => self.assertion("(?-u:\\b)"),
            Some(b'B') => self.assertion("(?-u:\\B)"),
            Some(b'C') => return fail("invalid escape sequence", "\\C"),
            Some(b'Q') => {
                let quoted = rest[2..].split("\\E").next().unwrap_or_default();
                self.at += 2 + quoted.len();
                self.eat("\\E");
                quoted.chars().for_each(|character| self.literal(character));
                self.operand = !quoted.is_empty();
            }
            _ => match self.class_escape()? {
                Some(class) => self.out.push_str(&class),
                None => {
                    let character = self.character_escape()?;
                    self.literal(character);
                }
            },
        }
        Ok(())
    }

    fn assertion(&mut self, written: &str) {
        self.at += 2;
        self.out.push_str(written);
    }

    /// `\d`, `\pL`, `\p{Greek}` and their negations, as a class of the other grammar.
    fn class_escape(&mut self) -> Result<Option<String>, PatternError> {
        let rest = self.rest();
        let class = match rest.as_bytes().get(1) {
            Some(b'd') => "[0-9]",
            Some(b'D') => "[^0-9]",
            Some(b's') => "[\\t\\n\\f\\r\\x20]",
            Some(b'S') => "[^\\t\\n\\f\\r\\x20]",
            Some(b'w') => "[0-9A-Za-z_]",
            Some(b'W') => "[^0-9A-Za-z_]",
            Some(b'p' | b'P') => return self.unicode_class().map(Some),
            _ => return Ok(None),
        };
        self.at += 2;
        Ok(Some(class.to_owned()))
    }

    fn unicode_class(&mut self) -> Result<String, PatternError> {
        let start = self.at;
        let mut negative = self.rest().starts_with("\\P");
        self.at += 2;
        let name = if self.eat("{") {
            let Some(length) = self.rest().find('}') else {
                return fail("invalid character class range", &self.text[start..]);
            };
            let name = &self.rest()[..length];
            self.at += length + 1;
            name.to_owned()
        } else {
            self.next().map(String::from).unwrap_or_default()
        };
        let plain = name.strip_prefix('^').unwrap_or(&name);
        negative ^= plain.len() != name.len();
        if plain.is_empty() || !plain.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_') {
            return fail("invalid character class range", &self.text[start..self.at]);
        }
        Ok(format!("\\{}{{{plain}}}", if negative { 'P' } else { 'p' }))
    }

    /// One escaped character: `\n`, `\x41`, `\x{10FFFF}`, `\101`, `\.`.
    fn character_escape(&mut self) -> Result<char, PatternError> {
        let start = self.at;
        self.at += 1;
        let Some(escaped) = self.next() else {
            return fail("trailing backslash at end of expression", "");
        };
        let code = match escaped {
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            'x' => self.hexadecimal(),
            '0' => self.octal(0),
            // A single digit would refer to a group, which Go does not know.
            '1'..='7' if self.peek().is_some_and(|next| next.is_digit(8)) => self.octal(escaped as u32 - 48),
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => Some(u32::from(other)),
            _ => None,
        };
        match code.and_then(char::from_u32) {
            Some(character) => Ok(character),
            None => fail("invalid escape sequence", &self.text[start..self.at]),
        }
    }

    fn octal(&mut self, first: u32) -> Option<u32> {
        let mut code = first;
        for _ in 0..2 {
            let Some(digit) = self.peek().and_then(|next| next.to_digit(8)) else { break };
            self.at += 1;
            code = code * 8 + digit;
        }
        Some(code)
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.eat("{") {
            let digits = [self.next()?.to_digit(16)?, self.next()?.to_digit(16)?];
            return Some(digits[0] * 16 + digits[1]);
        }
        let mut code = None;
        loop {
            match self.next()? {
                '}' => return code,
                digit => code = Some(code.unwrap_or(0u32).checked_mul(16)? + digit.to_digit(16)?),
            }
        }
    }

    fn class(&mut self) -> Result<(), PatternError> {
        let start = self.at;
        self.at += 1;
        let negative = self.eat("^");
        self.out.push_str(if negative { "[^" } else { "[" });
        let mut first = true;
        while first || !self.rest().starts_with(']') {
            first = false;
            if self.rest().starts_with("[:")
                && let Some(length) = self.rest().find(":]")
            {
                let named = &self.rest()[..length + 2];
                let name = named[2..length].trim_start_matches('^');
                if !POSIX_CLASSES.contains(&name) {
                    return fail("invalid character class range", named);
                }
                self.at += named.len();
                self.out.push_str(named);
                continue;
            }
            if self.rest().starts_with('\\')
                && let Some(class) = self.class_escape()?
            {
                self.out.push_str(&class);
                continue;
            }
            let from = self.at;
            let low = self.class_character(start)?;
            self.class_literal(low);
            let rest = self.rest().as_bytes();
            if rest.first() == Some(&b'-') && rest.len() >= 2 && rest[1] != b']' {
                self.at += 1;
                let high = self.class_character(start)?;
                if high < low {
                    return fail("invalid character class range", &self.text[from..self.at]);
                }
                self.out.push('-');
                self.class_literal(high);
            }
        }
        self.at += 1;
        self.out.push(']');
        Ok(())
    }

    fn class_character(&mut self, start: usize) -> Result<char, PatternError> {
        match self.peek() {
            None => fail("missing closing ]", &self.text[start..]),
            Some('\\') => self.character_escape(),
            Some(other) => {
                self.at += other.len_utf8();
                Ok(other)
            }
        }
    }

    fn class_literal(&mut self, character: char) {
        _ = write!(self.out, "\\x{{{:x}}}", u32::from(character));
    }
}

const POSIX_CLASSES: &[&str] = &[
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        let table = [
            ("^[a-z]+$", "abc", true),
            ("^[a-z]+$", "abc\n", false),
            (r"^\d+$", "12", true),
            (r"^\d+$", "१२", false),
            (r"^\w$", "é", false),
            (r"^.$", "é", true),
            (r"^\s$", "\u{b}", false),
            ("^a{,2}$", "a{,2}", true),
            ("^{}$", "{}", true),
            ("^a{2,3}$", "aa", true),
            ("^[]a]+$", "]a", true),
            ("^[^]a]+$", "bc", true),
            ("^[a-]+$", "a-", true),
            ("^[[a]$", "[", true),
            (r"^[\w.-]+$", "a.b-c", true),
            ("^[a&&b]+$", "a&b", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "axb", false),
            (r"^[[:alpha:]_]+$", "a_b", true),
            (r"^\p{Greek}+$", "αβ", true),
            (r"^\P{Greek}+$", "αβ", false),
            ("(?i)^ABC$", "abc", true),
            (r"^\x41\x{42}\103$", "ABC", true),
            (r"\bfoo\b", "a foo b", true),
            ("^(?P<name>a)(?:b)$", "ab", true),
            ("^a b#c$", "a b#c", true),
            ("", "anything", true),
        ];
        for (pattern, text, matches) in table {
            assert_eq!(Pattern::new(pattern).unwrap().is_match(text), matches, "{pattern} on {text:?}");
        }
    }

    #[test]
    fn refusals_read_as_in_go() {
        let table = [
            ("(", "missing closing ): `(`"),
            ("a)", "unexpected ): `a)`"),
            ("*", "missing argument to repetition operator: `*`"),
            ("(|+)", "missing argument to repetition operator: `+`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("a{2,1}", "invalid repeat count: `{2,1}`"),
            ("((a{100}){10}b){2}", "invalid repeat count: `{2}`"),
            ("[a", "missing closing ]: `[a`"),
            ("[b-a]", "invalid character class range: `b-a`"),
            (r"\8", r"invalid escape sequence: `\8`"),
            (r"a\", "trailing backslash at end of expression: ``"),
            ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?<!a)", "invalid named capture: `(?<!a)`"),
        ];
        for (pattern, why) in table {
            let error = Pattern::new(pattern).unwrap_err();
            assert_eq!(error.to_string(), format!("error parsing regexp: {why}"), "{pattern}");
        }
    }
}
