//! Splits the text of an expression into tokens.

use crate::ast::Literal;
use crate::issues::Issue;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    Literal(Literal),
    /// A number that exceeds the range of the given type
    TooLarge(&'static str),
    /// 2^63, which is a valid integer only after a minus
    MinusNeeded,
    Ident(String),
    /// An identifier in backquotes
    Quoted(String),
    Sign(&'static str),
    End,
}

#[derive(Clone, Debug)]
pub(crate) struct Placed {
    pub(crate) token: Token,
    pub(crate) at: usize,
    pub(crate) end: usize,
}

/// Longer operators come first.
const SIGNS: &[&str] = &[
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":",
    "+", "*", "/", "%",
];

pub(crate) fn tokens(source: &str) -> Result<Vec<Placed>, Issue> {
    let mut tokens = Vec::new();
    let mut at = 0;
    loop {
        at = skip(source, at);
        let (token, end) = next(source, at)?;
        let done = token == Token::End;
        tokens.push(Placed { token, at, end });
        if done {
            return Ok(tokens);
        }
        at = end;
    }
}

/// Skips white space and comments.
fn skip(source: &str, mut at: usize) -> usize {
    loop {
        let rest = &source[at..];
        if rest.starts_with("//") {
            at += rest.find('\n').unwrap_or(rest.len());
            continue;
        }
        match rest.as_bytes().first() {
            Some(b' ' | b'\t' | b'\r' | b'\n' | 12) => at += 1,
            _ => return at,
        }
    }
}

fn next(source: &str, at: usize) -> Result<(Token, usize), Issue> {
    let rest = &source[at..];
    let Some(first) = rest.chars().next() else { return Ok((Token::End, at)) };
    if let Some((prefix, raw, bytes)) = literal_prefix(rest) {
        return quoted(source, at, prefix, raw, bytes);
    }
    if first.is_ascii_digit() || first == '.' && rest[1..].starts_with(|c: char| c.is_ascii_digit()) {
        return Ok(number(rest, at));
    }
    if first.is_ascii_alphabetic() || first == '_' {
        let length = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let token = match &rest[..length] {
            "true" => Token::Literal(Literal::Bool(true)),
            "false" => Token::Literal(Literal::Bool(false)),
            "null" => Token::Literal(Literal::Null),
            "in" => Token::Sign("in"),
            name => Token::Ident(name.to_owned()),
        };
        return Ok((token, at + length));
    }
    if let Some(inner) = rest.strip_prefix('`')
        && let Some(length) = inner.find('`')
        && length > 0
        && inner[..length].chars().all(|c| c.is_ascii_alphanumeric() || "_.-/ ".contains(c))
    {
        return Ok((Token::Quoted(inner[..length].to_owned()), at + length + 2));
    }
    match SIGNS.iter().find(|sign| rest.starts_with(**sign)) {
        Some(sign) => Ok((Token::Sign(sign), at + sign.len())),
        None => Err(Issue::new(at, format!("Syntax error: token recognition error at: '{first}'"))),
    }
}

/// The prefix of a string literal: its length, whether it is a raw string, and whether it is a bytes literal.
fn literal_prefix(text: &str) -> Option<(usize, bool, bool)> {
    let (mut raw, mut bytes) = (false, false);
    for (index, character) in text.char_indices().take(3) {
        match character {
            '"' | '\'' => return Some((index, raw, bytes)),
            'b' | 'B' if index == 0 => bytes = true,
            'r' | 'R' if !raw => raw = true,
            _ => return None,
        }
    }
    None
}

fn quoted(source: &str, at: usize, prefix: usize, raw: bool, bytes: bool) -> Result<(Token, usize), Issue> {
    let text = &source[at + prefix..];
    let quote = &text[..1];
    let triple = quote.repeat(3);
    let (quote, is_long) = if text.starts_with(&triple) { (triple.as_str(), true) } else { (quote, false) };
    let inner = &text[quote.len()..];
    let mut end = 0;
    loop {
        let rest = &inner[end..];
        if rest.starts_with(quote) {
            break;
        }
        match rest.chars().next() {
            None => {
                let shown = source[at..].chars().take(20).collect::<String>();
                return Err(Issue::new(at, format!("Syntax error: token recognition error at: '{shown}'")));
            }
            Some('\n' | '\r') if !is_long => {
                let shown = &source[at..at + prefix + quote.len() + end];
                return Err(Issue::new(at, format!("Syntax error: token recognition error at: '{shown}'")));
            }
            Some('\\') if !raw => end += 1 + rest[1..].chars().next().map_or(0, char::len_utf8),
            Some(other) => end += other.len_utf8(),
        }
    }
    let content = inner[..end].replace("\r\n", "\n").replace('\r', "\n");
    let content = if raw {
        content.into_bytes()
    } else {
        unescape(&content, bytes).map_err(|why| Issue::new(at, why))?
    };
    let literal = match bytes {
        true => Literal::Bytes(content),
        false => Literal::Text(String::from_utf8_lossy(&content).into_owned()),
    };
    Ok((Token::Literal(literal), at + prefix + 2 * quote.len() + end))
}

/// `\xff` and `\377` mean a byte in bytes literals, and a character in strings.
fn unescape(text: &str, bytes: bool) -> Result<Vec<u8>, &'static str> {
    const FAILED: &str = "unable to unescape string";
    let mut out = Vec::with_capacity(text.len());
    let mut characters = text.chars();
    let mut buffer = [0; 4];
    while let Some(character) = characters.next() {
        if character != '\\' {
            out.extend(character.encode_utf8(&mut buffer).as_bytes());
            continue;
        }
        let escaped = characters.next().ok_or("unable to unescape string, found '\\' as last character")?;
        let digits = match escaped {
            'x' | 'X' => 2,
            'u' if !bytes => 4,
            'U' if !bytes => 8,
            '0'..='3' => 0,
            _ => {
                out.push(match escaped {
                    'a' => 7,
                    'b' => 8,
                    'f' => 12,
                    'n' => b'\n',
                    'r' => b'\r',
                    't' => b'\t',
                    'v' => 11,
                    '\\' => b'\\',
                    '\'' => b'\'',
                    '"' => b'"',
                    '`' => b'`',
                    '?' => b'?',
                    _ => return Err(FAILED),
                });
                continue;
            }
        };
        let mut code = escaped.to_digit(8).filter(|_| digits == 0).unwrap_or(0);
        let (base, count) = if digits == 0 { (8, 2) } else { (16, digits) };
        for _ in 0..count {
            let digit = characters.next().and_then(|digit| digit.to_digit(base)).ok_or(FAILED)?;
            code = code.checked_mul(base).ok_or(FAILED)? + digit;
        }
        match (bytes, char::from_u32(code)) {
            (true, _) => out.push(u8::try_from(code).map_err(|_| FAILED)?),
            (false, Some(character)) => out.extend(character.encode_utf8(&mut buffer).as_bytes()),
            (false, None) => return Err("invalid unicode code point"),
        }
    }
    Ok(out)
}

fn number(text: &str, at: usize) -> (Token, usize) {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let unsigned = |length: usize| text[length..].starts_with(['u', 'U']);
    if let Some(hexadecimal) = text.strip_prefix("0x") {
        let length = hexadecimal.bytes().take_while(u8::is_ascii_hexdigit).count();
        if length > 0 {
            return whole(&hexadecimal[..length], 16, unsigned(length + 2), at + length + 2);
        }
    }
    let mut length = digits(text);
    let mut is_double = false;
    if text[length..].starts_with('.') && digits(&text[length + 1..]) > 0 {
        length += 1 + digits(&text[length + 1..]);
        is_double = true;
    }
    if text[length..].starts_with(['e', 'E']) {
        let exponent = &text[length + 1..];
        let sign = usize::from(exponent.starts_with(['+', '-']));
        let count = digits(&exponent[sign..]);
        if count > 0 {
            length += 1 + sign + count;
            is_double = true;
        }
    }
    if !is_double {
        return whole(&text[..length], 10, unsigned(length), at + length);
    }
    let token = match text[..length].parse::<f64>() {
        Ok(number) if number.is_finite() => Token::Literal(Literal::Double(number)),
        _ => Token::TooLarge("double"),
    };
    (token, at + length)
}

fn whole(digits: &str, base: u32, unsigned: bool, end: usize) -> (Token, usize) {
    let number = u64::from_str_radix(digits, base);
    if unsigned {
        return (
            number.map_or(Token::TooLarge("uint"), |number| Token::Literal(Literal::Uint(number))),
            end + 1,
        );
    }
    let token = match number {
        Ok(number) if number <= i64::MAX as u64 => Token::Literal(Literal::Int(number.cast_signed())),
        Ok(number) if number == 1 << 63 => Token::MinusNeeded,
        _ => Token::TooLarge("int"),
    };
    (token, end)
}
