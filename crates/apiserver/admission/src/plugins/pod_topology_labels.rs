//! PodTopologyLabels: copies the topology labels of a node to a pod that is bound to it or created on it.
//!
//! Source: upstream `plugin/pkg/admission/podtopologylabels`.

use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::{Binding, Pod};
use apimachinery::{Value, meta};
use storage::resources::{NODES, PODS};

use crate::{Attributes, Operation};

const TOPOLOGY: &[&str] = &["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

pub(crate) async fn admit(attributes: &Attributes<'_>, body: &mut Value) -> Result<(), Status> {
    if attributes.operation != Operation::Create || !attributes.is_about(PODS) {
        return Ok(());
    }
    let name = match attributes.subresource {
        "" => Pod::of(body).spec().node_name(),
        "binding" if Binding::of(body).target().kind() == "Node" => Binding::of(body).target().name(),
        _ => "",
    };
    if name.is_empty() {
        return Ok(());
    }
    let Some(node) = attributes.look_up(NODES, name).await? else { return Ok(()) };
    // Only the labels are decoded: a node has a long status.
    let labels: Value = serde_json::from_slice(node.record().labels()).unwrap_or_default();
    for key in TOPOLOGY {
        if let Some(value) = labels[key].as_str() {
            meta::of_mut(body).set_label(key, value);
        }
    }
    Ok(())
}
