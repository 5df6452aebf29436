//! DeviceClass.

use super::parts;
use crate::groups::core::resources;
use crate::strategy::{Options, PrefixCheck, Strategy};
use crate::views::ListAt;
use crate::views::resourcev1::{DeviceClass, DeviceClassAt, DeviceSelector};

pub(crate) struct DeviceClassStrategy;

impl<'a> Strategy<'a> for DeviceClassStrategy {
    type Object = DeviceClass<'a>;

    const OPTIONS: Options =
        Options { returns_deleted_object: true, prefix_check: PrefixCheck::Never, ..Options::DEFAULT };

    fn validate(class: DeviceClassAt<'_>, _old: Option<DeviceClass<'_>>) {
        let spec = class.spec();
        parts::selectors(spec.selectors());
        parts::list(spec.config(), parts::CONFIGURATIONS_MAX, |one| {
            parts::opaque_configuration(one.opaque())
        });
        let name = spec.extended_resource_name();
        if name.is_set() && !resources::is_extended(name.text()) {
            name.invalid("must be a valid extended resource name");
        }
    }

    fn validate_update(_new: DeviceClassAt<'_>, _old: DeviceClass<'_>) {}

    fn device_selectors(class: DeviceClassAt<'a>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        vec![class.spec().selectors()]
    }
}
