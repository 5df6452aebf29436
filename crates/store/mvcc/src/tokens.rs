//! Digests of login tokens and their users, since this store was created.
//!
//! Invariants: the number is limited. The content depends only on the log, so members that applied the same entries
//! have the same tokens. It is not saved and not part of the state hash, so a member that restarted or installed a
//! snapshot knows fewer tokens, but no different ones.
//! Not here: the tokens themselves, which must not be in the log, and their expiry (each member's own clock).

use std::collections::BTreeMap;

/// Digest of a token, computed by the member that issued it.
pub type TokenDigest = [u8; 32];

/// Limit of known tokens, a few megabytes. Above it, a new token replaces the oldest one of the user with the most
/// tokens.
const TOKENS_MAX: usize = 65_536;

/// What is known about a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenView {
    /// The user who logged in.
    pub name: String,
    /// Increases from token to token, also when another store is replaced (`Store::succeed`).
    pub serial: u64,
}

pub(crate) struct Tokens {
    known: BTreeMap<TokenDigest, TokenView>,
    /// The same tokens, by user and age.
    by_user: BTreeMap<String, BTreeMap<u64, TokenDigest>>,
    next_serial: u64,
    tokens_max: usize,
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens { known: BTreeMap::new(), by_user: BTreeMap::new(), next_serial: 0, tokens_max: TOKENS_MAX }
    }
}

impl Tokens {
    /// A known digest has no effect; members issue each token only once.
    pub(crate) fn insert(&mut self, name: &str, digest: TokenDigest) {
        if self.known.contains_key(&digest) {
            return;
        }
        if self.known.len() >= self.tokens_max {
            self.remove_one();
        }
        let serial = self.next_serial;
        self.next_serial += 1;
        self.known.insert(digest, TokenView { name: name.to_owned(), serial });
        self.by_user.entry(name.to_owned()).or_default().insert(serial, digest);
    }

    /// Removes the oldest token of the user with the most tokens; of several such users, the first by name.
    fn remove_one(&mut self) {
        let most = self.by_user.values().map(BTreeMap::len).max();
        let Some((name, own)) = self.by_user.iter_mut().find(|(_, own)| Some(own.len()) == most) else {
            return;
        };
        if let Some((_, digest)) = own.pop_first() {
            self.known.remove(&digest);
        }
        if own.is_empty() {
            let name = name.clone();
            self.by_user.remove(&name);
        }
    }

    pub(crate) fn remove_user(&mut self, name: &str) {
        for digest in self.by_user.remove(name).unwrap_or_default().values() {
            self.known.remove(digest);
        }
    }

    /// Serials continue, so that an old one never refers to a new token.
    pub(crate) fn clear(&mut self) {
        self.known.clear();
        self.by_user.clear();
    }

    pub(crate) fn get(&self, digest: &TokenDigest) -> Option<&TokenView> {
        self.known.get(digest)
    }

    pub(crate) fn next_serial(&self) -> u64 {
        self.next_serial
    }

    /// Continues with this serial, unless higher ones were used.
    pub(crate) fn begin_at(&mut self, serial: u64) {
        self.next_serial = self.next_serial.max(serial);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_the_most_tokens_pays_for_a_new_one() {
        let mut tokens = Tokens { tokens_max: 4, ..Tokens::default() };
        for (name, digest) in [("ana", 1), ("bob", 2), ("bob", 3), ("bob", 4), ("cid", 5), ("cid", 6)] {
            tokens.insert(name, [digest; 32]);
            tokens.insert(name, [digest; 32]);
        }
        let known: Vec<u8> = (1..=6).filter(|digest| tokens.get(&[*digest; 32]).is_some()).collect();
        assert_eq!(known, [1, 4, 5, 6]);
        tokens.remove_user("cid");
        assert_eq!(tokens.get(&[5; 32]), None);
        assert_eq!(tokens.get(&[1; 32]), Some(&TokenView { name: "ana".to_owned(), serial: 0 }));
        tokens.clear();
        tokens.insert("ana", [7; 32]);
        assert_eq!(tokens.get(&[7; 32]).map(|token| token.serial), Some(6));
        assert_eq!(tokens.get(&[1; 32]), None);

        let mut installed = Tokens::default();
        installed.begin_at(tokens.next_serial());
        installed.insert("ana", [8; 32]);
        assert_eq!(installed.get(&[8; 32]).map(|token| token.serial), Some(7), "no serial comes twice");
    }
}
