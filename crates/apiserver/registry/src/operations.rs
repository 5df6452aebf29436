//! What other crates ask of the registry.
//!
//! The futures are boxed, so that they are compiled here and not again in each crate that awaits them.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::status::Status;
use apirequest::options::DeleteOptions;
use futures_util::future::BoxFuture;
use storage::object::Object;

use crate::update::Edit;
use crate::{Deleted, Part, Registry, Source, Updated, Write};

type Outcome<'a, T> = BoxFuture<'a, Result<T, Status>>;

impl Registry {
    /// `value` was checked against the schema, and has the namespace of the request.
    pub fn create<'a>(&'a self, write: &'a Write<'_>, value: Value) -> Outcome<'a, Arc<Object>> {
        self.create_at(write, "", value)
    }

    /// Like `create`, for a PUT or a PATCH, whose path has a name.
    pub fn create_at<'a>(
        &'a self,
        write: &'a Write<'_>,
        name: &'a str,
        value: Value,
    ) -> Outcome<'a, Arc<Object>> {
        Box::pin(self.create_object(write, name, value))
    }

    /// Creates objects that the server needs, as many per transaction as the store allows. Returns `false` if one of
    /// them existed; then the other objects of its transaction were not written. The same if one belongs to
    /// another store than the main one.
    pub fn create_together<'a>(&'a self, objects: Vec<(Write<'a>, Value)>) -> Outcome<'a, bool> {
        Box::pin(self.create_objects(objects))
    }

    pub fn update<'a>(
        &'a self,
        write: &'a Write<'_>,
        name: &'a str,
        part: Part,
        source: Source,
        edit: Edit<'a>,
    ) -> Outcome<'a, Updated> {
        Box::pin(self.update_object(write, name, part, source, edit))
    }

    pub fn delete<'a>(
        &'a self,
        write: &'a Write<'_>,
        name: &'a str,
        options: &'a DeleteOptions,
    ) -> Outcome<'a, Deleted> {
        Box::pin(self.delete_object(write, name, options))
    }

    /// `binding` was checked, and has passed admission. Returns `false` if the pod does not exist.
    pub fn bind<'a>(&'a self, write: &'a Write<'_>, name: &'a str, binding: &'a Value) -> Outcome<'a, bool> {
        Box::pin(self.bind_pod(write, name, binding))
    }

    /// Lets plugins check and change a body that is not stored as an object: a Binding, an Eviction or a TokenRequest,
    /// each created under another object's name.
    pub fn admit_body<'a>(
        &'a self,
        write: &'a Write<'_>,
        name: &'a str,
        body: &'a mut Value,
    ) -> Outcome<'a, ()> {
        Box::pin(self.admit_other_body(write, name, body))
    }
}
