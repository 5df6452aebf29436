//! A watch as a stream of events.
//!
//! An `ERROR` event ends the stream with an error. `None` means that the server closed the stream normally. A server
//! in this process may send an event in three pieces: what comes before the object, its own text of the object, and
//! the closing brace. Then the text is taken over and not copied.

use apimachinery::status::Status;
use apimachinery::{json, meta};
use bytes::{Buf as _, Bytes};
use http::Method;
use http_body_util::BodyExt;

use crate::framing::Framing;
use crate::{Body, Error, ObjectText, Value, object_text};

#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent<T = Value> {
    Added(T),
    Modified(T),
    /// The last version of the object, with the resource version of the deletion.
    Deleted(T),
    /// Everything up to this resource version has been sent.
    Bookmark {
        resource_version: String,
        initial_events_end: bool,
    },
}

pub struct WatchStream {
    body: Body,
    path: String,
    framing: Framing,
    /// The type of an event whose object comes next, and the piece that says so.
    begun: Option<(String, Bytes)>,
    /// The brace that ends an event comes next.
    closes: bool,
    ended: bool,
}

/// An event as it arrived.
struct Raw {
    kind: String,
    object: Bytes,
    /// The server keeps this text anyway.
    is_shared: bool,
}

impl WatchStream {
    pub(crate) fn new(body: Body, path: String) -> WatchStream {
        WatchStream { body, path, framing: Framing::default(), begun: None, closes: false, ended: false }
    }

    /// Cancel safe: a dropped call loses nothing.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Error>> {
        self.read(|raw| serde_json::from_slice(&raw.object)).await
    }

    /// The same with objects as texts.
    pub(crate) async fn next_text(&mut self) -> Option<Result<WatchEvent<ObjectText>, Error>> {
        self.read(|raw| match raw.is_shared {
            true => ObjectText::shared(raw.object),
            false => ObjectText::copied(&raw.object),
        })
        .await
    }

    async fn read<T>(
        &mut self,
        decode: impl FnOnce(Raw) -> Result<T, serde_json::Error>,
    ) -> Option<Result<WatchEvent<T>, Error>> {
        let event = match self.next_raw().await? {
            Ok(raw) => self.parse(raw, decode),
            Err(error) => Err(error),
        };
        self.ended |= event.is_err();
        Some(event)
    }

    async fn next_raw(&mut self) -> Option<Result<Raw, Error>> {
        while !self.ended {
            match self.framing.next() {
                Ok(Some(frame)) => return Some(self.split(&frame)),
                Ok(None) => {}
                Err(error) => return Some(Err(self.unreadable(error.to_string()))),
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data()
                        && let Some(raw) = self.take(data)
                    {
                        return Some(Ok(raw));
                    }
                }
                Some(Err(error)) => return Some(Err(Error::broken(&Method::GET, &self.path, error))),
                None => {
                    self.ended = true;
                    if !self.framing.is_empty() || self.begun.is_some() {
                        let source = "the stream ended inside an event".into();
                        return Some(Err(Error::broken(&Method::GET, &self.path, source)));
                    }
                }
            }
        }
        None
    }

    /// A piece of the stream; the answer is an event that it completes without being copied.
    fn take(&mut self, mut data: Bytes) -> Option<Raw> {
        if std::mem::take(&mut self.closes) && data.first() == Some(&b'}') {
            data.advance(1);
        }
        if let Some((kind, piece)) = self.begun.take() {
            if object_text::is_known(&data) || is_object(&data) {
                self.closes = true;
                return Some(Raw { kind, object: data, is_shared: true });
            }
            self.framing.push(&piece);
            self.framing.push(&data);
            return None;
        }
        match begun(&data).filter(|_| self.framing.is_empty()) {
            Some(kind) => self.begun = Some((kind, data)),
            None => self.framing.push(&data),
        }
        None
    }

    fn split(&self, frame: &Bytes) -> Result<Raw, Error> {
        let (kind, object) = (json::text::find(frame, &["type"]), json::text::find(frame, &["object"]));
        if let (Some(kind), Some(object)) = (kind, object) {
            let kind = String::from_utf8_lossy(kind).trim_matches('"').to_owned();
            return Ok(Raw { kind, object: frame.slice_ref(object), is_shared: false });
        }
        // The event has white space or other syntax that needs the full parser.
        let event: Value =
            serde_json::from_slice(frame).map_err(|error| self.unreadable(error.to_string()))?;
        let kind = event.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        let object = event.get("object").map(Value::to_string).unwrap_or_default();
        Ok(Raw { kind, object: Bytes::from(object), is_shared: false })
    }

    fn unreadable(&self, detail: String) -> Error {
        Error::Answer { method: "GET".to_owned(), path: self.path.clone(), detail }
    }

    fn parse<T>(
        &self,
        raw: Raw,
        decode: impl FnOnce(Raw) -> Result<T, serde_json::Error>,
    ) -> Result<WatchEvent<T>, Error> {
        let unreadable = |error: serde_json::Error| self.unreadable(error.to_string());
        let wrap = match raw.kind.as_str() {
            "ADDED" => WatchEvent::Added,
            "MODIFIED" => WatchEvent::Modified,
            "DELETED" => WatchEvent::Deleted,
            "BOOKMARK" => {
                let object: Value = serde_json::from_slice(&raw.object).map_err(unreadable)?;
                let meta = meta::of(&object);
                return Ok(WatchEvent::Bookmark {
                    resource_version: meta.resource_version().to_owned(),
                    initial_events_end: meta.annotation("k8s.io/initial-events-end") == Some("true"),
                });
            }
            "ERROR" => {
                let object: Value = serde_json::from_slice(&raw.object).map_err(unreadable)?;
                return Err(match Status::from_value(&object) {
                    Some(status) => Error::Status(status),
                    None => self.unreadable(format!("error event without a Status: {object}")),
                });
            }
            other => return Err(self.unreadable(format!("unknown event type {other:?}"))),
        };
        decode(raw).map(wrap).map_err(unreadable)
    }
}

/// The type of the event that a piece begins, if the piece ends where its object comes.
fn begun(piece: &[u8]) -> Option<String> {
    let before = piece.strip_suffix(b"\"object\":")?;
    let event: Value = serde_json::from_slice(&[before, b"\"object\":null}"].concat()).ok()?;
    event.get("type")?.as_str().map(str::to_owned)
}

/// Whether a piece is exactly one object.
fn is_object(piece: &[u8]) -> bool {
    let mut members = json::text::members(piece, 0);
    members.by_ref().for_each(drop);
    members.end() == Some(piece.len())
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream")
            .field("path", &self.path)
            .field("ended", &self.ended)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;
    use crate::BoxError;

    /// What a stream of these pieces brings: type, name, and whether the text was taken over.
    async fn read(pieces: &[&'static str]) -> Vec<String> {
        let frames: Vec<Result<Frame<Bytes>, BoxError>> =
            pieces.iter().map(|piece| Ok(Frame::data(Bytes::from_static(piece.as_bytes())))).collect();
        let body = StreamBody::new(futures_util::stream::iter(frames)).boxed_unsync();
        let mut stream = WatchStream::new(body, String::new());
        let mut found = Vec::new();
        while let Some(raw) = stream.next_raw().await {
            found.push(match raw {
                Ok(raw) => {
                    let sign = if raw.is_shared { "=" } else { "" };
                    format!("{}{sign}{}", raw.kind, String::from_utf8_lossy(&raw.object))
                }
                Err(error) => {
                    stream.ended = true;
                    error.to_string()
                }
            });
        }
        found
    }

    #[tokio::test]
    async fn a_text_that_comes_as_a_piece_of_its_own_is_taken_over() {
        let added = "{\"type\":\"ADDED\",\"object\":";
        let pieces = [added, "{\"a\":{}}", "}\n{\"type\":\"MODIFIED\",\"object\":", "{\"a\":1}", "}\n"];
        assert_eq!(read(&pieces).await, ["ADDED={\"a\":{}}", "MODIFIED={\"a\":1}"]);
        let more = [added, "{\"a\":{}}", "}\n{\"type\":\"BOOKMARK\",\"object\":{}}\n", added, "{}", "}"];
        assert_eq!(read(&more).await, ["ADDED={\"a\":{}}", "BOOKMARK{}", "ADDED={}"]);
        // Pieces of a network can end anywhere.
        for pieces in [[added, "{\"a\":{}", "}}"], [added, "{\"a\":{}}}", "\n"], [added, "{\"a\":", "{}}}\n"]]
        {
            assert_eq!(read(&pieces).await, ["ADDED{\"a\":{}}"], "{pieces:?}");
        }
        let cut = read(&[added]).await;
        assert!(cut[0].contains("ended inside an event"), "{cut:?}");
    }
}
