//! The discovery and OpenAPI documents that clients have requested.

use aggregation::openapi::DocumentFetcher;
use apirequest::blocking::BlockingPool;
use apirequest::document::DocumentCache;

pub(crate) struct Documents {
    pub(crate) discovery: DocumentCache<Key>,
    /// By path below `/openapi/`
    pub(crate) openapi: DocumentCache<(String, Encoding)>,
    pub(crate) aggregated: DocumentFetcher,
    /// One OpenAPI document is created at a time, so that many clients that ask after a change cause the work once.
    pub(crate) pool: BlockingPool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Aggregated { core: bool },
    Groups,
    Group(String),
    Version(String, String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
}

impl Default for Documents {
    fn default() -> Documents {
        Documents {
            discovery: DocumentCache::default(),
            openapi: DocumentCache::default(),
            aggregated: DocumentFetcher::default(),
            pool: BlockingPool::new(1),
        }
    }
}
