//! Simple tokens, `LETTERS.INDEX`: random letters and a log index.
//!
//! A login generates a token and writes the SHA-256 digest of its letters to the log. So every member can verify the
//! token, but a log, a snapshot or a backup does not reveal it. INDEX is a log index at which the digest is known; a
//! member that has not applied it yet waits briefly. A member that does not know the digest (after a restart or an
//! installed snapshot) refuses the token, and clients log in again. As in etcd, a token expires some time after its
//! last use on the member that is asked. Each member measures that time by its own clock, from when it first saw the
//! token.
//! With `--auth-token jwt`, jwt.rs replaces these tokens. Not here: the digests in the replicated state (mvcc's
//! tokens.rs).

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use mvcc::{TokenDigest, TokenView};
use parking_lot::Mutex;
use rand::{TryRngCore as _, rngs::OsRng};
use replica::Handle;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::jwt::{Claims, Jwt};

/// Longer tokens are refused without parsing.
const TOKEN_SIZE_BYTES_MAX: usize = 4096;
/// Letters in a token. 24 letters out of 52 have 136 bits.
const LETTERS: usize = 24;
/// Lifetime without `--auth-token-ttl`. Source: etcd server/auth/simple_token.go `simpleTokenTTLDefault`.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(300);
/// How precisely a member knows when it first saw a token. Source: the same file, `simpleTokenTTLResolution`.
const RESOLUTION: Duration = Duration::from_secs(1);

pub(crate) struct Tokens {
    pub jwt: Option<Arc<Jwt>>,
    simple: Mutex<TokenAges>,
}

/// A token after the checks that need no replicated state.
pub(crate) enum PresentedToken {
    /// The signature is valid and the token has not expired.
    Signed(Claims),
    /// The digest must still be looked up among the known tokens.
    Simple(TokenDigest),
}

/// A new token. Only the client that logged in may see it.
pub(crate) struct Token {
    letters: String,
}

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Token(..)")
    }
}

/// The operating system provides no random bytes.
#[derive(Debug, thiserror::Error)]
#[error("auth: cannot generate a token")]
pub(crate) struct RandomnessUnavailable;

impl Token {
    pub(crate) fn generate() -> Result<Token, RandomnessUnavailable> {
        let mut letters = String::with_capacity(LETTERS);
        while letters.len() < LETTERS {
            let mut bytes = [0; 2 * LETTERS];
            // `OsRng` rather than the system call: the simulation replaces the randomness behind `rand`.
            OsRng.try_fill_bytes(&mut bytes).map_err(|_| RandomnessUnavailable)?;
            letters.extend(bytes.into_iter().filter_map(letter).take(LETTERS - letters.len()));
        }
        Ok(Token { letters })
    }

    pub(crate) fn digest(&self) -> TokenDigest {
        digest(&self.letters)
    }

    /// The token for the client, once the digest is in the log at `index`.
    pub(crate) fn text(&self, index: u64) -> String {
        format!("{}.{index}", self.letters)
    }
}

/// Maps equally many bytes to each letter, and the remaining ones to none.
fn letter(byte: u8) -> Option<char> {
    match byte % 52 {
        _ if byte >= 208 => None,
        lower @ 0..26 => Some(char::from(b'a' + lower)),
        upper => Some(char::from(b'A' + upper - 26)),
    }
}

fn digest(letters: &str) -> TokenDigest {
    Sha256::digest(letters).into()
}

/// Splits `LETTERS.INDEX`.
pub(crate) fn parse(token: &str) -> Option<(&str, u64)> {
    if token.len() > TOKEN_SIZE_BYTES_MAX {
        return None;
    }
    let (letters, index) = token.split_once('.')?;
    Some((letters, index.parse().ok()?))
}

impl Tokens {
    /// A lifetime of zero means the default, as in etcd.
    pub(crate) fn new(lifetime: Duration, jwt: Option<Arc<Jwt>>) -> Tokens {
        let lifetime = if lifetime.is_zero() { LIFETIME_DEFAULT } else { lifetime };
        Tokens { jwt, simple: Mutex::new(TokenAges::new(lifetime)) }
    }

    /// Records when this member first saw each token, until shutdown.
    pub(crate) async fn track_ages(&self, handle: &Handle, shutdown: &CancellationToken) {
        let mut ticks = tokio::time::interval(RESOLUTION);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = shutdown.cancelled() => return,
            }
            let next_serial = handle.read(|store, _| store.next_token_serial());
            self.simple.lock().observe(next_serial, Instant::now());
        }
    }

    /// The log index at which the token is known. `None` for signed tokens.
    pub(crate) fn index(&self, token: &str) -> Option<u64> {
        if self.jwt.is_some() { None } else { parse(token).map(|(_, index)| index) }
    }

    /// Checks the token without the replicated state, which may take long. `None` if the token is invalid.
    pub(crate) fn examine(&self, token: &str) -> Option<PresentedToken> {
        match &self.jwt {
            Some(jwt) => jwt.verify(token).map(PresentedToken::Signed),
            None => parse(token).map(|(letters, _)| PresentedToken::Simple(digest(letters))),
        }
    }

    /// The user of the token, if it is known and has not expired. Simple tokens get the current `auth_revision`.
    pub(crate) fn claims<'a>(
        &self,
        presented: PresentedToken,
        auth_revision: u64,
        known: impl FnOnce(&TokenDigest) -> Option<&'a TokenView>,
    ) -> Option<Claims> {
        let digest = match presented {
            PresentedToken::Signed(claims) => return Some(claims),
            PresentedToken::Simple(digest) => digest,
        };
        let view = known(&digest)?;
        let lives = self.simple.lock().touch(digest, view.serial, Instant::now());
        lives.then(|| Claims { name: view.name.clone(), auth_revision })
    }
}

/// The age of tokens on this member. Serial numbers only grow, even when a snapshot replaces the state.
struct TokenAges {
    lifetime: Duration,
    /// When tokens with serials below a number were first seen. Ascending in both.
    seen: VecDeque<(Instant, u64)>,
    /// Tokens with smaller serials have expired unless they were used since.
    expired_below: u64,
    /// Time of the last use.
    used: HashMap<TokenDigest, Instant>,
}

impl TokenAges {
    fn new(lifetime: Duration) -> TokenAges {
        TokenAges { lifetime, seen: VecDeque::new(), expired_below: 0, used: HashMap::new() }
    }

    /// The highest next serial seen so far.
    fn newest(&self) -> u64 {
        self.seen.back().map_or(self.expired_below, |(_, below)| *below)
    }

    fn observe(&mut self, next_serial: u64, now: Instant) {
        if next_serial != self.newest() {
            self.seen.push_back((now, next_serial));
        }
        while let Some((at, below)) = self.seen.front()
            && *at + self.lifetime <= now
        {
            self.expired_below = *below;
            self.seen.pop_front();
        }
        self.used.retain(|_, at| *at + self.lifetime > now);
    }

    /// Whether the token is still valid. If so, its lifetime starts again.
    fn touch(&mut self, digest: TokenDigest, serial: u64, now: Instant) -> bool {
        let first_seen = || match self.seen.iter().find(|(_, below)| *below > serial) {
            _ if serial < self.expired_below => None,
            Some((at, _)) => Some(*at),
            // The token is newer than the last call of `observe`.
            None => Some(now),
        };
        let since = self.used.get(&digest).copied().or_else(first_seen);
        let lives = since.is_some_and(|since| since + self.lifetime > now);
        if lives {
            self.used.insert(digest, now);
        }
        lives
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn tokens_are_unique_letters_with_an_index() {
        let mut generated = HashSet::new();
        for _ in 0..1000 {
            let token = Token::generate().unwrap();
            let text = token.text(7);
            let (letters, index) = parse(&text).unwrap();
            assert!(letters.len() == LETTERS && letters.chars().all(|letter| letter.is_ascii_alphabetic()));
            assert_eq!((index, digest(letters)), (7, token.digest()));
            assert!(generated.insert(text));
        }
        for junk in ["", "a", "a.", "a.b", "a.-1", &format!("{}.1", "x".repeat(5000))] {
            assert_eq!(parse(junk), None, "{junk}");
        }
    }

    #[test]
    fn a_token_expires_after_its_lifetime_without_use() {
        let begin = Instant::now();
        let at = |second| begin + Duration::from_secs(second);
        let mut ages = TokenAges::new(Duration::from_secs(10));
        ages.observe(0, at(0));
        // Tokens 0 and 1. Token 0 is used before `observe` sees it, and then every second.
        for second in 1..40 {
            assert!(ages.touch([0; 32], 0, at(second)), "{second}");
            ages.observe(2, at(second));
        }
        assert!(!ages.touch([1; 32], 1, at(40)), "unused for its lifetime");
        ages.observe(2, at(48));
        assert!(ages.touch([0; 32], 0, at(48)), "9 s after the last use");
        ages.observe(2, at(58));
        assert!(!ages.touch([0; 32], 0, at(58)), "10 s after the last use");
        assert!(ages.used.is_empty(), "{:?}", ages.used);

        ages.observe(3, at(60));
        assert!(ages.touch([2; 32], 2, at(69)), "never used, 9 s old");
    }
}
