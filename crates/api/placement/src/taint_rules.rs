//! DeviceTaintRules: which devices a rule taints. The scheduler and the eviction controller both ask this.

use apimachinery::views::View;
use apimachinery::views::resourcev1::DeviceTaintRule;

/// Whether the rule selects a device. One without a selector selects none, one with an empty selector all.
pub fn rule_selects(rule: DeviceTaintRule<'_>, driver: &str, pool: &str, device: &str) -> bool {
    let selector = rule.spec().device_selector();
    let parts = [(selector.device(), device), (selector.pool(), pool), (selector.driver(), driver)];
    selector.is_set() && parts.iter().all(|(wanted, found)| wanted.is_none_or(|wanted| wanted == *found))
}
