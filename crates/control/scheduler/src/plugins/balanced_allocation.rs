//! NodeResourcesBalancedAllocation: prefers nodes on which this pod brings the utilization of cpu and memory closer
//! together.
//!
//! The formula of Kubernetes 1.36 (up to 1.35 it was `balance(with the pod)` alone): with
//! `balance = ⌊(1 − standard deviation of the shares in use) · 100⌋` the score is
//! `50 + (50 + balance(with the pod) − balance(without it)) / 2`, in integers; unchanged balance gives 75.

use crate::cluster::Cluster;
use crate::devices::Devices;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::resource_weights::{Usage, WeightedResource};
use crate::plugins::{CycleState, Plugin, Prepared, SCORE_MAX};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct BalancedAllocation {
    pub(crate) resources: Vec<WeightedResource>,
}

#[derive(Clone)]
struct State<'a> {
    resources: &'a [WeightedResource],
    pod: &'a Pod,
    devices: &'a Devices,
}

impl Plugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { resources: &self.resources, pod, devices: &cluster.devices })
            .filters_if(false))
    }

    fn should_requeue(&self, _pod: &Pod, _event: &Event<'_>) -> bool {
        false
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    /// A pod without requests does not change the balance.
    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        self.resources.iter().any(|resource| resource.resource_name.of(&self.pod.requests.needed) != 0)
    }

    fn score(&self, node: &Node) -> i64 {
        let usages = self.resources.iter();
        let mut usages = usages.filter_map(|resource| {
            resource.usage(&self.pod.requests.needed, node, &node.requested, self.devices)
        });
        let (without, with) = match (usages.next(), usages.next()) {
            (Some(first), Some(second)) => match usages.next() {
                None => (
                    balance_of_two(&first, &second, |usage| usage.used),
                    balance_of_two(&first, &second, |usage| usage.used_with_pod),
                ),
                Some(third) => {
                    let all: Vec<Usage> = [first, second, third].into_iter().chain(usages).collect();
                    (balance(&all, |usage| usage.used), balance(&all, |usage| usage.used_with_pod))
                }
            },
            _ => (SCORE_MAX, SCORE_MAX), // a single resource is always balanced
        };
        let half = SCORE_MAX / 2;
        half + (half + with - without) / 2
    }
}

fn share(usage: &Usage, used: impl Fn(&Usage) -> i64) -> f64 {
    (used(usage) as f64 / usage.offered as f64).min(1.0)
}

fn score_of(deviation: f64) -> i64 {
    ((1.0 - deviation) * SCORE_MAX as f64) as i64
}

/// The common case, without a list.
fn balance_of_two(first: &Usage, second: &Usage, used: impl Fn(&Usage) -> i64) -> i64 {
    score_of(((share(first, &used) - share(second, &used)) / 2.0).abs())
}

fn balance(usages: &[Usage], used: impl Fn(&Usage) -> i64) -> i64 {
    let count = usages.len() as f64;
    let shares = || usages.iter().map(|usage| share(usage, &used));
    let mean = shares().sum::<f64>() / count;
    score_of((shares().map(|share| (share - mean) * (share - mean)).sum::<f64>() / count).sqrt())
}
