//! Sets how long kubelets may cache Secrets and ConfigMaps: longer in a larger cluster.
//!
//! Source of the steps: upstream's `pkg/controller/ttl`.

use apimachinery::meta;
use apimachinery::views::corev1::Node;
use reconciler::prelude::*;

const ANNOTATION: &str = "node.alpha.kubernetes.io/ttl";
/// Minimum and maximum number of nodes, and the seconds. The steps overlap, so that a single node more or less does not
/// change them repeatedly.
const STEPS: &[(usize, usize, i64)] =
    &[(0, 100, 0), (90, 500, 15), (450, 1000, 30), (900, 2000, 60), (1800, usize::MAX, 300)];

pub(crate) const CONTROLLER: Stateless =
    Stateless { name: "ttl-controller", watches: &[Kind::Node], affected, plan };

fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let is_lasting = change.old.is_some() && change.new.is_some();
    if is_lasting
        && change
            .of::<Node>()
            .is_some_and(|node| !node.differs(|node| node.object_meta().annotations().json()))
    {
        return;
    }
    let count = cache.count(Kind::Node);
    let passes =
        |(least, most, _): &(usize, usize, i64)| count.checked_sub(1) == Some(*most) || count + 1 == *least;
    match !is_lasting && STEPS.iter().any(passes) {
        true => keys.extend(cache.all::<Node>().map(|node| node.key())),
        false => keys.push(change.key()),
    }
}

/// The value for a node; it keeps its current step as long as that is valid.
fn seconds(known: Option<i64>, nodes: usize) -> i64 {
    let present = STEPS.iter().find(|(.., seconds)| Some(*seconds) == known);
    let present = present.filter(|(least, most, _)| (*least..=*most).contains(&nodes));
    let step = present.or_else(|| STEPS.iter().find(|(_, most, _)| nodes <= *most));
    step.map_or(0, |(.., seconds)| *seconds)
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let Some(node) = context.cache.get::<Node>("", &key.name) else { return Plan::default() };
    let known = node.meta().annotation(ANNOTATION);
    let wanted =
        seconds(known.and_then(|text| text.parse().ok()), context.cache.count(Kind::Node)).to_string();
    if known == Some(&wanted) {
        return Plan::default();
    }
    let mut changed = node.to_json();
    meta::of_mut(&mut changed).set_annotation(ANNOTATION, &wanted);
    Action::update(Kind::Node, changed).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn the_time_grows_with_the_cluster_and_does_not_swing() {
        for (known, nodes, expected) in [
            (None, 1, 0),
            (None, 101, 15),
            (Some(0), 95, 0),
            (Some(15), 95, 15),
            (Some(15), 89, 0),
            (Some(0), 5000, 300),
            (Some(7), 10_001, 300),
        ] {
            assert_eq!(seconds(known, nodes), expected, "{known:?} {nodes}");
        }
    }

    #[test]
    fn every_node_is_told() {
        let mut cluster = TestCluster::new(2);
        cluster.settle();
        assert_eq!(cluster.get::<Node>("node-2").meta().annotation(ANNOTATION), Some("0"));
    }
}
