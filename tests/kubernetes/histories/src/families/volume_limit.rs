//! One node whose driver attaches few volumes, and pods with volumes of that driver and of the plugin that it replaces.
//!
//! No controller runs, so the generator binds the claims. At most one pod waits.

use apimachinery::meta;
use apimachinery::version::Release;
use kubeclient::Value;
use serde_json::json;

use super::scheduler::{self, WAITED, is_placed};
use super::volume::{CLAIM, VOLUME};
use super::workloads::{containers, name_of};
use crate::family::{Family, Manager, Scene};
use crate::step::{Request, Verb};

pub(super) const FAMILY: Family = Family { name: "volume-limit", manager: &MANAGER, steps: 20, generate };

const MANAGER: Manager =
    Manager { name: "volume-limits", kinds: &["Node", "Pod"], setup: Vec::new, ..scheduler::MANAGER };

/// Plugins and their drivers.
const PLUGINS: [(&str, &str); 7] = [
    ("aws-ebs", "ebs.csi.aws.com"),
    ("gce-pd", "pd.csi.storage.gke.io"),
    ("azure-disk", "disk.csi.azure.com"),
    ("cinder", "cinder.csi.openstack.org"),
    ("portworx-volume", "pxd.portworx.com"),
    ("azure-file", "file.csi.azure.com"),
    ("vsphere-volume", "csi.vsphere.vmware.com"),
];
const CLAIMS: usize = 4;
/// The label of a node that has its CSINode.
const INSTALLED: &str = "installed";

fn generate(scene: &mut Scene) {
    if scene.number == 0 {
        return create_cluster(scene);
    }
    let (placed, waiting): (Vec<_>, Vec<_>) = scene.all("Pod").into_iter().partition(is_placed);
    if scene.number > 3
        && waiting.iter().all(|pod| meta::of(pod).annotation(WAITED).is_some())
        && scene.get("Node", &scene.namespace).is_some_and(|node| meta::of(&node).label(INSTALLED).is_none())
    {
        return install_driver(scene);
    }
    let leaves = match waiting.first() {
        Some(pod) if meta::of(pod).annotation(WAITED).is_none() => {
            scene.patch("Pod", name_of(pod), json!({"metadata": {"annotations": {WAITED: ""}}}));
            scene.chance(60)
        }
        Some(_) => scene.chance(50),
        None if scene.chance(85) => return create_pod(scene),
        None => true,
    };
    let leaving =
        if leaves && !placed.is_empty() { Some(scene.pick(&placed)) } else { waiting.first().cloned() };
    scene.send(leaving.map(|pod| Request::removal("Pod", &pod)));
}

/// Each history has one of the `PLUGINS`, so that its limit is reached.
fn plugin(scene: &Scene) -> (&'static str, &'static str) {
    let seed = scene.namespace.rsplit('-').next().and_then(|seed| seed.parse::<usize>().ok());
    PLUGINS[seed.unwrap_or(0) % PLUGINS.len()]
}

fn create_cluster(scene: &mut Scene) {
    let (node, (plugin, driver)) = (scene.namespace.clone(), plugin(scene));
    scene.create(
        "Node",
        &node,
        json!({"status": {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "99"}}}),
    );
    if scene.release >= Release(37) {
        let spec = json!({"preventPodSchedulingIfMissing": scene.chance(80)});
        scene.send([Request::with_object(Verb::Apply, "CSIDriver", driver, json!({"spec": spec}))]);
    }
    if scene.release < Release(37) || scene.chance(30) {
        install_driver(scene);
    }
    let provisioner = scene.pick(&[
        format!("kubernetes.io/{plugin}"),
        format!("kubernetes.io/{plugin}"),
        driver.to_owned(),
    ]);
    scene.create("StorageClass", &node, json!({"provisioner": provisioner}));
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": node});
    scene.create(CLAIM, "open", json!({"spec": claim}));
    for number in 0..CLAIMS {
        let name = format!("{node}-{number}");
        let csi = json!({"csi": {"driver": driver, "volumeHandle": format!("vol-{}", scene.below(6))}});
        let mut spec = if scene.chance(25) { csi } else { source(scene) };
        (spec["capacity"], spec["accessModes"]) = (json!({"storage": "1Gi"}), json!(["ReadWriteOnce"]));
        let labels = scene.maybe(30, |_| json!({"topology.kubernetes.io/zone": "us-central1-a"}));
        scene.create(VOLUME, &name, json!({"metadata": {"labels": labels}, "spec": spec}));
        let mut claim =
            json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": claim});
        claim["spec"]["volumeName"] = json!(name);
        scene.create(CLAIM, &format!("bound{number}"), claim);
        if scene.chance(15) {
            let spec =
                json!({"attacher": driver, "nodeName": node, "source": {"persistentVolumeName": name}});
            scene.create("VolumeAttachment", &name, json!({"spec": spec}));
        }
    }
}

fn install_driver(scene: &mut Scene) {
    let (node, driver) = (scene.namespace.clone(), plugin(scene).1);
    let limit = json!({"name": driver, "nodeID": node, "allocatable": {"count": 1 + scene.below(3)}});
    scene.create("CSINode", &node, json!({"spec": {"drivers": [limit]}}));
    scene.patch("Node", &node, json!({"metadata": {"labels": {INSTALLED: ""}}}));
}

/// One of six disks, for a pod or a PersistentVolume.
fn source(scene: &mut Scene) -> Value {
    let id = format!("vol-{}", scene.below(6));
    match plugin(scene).0 {
        "aws-ebs" => {
            json!({"awsElasticBlockStore": {"volumeID": format!("{}{id}", scene.pick(&["", "aws://a/", "aws:///"]))}})
        }
        "gce-pd" => json!({"gcePersistentDisk": {"pdName": id, "readOnly": true}}),
        "azure-disk" => {
            json!({"azureDisk": {"diskName": "a", "diskURI": format!("/subscriptions/{id}"), "kind": "Managed"}})
        }
        "cinder" => json!({"cinder": {"volumeID": id}}),
        "portworx-volume" => json!({"portworxVolume": {"volumeID": id}}),
        "azure-file" => json!({"azureFile": {"secretName": "a", "shareName": id}}),
        _ => json!({"vsphereVolume": {"volumePath": id}}),
    }
}

/// A pod that names its node may also have claims that the scheduler would wait for.
fn create_pod(scene: &mut Scene) {
    let node = scene.chance(20).then(|| scene.namespace.clone());
    let claim = |name: &str| json!({"persistentVolumeClaim": {"claimName": name}});
    let volume = |number: usize| {
        let mut volume = match scene.below(if node.is_some() { 4 } else { 2 }) {
            0 => source(scene),
            1 => claim(&format!("bound{}", scene.below(CLAIMS))),
            2 => claim("open"),
            _ => claim("absent"),
        };
        volume["name"] = json!(format!("v{number}"));
        volume
    };
    let volumes: Value = (0..if node.is_some() { 3 } else { 1 }).map(volume).collect();
    let spec = json!({"nodeName": node, "containers": containers(1), "volumes": volumes});
    scene.create("Pod", &format!("p{}", scene.number), json!({"spec": spec}));
}
