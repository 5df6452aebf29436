//! What a list shows of each record.
//!
//! The length of a list is sent first. It follows from the records' layouts, so each text is unpacked only once.

use std::borrow::Cow;
use std::sync::Arc;

use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use storage::record::Record;

use super::{metadata_message, shown_metadata};

pub(super) struct Content {
    pub(super) resource: Arc<Resource>,
    pub(super) form: Form,
}

#[derive(Clone, Copy)]
pub(super) enum Form {
    /// Without `kind` and `apiVersion`.
    Json,
    JsonMetadata,
    Protobuf,
    ProtobufMetadata,
}

impl Content {
    pub(super) fn of<'a>(&self, record: &'a Record) -> Result<Cow<'a, [u8]>, Status> {
        let resource = &self.resource;
        match self.form {
            Form::Json => Ok(record.open().into_tail()),
            Form::JsonMetadata => Ok(shown_metadata(resource, record.open().into_metadata())),
            Form::Protobuf => Ok(record.protobuf(resource.type_name).map_err(Status::internal)?.read()),
            Form::ProtobufMetadata => metadata_message(resource, record),
        }
    }

    pub(super) fn size_bytes(&self, record: &Record) -> Result<usize, Status> {
        let shows_stored_metadata = self.resource.options().field_annotation.is_none();
        let known = match self.form {
            Form::Json => Some(record.tail_size_bytes()),
            Form::JsonMetadata => shows_stored_metadata.then(|| record.metadata_size_bytes()),
            Form::Protobuf => {
                Some(record.protobuf(self.resource.type_name).map_err(Status::internal)?.size_bytes())
            }
            Form::ProtobufMetadata => record.metadata_protobuf_size_bytes().filter(|_| shows_stored_metadata),
        };
        known.map_or_else(|| Ok(self.of(record)?.len()), Ok)
    }
}
