//! The members of an etcd cluster, from one member's database and the changes in its log.
//!
//! Format: JSON of etcd's `membership.Member`. Changes wrap it in a `raftpb.ConfChange`.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use replica::Member;
use serde_json::Value;

const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Change {
    #[prost(int32, tag = "2")]
    pub kind: i32,
    #[prost(uint64, tag = "3")]
    pub member_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub context: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Members(BTreeMap<u64, Member>);

impl Members {
    /// `None` if the JSON does not describe a member.
    pub(super) fn add(&mut self, json: &[u8]) -> Option<()> {
        let member = member(&serde_json::from_slice(json).ok()?)?;
        self.0.insert(member.id, member);
        Some(())
    }

    /// Applies a change. Repeating a change that is already in the database has no effect. `None` if the data is
    /// malformed.
    pub(super) fn change(&mut self, data: Bytes) -> Option<()> {
        let Change { kind, member_id, context } = Change::decode(data).ok()?;
        if kind == REMOVE {
            self.0.remove(&member_id);
            return Some(());
        }
        let json: Value = serde_json::from_slice(&context).ok()?;
        let changed = member(&json)?;
        match (kind, self.0.get_mut(&member_id)) {
            (ADD, Some(known)) if json["isPromote"] == true => known.is_learner = false,
            (ADD | ADD_LEARNER, None) => {
                self.0.insert(member_id, changed);
            }
            (ADD | ADD_LEARNER | UPDATE, Some(known)) => known.peer_urls = changed.peer_urls,
            (UPDATE, None) => {}
            _ => return None,
        }
        Some(())
    }

    pub(super) fn get(&self, id: u64) -> Option<&Member> {
        self.0.get(&id)
    }

    pub(super) fn all(&self) -> Vec<Member> {
        self.0.values().cloned().collect()
    }
}

fn member(json: &Value) -> Option<Member> {
    let texts = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(|text| text.as_str().map(str::to_owned)).collect()
    };
    Some(Member {
        id: json["id"].as_u64()?,
        name: json["name"].as_str().unwrap_or_default().to_owned(),
        peer_urls: texts(&json["peerURLs"]),
        client_urls: texts(&json["clientURLs"]),
        is_learner: json["isLearner"] == true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_members_are_made_as_etcd_makes_them() {
        let mut members = Members::default();
        let mut change = |kind, id: u64, json: &str| {
            let change = Change { kind, member_id: id, context: Bytes::copy_from_slice(json.as_bytes()) };
            members.change(change.encode_to_vec().into()).unwrap();
            members
                .all()
                .iter()
                .map(|m| format!("{}{}{:?}", m.id, m.is_learner, m.peer_urls))
                .collect::<String>()
        };
        assert_eq!(change(ADD, 1, r#"{"id":1,"peerURLs":["a"],"name":"x"}"#), r#"1false["a"]"#);
        let learner = r#"{"id":2,"peerURLs":["b"],"isLearner":true}"#;
        assert_eq!(change(ADD_LEARNER, 2, learner), r#"1false["a"]2true["b"]"#);
        let promoted = r#"{"id":2,"peerURLs":["b"],"isPromote":true}"#;
        assert_eq!(change(ADD, 2, promoted), r#"1false["a"]2false["b"]"#);
        assert_eq!(change(UPDATE, 1, r#"{"id":1,"peerURLs":["c"]}"#), r#"1false["c"]2false["b"]"#);
        assert_eq!(change(REMOVE, 1, ""), r#"2false["b"]"#);
        assert!(members.change(Bytes::from_static(b"\xff")).is_none());
    }
}
