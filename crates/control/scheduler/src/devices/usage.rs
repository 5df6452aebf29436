//! The devices of allocated claims, and the used amounts of shared devices.

use std::collections::HashMap;
use std::sync::Arc;

use apimachinery::quantity::Quantity;
use apimachinery::views::resourcev1;

use super::capacity::{Amounts, amounts};
use super::slices::device_id;

/// A device that a claim uses, and how much of it if others can use it, too.
#[derive(Debug)]
pub(super) struct Used {
    device: Arc<str>,
    shared: Option<Amounts>,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Number of claims by device.
    exclusive: HashMap<Arc<str>, u32>,
    /// Number of allocations and the sum of what they take.
    shared: HashMap<Arc<str>, (u32, Amounts)>,
}

/// The devices of an allocation, without those that are used for administration, which others can use, too.
pub(super) fn used(allocation: resourcev1::AllocationResult<'_>) -> Vec<Used> {
    let results = allocation.devices().results().iter().filter(|result| result.admin_access() != Some(true));
    let used = results.map(|result| Used {
        device: device_id(result.driver(), result.pool(), result.device()),
        shared: result.share_id().map(|_| amounts(result.consumed_capacity())),
    });
    used.collect()
}

impl Usage {
    pub(super) fn add(&mut self, used: &[Used]) {
        for Used { device, shared } in used {
            match shared {
                None => *self.exclusive.entry(device.clone()).or_default() += 1,
                Some(amounts) => {
                    let (number, sum) = self.shared.entry(device.clone()).or_default();
                    *number += 1;
                    for (name, amount) in amounts {
                        *sum.entry(name.clone()).or_insert(Quantity::ZERO) += *amount;
                    }
                }
            }
        }
    }

    pub(super) fn remove(&mut self, used: &[Used]) {
        for Used { device, shared } in used {
            match shared {
                None => {
                    if let Some(number) = self.exclusive.get_mut(device) {
                        *number -= 1;
                        if *number == 0 {
                            self.exclusive.remove(device);
                        }
                    }
                }
                Some(amounts) => {
                    let Some((number, sum)) = self.shared.get_mut(device) else { continue };
                    *number -= 1;
                    for (name, amount) in amounts {
                        if let Some(sum) = sum.get_mut(name) {
                            *sum -= *amount;
                        }
                    }
                    if *number == 0 {
                        self.shared.remove(device);
                    }
                }
            }
        }
    }

    /// Whether a claim has the device for itself.
    pub(super) fn is_exclusive(&self, device: &str) -> bool {
        self.exclusive.contains_key(device)
    }

    pub(super) fn is_shared(&self, device: &str) -> bool {
        self.shared.contains_key(device)
    }

    /// How much of a shared device is taken.
    pub(super) fn taken(&self, device: &str, capacity: &str) -> Quantity {
        let amounts = self.shared.get(device).map(|(_, amounts)| amounts);
        amounts.and_then(|amounts| amounts.get(capacity)).copied().unwrap_or(Quantity::ZERO)
    }
}
