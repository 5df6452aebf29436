//! IPAddress: the reservation of an address, which is its name.

use crate::checks::ip;
use crate::printer::{Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy};
use crate::views::networkingv1::{IPAddress, IPAddressAt};
use crate::views::{View, collect_errors};
use crate::{Value, names};

pub(crate) struct IPAddressStrategy;

impl<'a> Strategy<'a> for IPAddressStrategy {
    type Object = IPAddress<'a>;

    const OPTIONS: Options =
        Options { name_format: canonical_address, generates_no_suffix: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("ParentRef", "The object that has this address.")];

    fn validate(address: IPAddressAt<'_>, _old: Option<IPAddress<'_>>) {
        let spec = address.spec();
        let parent = spec.parent_ref();
        if !parent.is_set() {
            parent.required("");
            return;
        }
        parent.group().format(names::dns1123_subdomain);
        parent.resource().require_format(names::path_segment);
        parent.name().require_format(names::path_segment);
        parent.namespace().format(names::path_segment);
    }

    fn validate_update(address: IPAddressAt<'_>, old: IPAddress<'_>) {
        address.spec().parent_ref().require_unchanged(old.spec().parent_ref());
    }

    fn cells(address: IPAddress<'_>, now: Now) -> Vec<Value> {
        let parent = address.spec().parent_ref();
        let joined = |parts: &[&str], separator: &str| {
            parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
        };
        let resource = joined(&[parent.resource(), parent.group()], ".").to_lowercase();
        let path = joined(&[&resource, parent.namespace(), parent.name()], "/");
        let parent = if parent.is_set() { path.as_str() } else { "<none>" };
        // As upstream, the row ends with the age, although the table has no column for it.
        cells![address.metadata().name(), parent, now.age(address)]
    }
}

fn canonical_address(name: &str) -> Vec<String> {
    let errors = collect_errors(&name.into(), |at| _ = ip::canonical_address(&at));
    errors.into_iter().map(|error| error.detail).collect()
}
