//! Aliases for what differs between two runs of a history: hashes, generated names, UIDs and times.
//!
//! | alias | stands for |
//! |---|---|
//! | `<web.h2>` | the second hash of a template of the owner `web` |
//! | `<web-#3>` | the third object that was generated from `web-` and was there at a rest |
//! | `<uid:Pod/web-0:2>` | the UID of the second object of that name |
//! | `<t-60>` | 60 s before the start of the run |
//! | `<now-60>` | 60 s before the request; only in steps |
//! | `<time>`, `<hash>`, `<random>` | a time during the run; the end of a name that no object has had |

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::{SystemTime, UNIX_EPOCH};

use apimachinery::{meta, time};
use kubeclient::Value;

use crate::kubelet;

const HASH_LABELS: [&str; 3] =
    ["pod-template-hash", "controller-revision-hash", "controller.kubernetes.io/hash"];
const SLICE_MANAGER: &str = "endpointslice.kubernetes.io/managed-by";
/// Seconds after the start in which a run takes place.
const RUN_S: RangeInclusive<i64> = -59..=7200;
const SUFFIX_LENGTH: usize = 5;

pub(crate) struct Names {
    start_s: i64,
    aliases: HashMap<String, String>,
    real: HashMap<String, String>,
    /// How many aliases with each beginning exist.
    counts: HashMap<String, usize>,
}

pub(crate) fn now_s() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed()
}

fn is_hash(text: &str) -> bool {
    (6..=10).contains(&text.len()) && text.chars().all(|letter| "456789bcdf".contains(letter))
}

fn is_random(text: &str) -> bool {
    text.len() == SUFFIX_LENGTH && text.chars().all(|letter| "bcdfghjklmnpqrstvwxz2456789".contains(letter))
}

fn without_brackets(text: &str) -> String {
    text.replace(['<', '>'], "")
}

/// Replaces each `<alias>` in a text.
pub(crate) fn replace_aliases(text: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let (mut replaced, mut rest) = (String::new(), text);
    while let Some((start, length)) = rest.find('<').and_then(|start| Some((start, rest[start..].find('>')?)))
    {
        replaced += &rest[..start];
        replaced += &replace(&rest[start..=start + length]);
        rest = &rest[start + length + 1..];
    }
    replaced + rest
}

impl Names {
    pub(crate) fn new(start_s: i64) -> Names {
        Names { start_s, aliases: HashMap::new(), real: HashMap::new(), counts: HashMap::new() }
    }

    fn insert(&mut self, real: &str, alias: String) {
        self.real.insert(alias.clone(), real.to_owned());
        self.aliases.insert(real.to_owned(), alias);
    }

    fn number(&mut self, real: &str, beginning: String) {
        if !self.aliases.contains_key(real) {
            let count = self.counts.entry(beginning.clone()).or_default();
            *count += 1;
            let alias = format!("<{beginning}{count}>");
            self.insert(real, alias);
        }
    }

    /// Call it for the objects of a kind in the order of their creation.
    pub(crate) fn learn_hash(&mut self, object: &Value) {
        let meta = meta::of(object);
        let hash = HASH_LABELS.iter().filter_map(|key| meta.label(key)).find(|hash| is_hash(hash));
        if let (Some(hash), Some((owner, suffix))) = (hash, meta.name().rsplit_once('-'))
            && suffix == hash
        {
            self.number(hash, format!("{owner}.h"));
        }
    }

    /// What the alias of an object with a generated name begins with, unless it has one.
    pub(crate) fn unnamed_group(&self, object: &Value) -> Option<String> {
        let meta = meta::of(object);
        let (prefix, suffix) = meta.name().split_at_checked(meta.name().len().checked_sub(SUFFIX_LENGTH)?)?;
        // A mirrored slice loses its `generateName` when it is rewritten.
        let prefix = if meta.label(SLICE_MANAGER).is_some() { prefix } else { meta.generate_name() };
        (!prefix.is_empty() && is_random(suffix) && !self.aliases.contains_key(meta.name())).then(|| {
            let prefix = without_brackets(&self.to_aliases(prefix));
            format!("{prefix}{}#", kubelet::wanted_node(object).unwrap_or_default())
        })
    }

    /// An object that came and went between two rests gets no number: its twins are interchangeable.
    pub(crate) fn learn_name(&mut self, object: &Value, has_stayed: bool) {
        let name = meta::of(object).name();
        match self.unnamed_group(object) {
            Some(group) if has_stayed => self.number(name, group),
            Some(group) => self.insert(name, format!("<{group}>")),
            None => {}
        }
    }

    pub(crate) fn learn_uid(&mut self, kind: &str, object: &Value) {
        let meta = meta::of(object);
        self.number(meta.uid(), format!("uid:{kind}/{}:", without_brackets(&self.to_aliases(meta.name()))));
    }

    pub(crate) fn to_aliases(&self, text: &str) -> String {
        if let Some(alias) = self.aliases.get(text) {
            return alias.clone();
        }
        if !text.contains('-') {
            return text.to_owned();
        }
        if let Some(at_s) = text.starts_with("20").then(|| time::parse_s(text)).flatten() {
            return if RUN_S.contains(&(at_s - self.start_s)) { "<time>" } else { text }.to_owned();
        }
        let ends_word = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
        let words = text.split_inclusive(ends_word).map(|piece| {
            let word = piece.trim_end_matches(ends_word);
            self.word_to_alias(word) + &piece[word.len()..]
        });
        words.collect()
    }

    fn word_to_alias(&self, word: &str) -> String {
        if let Some(alias) = self.aliases.get(word) {
            return alias.clone();
        }
        let parts = word.split('-').enumerate().map(|(position, part)| match self.aliases.get(part) {
            Some(alias) => alias.as_str(),
            None if position > 0 && is_hash(part) => "<hash>",
            None if position > 0 && is_random(part) => "<random>",
            None => part,
        });
        parts.collect::<Vec<_>>().join("-")
    }

    /// An alias that this run does not have stays, so the request fails.
    pub(crate) fn resolve(&mut self, text: &str) -> String {
        replace_aliases(text, |alias| {
            let offset_s = |prefix| alias.strip_prefix(prefix)?.strip_suffix('>')?.parse::<i64>().ok();
            if let Some(offset_s) = offset_s("<now") {
                let real = time::format_s(now_s() + offset_s);
                self.aliases.insert(real.clone(), "<time>".to_owned());
                return real;
            }
            if let Some(offset_s) = offset_s("<t") {
                self.insert(&time::format_s(self.start_s + offset_s), alias.to_owned());
            }
            self.real.get(alias).cloned().unwrap_or_else(|| alias.to_owned())
        })
    }
}
