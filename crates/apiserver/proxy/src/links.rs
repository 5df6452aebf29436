//! Makes the redirects and the links of a server behind a `proxy` subresource lead through that subresource.
//!
//! Invariants: the pages that wait in memory have a common limit. A page that is too large, or whose encoding cannot be
//! read, passes unchanged. Source: apimachinery util/proxy/transport.go.
//! Not here: the syntax of HTML (`links/html.rs`).

mod html;

use std::io::{Read, Write};
use std::sync::Arc;

use apimachinery::status::Status;
use apimachinery::url::Url;
use apirequest::blocking::BlockingPool;
use apirequest::{Body, response};
use bytes::Bytes;
use flate2::{Compression, read, write};
use futures_util::{StreamExt, stream};
use http::Response;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LOCATION};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Of a page as it arrives, unpacked, and rewritten.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Of all pages that are being received or sent.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Pages that are rewritten at the same time.
const REWRITES_MAX: usize = 2;

/// How a client reaches a server.
pub(crate) struct Route {
    /// The client's path that corresponds to the server's `/`
    pub(crate) prefix: String,
    pub(crate) server_host: String,
    /// As the client names the API server
    pub(crate) client_host: String,
}

impl Route {
    /// The link for the client; `None` if it is relative, invalid, or leads to a third server.
    fn link(&self, link: &str) -> Option<String> {
        let url = Url::parse(link).ok()?;
        let path = Some(url.escaped_path()).filter(|path| path.starts_with('/'))?;
        let part = |before: &str, text: &str, after: &str| match text {
            "" => String::new(),
            _ => [before, text, after].concat(),
        };
        let origin = match url.host.as_str() {
            "" if url.scheme.is_empty() => String::new(),
            host if host == self.server_host => String::new(),
            host if !host.is_empty() && host == self.client_host => part("", &url.scheme, ":") + "//" + host,
            _ => return None,
        };
        let prefix = if path.starts_with(&self.prefix) { "" } else { &self.prefix };
        Some(format!("{origin}{prefix}{path}{}{}", part("?", &url.query, ""), part("#", &url.fragment, "")))
    }

    /// `None` if the page must stay as it is.
    fn page(&self, sent: &[u8], encoding: &str) -> Option<Vec<u8>> {
        let reader: Box<dyn Read + '_> = match encoding {
            "gzip" => Box::new(read::MultiGzDecoder::new(sent)),
            "deflate" => Box::new(read::DeflateDecoder::new(sent)),
            _ => Box::new(sent),
        };
        let mut plain = Vec::new();
        reader.take(PAGE_BYTES_MAX as u64 + 1).read_to_end(&mut plain).ok()?;
        let page = html::with_links(&plain, &|link| self.link(link), PAGE_BYTES_MAX)?;
        match encoding {
            "gzip" => {
                let mut encoder = write::GzEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(&page).and_then(|()| encoder.finish()).ok()
            }
            "deflate" => {
                let mut encoder = write::DeflateEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(&page).and_then(|()| encoder.finish()).ok()
            }
            _ => Some(page),
        }
    }
}

pub(crate) struct Rewriter {
    /// One permit for each byte
    budget: Arc<Semaphore>,
    pool: BlockingPool,
}

/// Bytes that count against the budget until they are sent.
struct Held {
    bytes: Vec<u8>,
    permits: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for Rewriter {
    fn default() -> Rewriter {
        Rewriter { budget: Arc::new(Semaphore::new(HELD_BYTES_MAX)), pool: BlockingPool::new(REWRITES_MAX) }
    }
}

impl Rewriter {
    pub(crate) async fn rewrite(
        &self,
        route: Route,
        response: Response<Body>,
    ) -> Result<Response<Body>, Status> {
        let (mut parts, mut body) = response.into_parts();
        let header =
            |name: HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("");
        let is_page = header(CONTENT_TYPE).split(';').next().map(str::trim) == Some("text/html");
        let encoding = ["", "gzip", "deflate"].into_iter().find(|known| *known == header(CONTENT_ENCODING));
        let Some(encoding) = encoding.filter(|_| is_page && header(LOCATION).is_empty()) else {
            if let Some(moved) =
                route.link(header(LOCATION)).and_then(|link| HeaderValue::try_from(link).ok())
            {
                parts.headers.insert(LOCATION, moved);
            }
            return Ok(Response::from_parts(parts, body));
        };
        let mut page = Held { bytes: Vec::new(), permits: self.reserve(0)? };
        while let Some(frame) = body.frame().await {
            let broken =
                |error| Status::service_unavailable(format!("error trying to reach service: {error}"));
            let Ok(piece) = frame.map_err(broken)?.into_data() else { continue };
            page.permits.merge(self.reserve(piece.len())?);
            page.bytes.extend_from_slice(&piece);
            if page.bytes.len() > PAGE_BYTES_MAX {
                let start = stream::iter([Ok(Frame::data(Bytes::from_owner(page)))]);
                let whole = StreamBody::new(start.chain(BodyStream::new(body)));
                return Ok(Response::from_parts(parts, whole.boxed_unsync()));
            }
        }
        // The answer to HEAD keeps its length.
        if page.bytes.is_empty() {
            return Ok(Response::from_parts(parts, body));
        }
        let (rewritten, mut page) = self.pool.run(move || (route.page(&page.bytes, encoding), page)).await?;
        if let Some(bytes) = rewritten {
            drop(page);
            page = Held { permits: self.reserve(bytes.len())?, bytes };
            parts.headers.remove(CONTENT_LENGTH);
        }
        Ok(Response::from_parts(parts, response::full(Bytes::from_owner(page))))
    }

    fn reserve(&self, size_bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
        let permits = self.budget.clone().try_acquire_many_owned(size_bytes.try_into().unwrap_or(u32::MAX));
        permits.map_err(|_| {
            Status::too_many_requests("too many HTML pages are being proxied, please try again later", 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route() -> Route {
        Route {
            prefix: "/p".to_owned(),
            server_host: "pod:80".to_owned(),
            client_host: "api:6443".to_owned(),
        }
    }

    fn answer(headers: &[(&'static str, &'static str)], body: &[u8]) -> Response<Body> {
        let start =
            headers.iter().fold(Response::builder(), |start, (name, value)| start.header(*name, *value));
        start.body(response::full(body.to_vec())).unwrap()
    }

    async fn passed(headers: &[(&'static str, &'static str)], body: &[u8]) -> Bytes {
        let response = Rewriter::default().rewrite(route(), answer(headers, body)).await.unwrap();
        response.into_body().collect().await.unwrap().to_bytes()
    }

    const HTML: (&str, &str) = ("content-type", "text/html; charset=utf-8");
    const PAGE: &[u8] = b"<a href=/x>";
    const REWRITTEN: &[u8] = br#"<a href="/p/x">"#;

    #[test]
    fn absolute_links_to_the_server_get_the_prefix() {
        for (link, expected) in [
            ("/", "/p/"),
            ("/a b?c=d#e", "/p/a%20b?c=d#e"),
            ("/p/x", "/p/x"),
            ("http://pod:80/x", "/p/x"),
            ("//pod:80/x", "/p/x"),
            ("https://api:6443/x", "https://api:6443/p/x"),
        ] {
            assert_eq!(route().link(link).as_deref(), Some(expected), "{link}");
        }
        for kept in ["", "x", "../x", "#x", "//other/x", "http://pod:8080/x", "mailto:a@b", "file:/x", "/%zz"]
        {
            assert_eq!(route().link(kept), None, "{kept}");
        }
    }

    #[tokio::test]
    async fn only_pages_that_can_be_read_are_rewritten() {
        assert_eq!(passed(&[HTML], PAGE).await, REWRITTEN);
        assert_eq!(passed(&[("content-type", "text/plain")], PAGE).await, PAGE);
        for other in [("content-encoding", "br"), ("content-encoding", "gzip"), ("location", "/x")] {
            assert_eq!(passed(&[HTML, other], PAGE).await, PAGE, "{other:?}");
        }
        let moved = Rewriter::default().rewrite(route(), answer(&[("location", "/x")], b"")).await.unwrap();
        assert_eq!(moved.headers()[LOCATION], "/p/x");
    }

    #[tokio::test]
    async fn a_compressed_page_stays_compressed() {
        let all = |mut reader: Box<dyn Read + '_>| {
            let mut bytes = Vec::new();
            reader.read_to_end(&mut bytes).map(|_| bytes).unwrap()
        };
        let sent = all(Box::new(read::GzEncoder::new(PAGE, Compression::fast())));
        let received = passed(&[HTML, ("content-encoding", "gzip")], &sent).await;
        assert_eq!(all(Box::new(read::GzDecoder::new(&received[..]))), REWRITTEN);
        let sent = all(Box::new(read::DeflateEncoder::new(PAGE, Compression::fast())));
        let received = passed(&[HTML, ("content-encoding", "deflate")], &sent).await;
        assert_eq!(all(Box::new(read::DeflateDecoder::new(&received[..]))), REWRITTEN);
    }

    #[tokio::test]
    async fn large_pages_pass_unchanged_and_count_until_they_are_sent() {
        let large = [PAGE, &vec![b' '; PAGE_BYTES_MAX]].concat();
        assert!(passed(&[HTML], &large).await == large);
        let (rewriter, mut unsent) = (Rewriter::default(), Vec::new());
        for _ in 0..HELD_BYTES_MAX / large.len() {
            unsent.push(rewriter.rewrite(route(), answer(&[HTML], &large)).await.unwrap());
        }
        let refusal = rewriter.rewrite(route(), answer(&[HTML], &large)).await.err();
        assert_eq!(refusal.map(|status| status.code), Some(429));
        unsent.clear();
        assert!(rewriter.rewrite(route(), answer(&[HTML], &large)).await.is_ok());
    }
}
