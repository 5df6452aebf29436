//! ImageLocality: prefers nodes that have the pod's images already, the more so the larger the images are and the more
//! nodes have them, so that not all pods go to the few nodes that have a rare image.

use apimachinery::version::Release;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared, SCORE_MAX};
use crate::pod::Pod;
use crate::rejection::Rejection;

/// Images smaller than this in sum do not count.
const BYTES_MIN: i64 = 23 << 20;
/// Counted at most for each container, and from 1.37 on for each image volume.
const BYTES_MAX: i64 = 1000 << 20;

#[derive(Debug)]
pub(crate) struct ImageLocality;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
    cluster: &'a Cluster,
    /// Images that some node has, with the share of nodes that have them.
    present: Vec<(&'a str, f64)>,
}

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { pod, cluster, present: Vec::new() }).filters_if(false))
    }

    fn should_requeue(&self, _pod: &Pod, _event: &Event<'_>) -> bool {
        false
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        let nodes = self.cluster.node_count() as f64;
        let share = |image: &'a String| match self.cluster.nodes_with_image(image) {
            0 => None,
            count => Some((image.as_str(), f64::from(count) / nodes)),
        };
        self.present = self.pod.images.iter().filter_map(share).collect();
        true
    }

    fn score(&self, node: &Node) -> i64 {
        if self.present.is_empty() {
            return 0;
        }
        let bytes =
            |(image, share): &(&str, f64)| node.images.get(*image).map(|size| (*size as f64 * share) as i64);
        let sum: i64 = self.present.iter().filter_map(bytes).sum();
        let spec = self.pod.view().spec();
        let images = match self.cluster.release >= Release(37) {
            true => self.pod.images.len(),
            false => spec.containers().len() + spec.init_containers().len(),
        };
        let most = BYTES_MAX * i64::try_from(images).unwrap_or(1).max(1);
        SCORE_MAX * (sum.clamp(BYTES_MIN, most) - BYTES_MIN) / (most - BYTES_MIN)
    }
}
