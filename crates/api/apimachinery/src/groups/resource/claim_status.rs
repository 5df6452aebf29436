//! The status of a ResourceClaim: its allocation, its users, and what drivers report about its devices.

use std::collections::BTreeSet;

use serde_json::json;

use super::claim::REQUESTS_MAX;
use super::parts::{CONFIGURATIONS_MAX, list, set};
use super::{claim, parts};
use crate::checks::{conditions, ip};
use crate::groups::core::pod::placement;
use crate::groups::core::volume;
use crate::views::resourcev1::{
    AllocatedDeviceStatus, AllocatedDeviceStatusAt, AllocationResultAt, DeviceRequest, ResourceClaim,
    ResourceClaimAt, ResourceClaimMut,
};
use crate::views::{Cursor, List, View, ViewMut};
use crate::{Value, names};

const USERS_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const INTERFACE_NAME_BYTES_MAX: usize = 256;
const HARDWARE_ADDRESS_BYTES_MAX: usize = 128;
const ADDRESSES_MAX: usize = 16;

/// A device, or a share of it, in the allocation or in `status.devices` of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceId<'a> {
    pub driver: &'a str,
    pool: &'a str,
    device: &'a str,
    share: &'a str,
}

impl<'a> DeviceId<'a> {
    /// Of an item of `status.devices`, or of the allocation's results, which have the same four fields.
    pub fn of(entry: &'a Value) -> DeviceId<'a> {
        let entry = AllocatedDeviceStatus::of(entry);
        DeviceId {
            driver: entry.driver(),
            pool: entry.pool(),
            device: entry.device(),
            share: entry.share_id().unwrap_or(""),
        }
    }

    pub fn allocated_to(claim: &'a Value) -> BTreeSet<DeviceId<'a>> {
        let results = ResourceClaim::of(claim).status().allocation().devices().results();
        results.as_slice().iter().map(DeviceId::of).collect()
    }

    fn shown(self) -> Value {
        json!({"Driver": self.driver, "Pool": self.pool, "Device": self.device, "ShareID": self.share})
    }
}

/// What drivers reported about a device goes with its allocation, because the client may not know that field.
pub(super) fn drop_deallocated(mut claim: ResourceClaimMut<'_>, old: ResourceClaim<'_>) {
    let sent = claim.view();
    let (before, now) = (DeviceId::allocated_to(old.json()), DeviceId::allocated_to(sent.json()));
    let stays =
        |device: &&Value| !before.contains(&DeviceId::of(device)) || now.contains(&DeviceId::of(device));
    let kept: Vec<Value> = sent.status().devices().as_slice().iter().filter(stays).cloned().collect();
    claim.status().devices().set_json(if kept.is_empty() { Value::Null } else { kept.into() });
}

pub(super) fn validate(claim: ResourceClaimAt<'_>, old: ResourceClaim<'_>) {
    let (status, before) = (claim.status(), old.status());
    let (users, allocated) = (status.reserved_for(), status.allocation());
    set(
        users,
        USERS_MAX,
        |user| user.uid().text(),
        |user| {
            user.resource().require("");
            user.name().require("");
            user.uid().require("");
        },
    );
    let devices = DeviceId::allocated_to(claim.json());
    set(status.devices(), usize::MAX, |one| DeviceId::of(one.json()).shown(), |one| device(one, &devices));
    let is_new = |user: &Value| !before.reserved_for().as_slice().contains(user);
    if !users.is_empty() && !allocated.is_set() {
        users.forbidden("may not be specified when `allocated` is not set");
    } else if claim.metadata().deletion_timestamp().is_set() && users.view().as_slice().iter().any(is_new) {
        users.forbidden(
            "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set",
        );
    }
    match (allocated.is_set(), before.allocation().option()) {
        (false, _) => {}
        (true, None) => allocation(allocated, claim.spec().devices().requests().view()),
        (true, Some(known)) if allocated.is_since(37) && allocated.differs_from(known) => {
            allocated.invalid_as(crate::Value::Null, "field cannot be modified once set");
        }
        (true, Some(known)) => allocated.require_unchanged(known),
    }
}

fn allocation(allocation: AllocationResultAt<'_>, requests: List<'_, DeviceRequest<'_>>) {
    let devices = allocation.devices();
    list(devices.results(), REQUESTS_MAX, |result| {
        claim::reference(&result.request(), requests);
        identity(&result.driver(), &result.pool(), &result.device(), &result.share_id());
        parts::binding_conditions(result.binding_conditions(), result.binding_failure_conditions());
        if result.is_since(37) {
            claim::tolerations(result.tolerations());
        }
    });
    // Those of the class and those of the claim.
    list(devices.config(), 2 * CONFIGURATIONS_MAX, |one| {
        one.source().require_one_of(&["FromClaim", "FromClass"]);
        claim::references(one.requests(), requests);
        parts::opaque_configuration(one.opaque());
    });
    if allocation.node_selector().is_set() {
        placement::node_selector(allocation.node_selector());
    }
}

fn identity(driver: &Cursor<'_>, pool: &Cursor<'_>, device: &Cursor<'_>, share: &Cursor<'_>) {
    volume::driver_name(driver);
    parts::pool_name(pool);
    device.format_even_empty(names::dns1123_label);
    if share.is_set() {
        uuid(share);
    }
}

fn uuid(at: &Cursor<'_>) {
    let text = at.text().as_bytes();
    let has_groups = |text: &[u8]| {
        let fits = |(index, letter): (usize, &u8)| match index {
            8 | 13 | 18 | 23 => *letter == b'-',
            _ => letter.is_ascii_hexdigit(),
        };
        text.iter().enumerate().all(fits)
    };
    let refuse = |why: &str| at.invalid(format!("error validating uid: {why}"));
    let is_uuid = match (text.len(), text) {
        (32, _) => text.iter().all(u8::is_ascii_hexdigit),
        (36, inner) | (38, [b'{', inner @ .., b'}']) => has_groups(inner),
        (38, _) => return refuse("invalid bracketed UUID format"),
        (45, _) if text[..9].eq_ignore_ascii_case(b"urn:uuid:") => has_groups(&text[9..]),
        (45, _) => return refuse(&format!("invalid urn prefix: {:?}", String::from_utf8_lossy(&text[..9]))),
        (length, _) => return refuse(&format!("invalid UUID length: {length}")),
    };
    if !is_uuid {
        refuse("invalid UUID format");
    } else if text.len() != 36 || text.iter().any(u8::is_ascii_uppercase) {
        at.invalid(
            "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
             hexadecimal characters",
        );
    }
}

fn device(device: AllocatedDeviceStatusAt<'_>, allocated: &BTreeSet<DeviceId<'_>>) {
    identity(&device.driver(), &device.pool(), &device.device(), &device.share_id());
    let id = DeviceId::of(device.json());
    if !allocated.contains(&id) {
        device.invalid_as(id.shown(), "must be an allocated device in the claim");
    }
    device.conditions().max_items(CONDITIONS_MAX);
    conditions::standard(device.conditions());
    if device.data().is_set() {
        parts::driver_data(&device.data());
    }
    let network = device.network_data();
    network.interface_name().max_bytes(INTERFACE_NAME_BYTES_MAX);
    network.hardware_address().max_bytes(HARDWARE_ADDRESS_BYTES_MAX);
    set(network.ips(), ADDRESSES_MAX, |one| one.text(), |one| ip::interface_address(&one));
}
