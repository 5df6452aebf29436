//! VolumeAttributesClass.

use super::storage_class;
use crate::Value;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy};
use crate::views::storagev1::{VolumeAttributesClass, VolumeAttributesClassAt};

pub(crate) struct VolumeAttributesClassStrategy;

impl<'a> Strategy<'a> for VolumeAttributesClassStrategy {
    type Object = VolumeAttributesClass<'a>;

    const OPTIONS: Options = Options { returns_deleted_object: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("DriverName", "The CSI driver that applies the attributes."), AGE];

    fn validate(class: VolumeAttributesClassAt<'_>, _old: Option<VolumeAttributesClass<'_>>) {
        storage_class::provisioner(&class.driver_name());
        class.parameters().require("must contain at least one key/value pair");
        storage_class::parameters(class.parameters());
    }

    fn validate_update(class: VolumeAttributesClassAt<'_>, old: VolumeAttributesClass<'_>) {
        if class.driver_name().differs_from(old.driver_name()) {
            class.driver_name().forbidden("updates to driverName are forbidden.");
        }
        if class.parameters().differs_from(old.parameters()) {
            class.parameters().forbidden("updates to parameters are forbidden.");
        }
    }

    fn cells(class: VolumeAttributesClass<'_>, now: Now) -> Vec<Value> {
        cells![class.metadata().name(), class.driver_name(), now.age(class)]
    }
}
