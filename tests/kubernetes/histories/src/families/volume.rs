//! One claim at a time, volumes for it, and pods that use it. Two claims would race for a volume.

use apimachinery::meta;
use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, containers, is_terminating, name_of};
use crate::family::{Family, Manager, Scene};
use crate::step::{EVERYTHING, Request, Verb};

pub(super) const FAMILY: Family = Family { name: "volume", manager: &MANAGER, steps: STEPS, generate };

pub(super) const MANAGER: Manager = Manager {
    name: "volumes",
    controllers: "persistentvolume-binder,pv-protection,pvc-protection,volumeattributesclass-protection-controller,\
                  ephemeral-volume,persistentvolume-expander,attachdetach,garbagecollector",
    // The binder sees new volumes, classes and pods only then.
    flags: &["--pvclaimbinder-sync-period=700ms"],
    kinds: &["Node", VOLUME, CLAIM, "Pod", "VolumeAttachment", ATTRIBUTES],
    setup,
    blur,
    quiet_ms: 1800,
    our_quiet_ms: 1800,
    restarts: &[RESTART],
    ..workloads::MANAGER
};

pub(super) const STEPS: usize = 32;
pub(super) const RESTART: usize = 14;
pub(super) const VOLUME: &str = "PersistentVolume";
pub(super) const CLAIM: &str = "PersistentVolumeClaim";
pub(super) const DRIVER: &str = "example.com";
pub(super) const UNATTACHED_DRIVER: &str = "unattached.example.com";
const ATTRIBUTES: &str = "VolumeAttributesClass";
const NAME: &str = "data";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Name, provisioner and binding mode.
const CLASSES: [(&str, &str, &str); 7] = [
    ("external", DRIVER, "Immediate"),
    ("late", DRIVER, "WaitForFirstConsumer"),
    ("local", "kubernetes.io/no-provisioner", "WaitForFirstConsumer"),
    ("manual", "kubernetes.io/no-provisioner", "Immediate"),
    ("ebs", "kubernetes.io/aws-ebs", "Immediate"),
    ("nfs", "kubernetes.io/nfs", "Immediate"),
    ("host", "kubernetes.io/host-path", "Immediate"),
];

fn setup() -> Vec<Request> {
    let class = |(name, provisioner, mode): (&str, &str, &str)| {
        let class =
            json!({"provisioner": provisioner, "volumeBindingMode": mode, "allowVolumeExpansion": true});
        Request::with_object(Verb::Create, "StorageClass", name, class)
    };
    let driver = Request::with_object(
        Verb::Create,
        "CSIDriver",
        UNATTACHED_DRIVER,
        json!({"spec": {"attachRequired": false}}),
    );
    CLASSES.map(class).into_iter().chain([driver]).chain(workloads::refusal_policy()).collect()
}

/// Upstream lists attached volumes in the order of a hash map, and reports conflicts as failures. Two controllers race
/// to add their finalizers. A claim sees that a volume is being deleted only if its period falls into that moment.
fn blur(key: String, mut value: Value) -> Option<(String, Value)> {
    for list in ["/status/volumesAttached", "/metadata/finalizers"] {
        if let Some(items) = value.pointer_mut(list).and_then(Value::as_array_mut) {
            items.sort_by_key(|item| item.get("name").unwrap_or(item).to_string());
        }
    }
    let races = ["has been modified", "is marked for deletion", "patchPVCStatus failed"];
    let is_chance = races.iter().any(|text| key.contains(text));
    (!is_chance).then_some((key, value))
}

pub(super) fn claim_spec(class: Value) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "storageClassName": class})
}

pub(super) fn pod(node: &str, claim: &str) -> Value {
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
    json!({"spec": {"nodeName": node, "containers": containers(1), "volumes": [volume]}})
}

pub(super) fn remove_pod(scene: &mut Scene, name: &str) {
    scene.send([Request::new(Verb::Delete, "Pod", name, json!({"gracePeriodSeconds": 0}))]);
}

fn generate(scene: &mut Scene) {
    let claim = scene.get(CLAIM, NAME);
    match (scene.below(27), claim) {
        // All histories share the default class, so it comes in a step of its own after the last of any other.
        _ if scene.number == STEPS - 2 => {
            scene.create(CLAIM, "classless", json!({"spec": selecting(claim_spec(Value::Null), "none")}))
        }
        _ if scene.number == STEPS - 1 => {
            let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
            scene.patch("StorageClass", "external", json!({"metadata": {"annotations": annotations}}));
        }
        (0..=9, None) => create_claim(scene),
        (0..=5, Some(claim)) if claim["status"]["phase"] != "Bound" => create_volume(scene, Some(&claim)),
        (0..=3, Some(claim)) => use_claim(scene, &claim),
        (6..=8, Some(_)) => scene.delete(CLAIM, NAME, "Background"),
        (9, Some(_)) => scene.patch(
            CLAIM,
            NAME,
            json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n"}}}),
        ),
        (10, None) => create_volume(scene, None),
        (11..=14, _) => change_volume(scene),
        (15..=17, _) => toggle_pod(scene),
        (18, _) => toggle_ephemeral(scene),
        (19 | 20, _) => toggle_attributes(scene),
        (21, Some(claim)) => {
            scene.patch(CLAIM, name_of(&claim), json!({"metadata": {"finalizers": null}}));
        }
        (22, None) if scene.number + 6 < STEPS => refuse_writes(scene),
        (23..=26, _) if scene.number + 10 < STEPS => bind_by_name(scene),
        _ => {}
    }
}

pub(super) fn selecting(mut spec: Value, history: &str) -> Value {
    spec["selector"] = json!({"matchLabels": {"history": history}});
    spec
}

fn create_claim(scene: &mut Scene) {
    let class = scene.pick(&[
        "", "missing", "external", "external", "late", "local", "manual", "ebs", "ebs", "nfs", "host",
    ]);
    let mut claim = json!({"spec": selecting(claim_spec(class.into()), &scene.namespace)});
    if let Some(volume) = scene.any(VOLUME, |_| true).filter(|_| scene.chance(50)) {
        claim["spec"]["storageClassName"] =
            json!(volume["spec"]["storageClassName"].as_str().unwrap_or_default());
        claim["spec"]["volumeName"] = json!(scene.pick(&[name_of(&volume), name_of(&volume), "", "missing"]));
        // As from a backup.
        claim["metadata"]["annotations"] =
            json!(scene.chance(25).then(|| json!({"pv.kubernetes.io/bind-completed": "yes"})));
    }
    let mut annotate = |percent, key: &str, value: &str| {
        if scene.chance(percent) {
            claim["metadata"]["annotations"][key] = json!(value);
        }
    };
    annotate(10, "pv.kubernetes.io/bound-by-controller", "yes");
    annotate(10, "pv.kubernetes.io/migrated-to", "other");
    annotate(15, "volume.beta.kubernetes.io/storage-provisioner", "kubernetes.io/gce-pd");
    if scene.chance(20) {
        claim["spec"]["dataSource"] = json!({"kind": CLAIM, "name": "other"});
    }
    claim["spec"]["volumeAttributesClassName"] = json!(scene.chance(12).then_some("silver"));
    scene.create(CLAIM, NAME, claim);
}

/// A claim arrives while controllers may not create or update claims.
fn refuse_writes(scene: &mut Scene) {
    let is_ephemeral = scene.get("Pod", "scratch").is_none() && scene.chance(40);
    let refused =
        if is_ephemeral { "CREATE.persistentvolumeclaims" } else { "UPDATE.persistentvolumeclaims" };
    workloads::set_refusal(scene, Some(refused));
    scene.then();
    if is_ephemeral {
        toggle_ephemeral(scene)
    } else {
        create_claim(scene)
    }
    scene.then();
    if is_ephemeral {
        remove_pod(scene, "scratch")
    } else {
        create_volume(scene, None)
    }
    scene.then();
    workloads::set_refusal(scene, None);
    scene.undetermined(EVERYTHING);
    scene.then();
    scene.patch(CLAIM, NAME, json!({"metadata": {"labels": {"poked": "yes"}}}));
}

/// A claim names a volume that may not fit. Writes to either may be refused for a while, and either may go first.
fn bind_by_name(scene: &mut Scene) {
    let name = format!("{}-named{}", scene.namespace, scene.number);
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "manual",
        "csi": {"driver": DRIVER, "volumeHandle": name}});
    scene.create(VOLUME, &name, json!({"spec": spec}));
    let (kind, refusing, write) = scene.pick(&[
        (VOLUME, name.clone(), "UPDATE.persistentvolumes"),
        (VOLUME, name.clone(), "UPDATE.persistentvolumes.status"),
        ("Namespace", scene.namespace.clone(), "UPDATE.persistentvolumeclaims.status"),
    ]);
    let mut spec = claim_spec("manual".into());
    spec["volumeName"] = json!(name);
    if scene.chance(30) {
        let (field, value) = scene.pick(&[
            ("storageClassName", json!("local")),
            ("volumeAttributesClassName", json!("silver")),
            ("volumeMode", json!("Block")),
            ("accessModes", json!(["ReadWriteMany"])),
        ]);
        spec[field] = value;
    }
    let refused_step = scene.below(3);
    let is_volume_first = scene.chance(50);
    for step in 0..3 {
        scene.then();
        if step == refused_step {
            workloads::set_refusal_of(scene, kind, &refusing, Some(write));
            scene.then();
        }
        match (step, is_volume_first) {
            (0, _) => scene.create(CLAIM, "named", json!({"spec": spec})),
            (1, false) | (2, true) => scene.delete(CLAIM, "named", "Background"),
            _ => scene.delete(VOLUME, &name, "Background"),
        }
        if (step, is_volume_first) == (1, true) {
            scene.then();
            scene.patch(VOLUME, &name, json!({"metadata": {"finalizers": null}}));
        }
        if step == refused_step {
            scene.then();
            workloads::set_refusal_of(scene, kind, &refusing, None);
            scene.undetermined(EVERYTHING);
            scene.then();
            scene.patch(CLAIM, "named", json!({"metadata": {"labels": {"poked": "yes"}}}));
        }
    }
}

/// Volumes differ in size, and at most one is reserved, so that upstream has no choice.
fn create_volume(scene: &mut Scene, claim: Option<&Value>) {
    let name = format!("{}-v{}", scene.namespace, scene.number);
    let mut spec = scene.one_of(json!([
        {"csi": {"driver": DRIVER, "volumeHandle": name}}, {"csi": {"driver": DRIVER, "volumeHandle": name}},
        {"hostPath": {"path": "/nonexistent"}}, {"hostPath": {"path": "/nonexistent/tmp/deletable"}},
        {"nfs": {"server": "nfs.invalid", "path": "/"}},
        {"awsElasticBlockStore": {"volumeID": "v"}}]));
    // Upstream would start a pod to wipe the others.
    let may_recycle = spec["hostPath"].is_null() && spec["nfs"].is_null();
    spec["persistentVolumeReclaimPolicy"] =
        json!(scene.pick(&["Retain", "Delete", if may_recycle { "Recycle" } else { "Delete" }]));
    spec["capacity"] =
        json!({"storage": format!("{}Mi", scene.pick(&[100, 2000, 2000, 2000, 3000, 3000]) + scene.number)});
    spec["accessModes"] = scene.one_of(json!([
        ["ReadWriteOnce"],
        ["ReadWriteOnce"],
        ["ReadWriteOnce", "ReadWriteMany"],
        ["ReadWriteOnce", "ReadWriteMany"],
        ["ReadOnlyMany"]
    ]));
    spec["storageClassName"] = claim
        .filter(|_| scene.chance(85))
        .map_or(json!("manual"), |claim| claim["spec"]["storageClassName"].clone());
    spec["volumeMode"] = json!(scene.chance(10).then_some("Block"));
    let is_reserved =
        |volume: &Value| volume["spec"]["claimRef"].is_object() && volume["status"]["phase"] != "Released";
    if !scene.all(VOLUME).iter().any(is_reserved) && scene.chance(45) {
        let uid = claim.filter(|_| scene.chance(50)).map(|claim| meta::of(claim).uid());
        spec["claimRef"] = json!({"namespace": scene.namespace, "name": NAME, "uid": uid});
    }
    let built_in = if spec["hostPath"].is_null() { "kubernetes.io/nfs" } else { "kubernetes.io/host-path" };
    let provisioner =
        scene.pick(&["", "", "", DRIVER, "kubernetes.io/aws-ebs", "kubernetes.io/other", built_in]);
    let annotations = (!provisioner.is_empty()).then(|| json!({PROVISIONED_BY: provisioner}));
    let finalizers = scene.maybe(15, |scene| {
        scene.one_of(json!([
            ["kubernetes.io/pv-controller"],
            ["external-provisioner.volume.kubernetes.io/finalizer"]
        ]))
    });
    let mut metadata =
        json!({"labels": {"history": scene.namespace}, "annotations": annotations, "finalizers": finalizers});
    if scene.chance(20) {
        metadata["annotations"]["volume.alpha.kubernetes.io/pre-resize-capacity"] =
            json!(scene.pick(&["1Gi", "1Gi", "odd"]));
    }
    if spec["claimRef"].is_object() && scene.chance(40) {
        metadata["annotations"]["pv.kubernetes.io/bound-by-controller"] = json!("yes");
    }
    let attributes = claim.map(|claim| claim["spec"]["volumeAttributesClassName"].clone());
    spec["volumeAttributesClassName"] = json!(attributes.filter(|_| scene.chance(70)));
    scene.create(VOLUME, &name, json!({"metadata": metadata, "spec": spec}));
}

/// Of a claim that is bound.
fn use_claim(scene: &mut Scene, claim: &Value) {
    if scene.chance(50) || scene.number + 4 > STEPS {
        let requests = json!({"storage": format!("{}Gi", 3 + scene.number)});
        return scene.patch(CLAIM, NAME, json!({"spec": {"resources": {"requests": requests}}}));
    }
    let mut rival = claim_spec(claim["spec"]["storageClassName"].clone());
    rival["volumeName"] = claim["spec"]["volumeName"].clone();
    scene.create(CLAIM, "rival", json!({"spec": rival}));
    scene.then();
    scene.delete(CLAIM, "rival", "Background");
}

fn change_volume(scene: &mut Scene) {
    let is_kept = |volume: &Value| {
        volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
            || meta::of(volume).has_finalizer("kubernetes.io/pv-controller")
    };
    let Some(volume) = scene.any(VOLUME, |_| true) else { return };
    let patch = match scene.below(5) {
        _ if is_terminating(&volume) => json!({"metadata": {"finalizers": null}}),
        // Once it is released, its removal races with the events of its reclaim policy.
        0 | 1 if volume["status"]["phase"] == "Bound" && !is_kept(&volume) => return,
        0 | 1 => return scene.delete(VOLUME, name_of(&volume), "Background"),
        2 => json!({"spec": {"persistentVolumeReclaimPolicy": scene.pick(&["Retain", "Delete"])}}),
        3 => json!({"metadata": {"finalizers": null}}),
        _ => json!({"spec": {"claimRef": null}}),
    };
    scene.patch(VOLUME, name_of(&volume), patch);
}

fn toggle_pod(scene: &mut Scene) {
    match scene.get("Pod", "user") {
        Some(_) if scene.chance(25) => scene.patch_status("Pod", "user", json!({"phase": "Succeeded"})),
        Some(_) => remove_pod(scene, "user"),
        None => {
            let node = scene.pick(&["", "node"]);
            scene.create("Pod", "user", pod(node, NAME));
        }
    }
}

/// The name of the pod's claim may be taken.
fn toggle_ephemeral(scene: &mut Scene) {
    let spec = selecting(claim_spec("external".into()), "none");
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec});
    let volume = json!({"name": "v", "ephemeral": {"volumeClaimTemplate": template}});
    match (scene.get("Pod", "scratch"), scene.get(CLAIM, "scratch-v")) {
        (None, None) if scene.chance(40) => scene.create(CLAIM, "scratch-v", json!({"spec": spec})),
        (None, _) => scene.create(
            "Pod",
            "scratch",
            json!({"spec": {"containers": containers(1), "volumes": [volume]}}),
        ),
        _ if scene.chance(60) => scene.delete(CLAIM, "scratch-v", "Background"),
        _ => remove_pod(scene, "scratch"),
    }
}

/// A class of attributes is deleted while a claim and a volume use it.
fn toggle_attributes(scene: &mut Scene) {
    let name = format!("{}-gold", scene.namespace);
    let is_used = |kind, name| {
        scene.get(kind, name).is_some_and(|user| user["spec"]["volumeAttributesClassName"].is_string())
    };
    let (by_claim, by_volume) = (is_used(CLAIM, "gold"), is_used(VOLUME, &name));
    match scene.get(ATTRIBUTES, &name) {
        Some(class) if !is_terminating(&class) && scene.chance(25) => {
            scene.patch(ATTRIBUTES, &name, json!({"metadata": {"finalizers": null}}));
        }
        Some(class) if !is_terminating(&class) => scene.delete(ATTRIBUTES, &name, "Background"),
        Some(_) if by_claim => scene.delete(CLAIM, "gold", "Background"),
        Some(_) if by_volume && scene.chance(50) => {
            scene.patch(VOLUME, &name, json!({"spec": {"volumeAttributesClassName": "other"}}));
        }
        Some(_) => scene.delete(VOLUME, &name, "Background"),
        None => {
            scene.create(ATTRIBUTES, &name, json!({"driverName": DRIVER, "parameters": {"a": "b"}}));
            let mut spec = selecting(claim_spec("external".into()), "none");
            spec["volumeAttributesClassName"] = json!(name);
            scene.create(CLAIM, "gold", json!({"spec": spec}));
            let spec = json!({"capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"], "volumeAttributesClassName": name,
                "csi": {"driver": DRIVER, "volumeHandle": name}});
            scene.create(VOLUME, &name, json!({"spec": spec}));
        }
    }
}
