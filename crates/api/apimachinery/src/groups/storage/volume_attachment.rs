//! VolumeAttachment.

use super::storage_class::PARAMETERS_SIZE_BYTES_MAX;
use crate::groups::core::{persistent_volume, volume};
use crate::printer::{AGE, Column, NAME, Now, boolean, cells, column};
use crate::strategy::{MetadataField, Options, Status, Strategy, Subresource};
use crate::views::storagev1::{VolumeAttachment, VolumeAttachmentAt};
use crate::{Value, checks, names};

pub(crate) struct VolumeAttachmentStrategy;

impl<'a> Strategy<'a> for VolumeAttachmentStrategy {
    type Object = VolumeAttachment<'a>;

    const OPTIONS: Options = Options { returns_deleted_object: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        Column { format: "name", ..column("Attacher", "The volume driver that handles this request.") },
        column("PV", "The persistent volume to attach."),
        column("Node", "The node that the volume is attached to."),
        boolean("Attached", "Whether the volume is attached."),
        AGE,
    ];

    fn validate(attachment: VolumeAttachmentAt<'_>, _old: Option<VolumeAttachment<'_>>) {
        let spec = attachment.spec();
        volume::driver_name(&spec.attacher());
        let source = spec.source();
        let (name, inline) = (source.persistent_volume_name(), source.inline_volume_spec());
        const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
        match (name.is_set(), inline.is_set()) {
            (false, false) => source.required(ONE),
            (true, true) => source.forbidden(ONE),
            (true, false) => {
                name.require("must specify non empty persistentVolumeName");
            }
            (false, true) => persistent_volume::inline_spec(inline),
        }
        spec.node_name().format_even_empty(names::dns1123_subdomain);
        name.format_if_set(names::dns1123_subdomain);
    }

    fn validate_update(attachment: VolumeAttachmentAt<'_>, old: VolumeAttachment<'_>) {
        attachment.spec().require_unchanged_generated_since(37, old.spec());
    }

    fn cells(attachment: VolumeAttachment<'_>, now: Now) -> Vec<Value> {
        let spec = attachment.spec();
        let volume = spec.source().persistent_volume_name().unwrap_or("");
        cells![
            attachment.metadata().name(),
            spec.attacher(),
            volume,
            spec.node_name(),
            attachment.status().attached(),
            now.age(attachment)
        ]
    }
}

impl Subresource<'_, Status> for VolumeAttachmentStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(attachment: VolumeAttachmentAt<'_>, _old: VolumeAttachment<'_>) {
        const MESSAGE_BYTES_MAX: usize = 1024;
        checks::metadata::prefix(attachment.metadata(), names::dns1123_subdomain);
        let status = attachment.status();
        let metadata = status.attachment_metadata();
        if metadata.entries().map(|(name, value)| name.len() + value.len()).sum::<usize>()
            > PARAMETERS_SIZE_BYTES_MAX
        {
            metadata.too_long(PARAMETERS_SIZE_BYTES_MAX);
        }
        for error in [status.attach_error(), status.detach_error()] {
            if error.message().len() > MESSAGE_BYTES_MAX {
                // Upstream names the other limit here.
                error.message().too_long(if error.is_since(37) {
                    MESSAGE_BYTES_MAX
                } else {
                    PARAMETERS_SIZE_BYTES_MAX
                });
            }
            error.error_code().between(0, i64::from(i32::MAX));
        }
    }
}
