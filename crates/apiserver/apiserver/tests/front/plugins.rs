//! Plugins that are off by default, with their configuration and effects.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use apiserver::Config;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::admission::{NAMESPACE, asking, made, patch, pod};
use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, PODS, jiang, root};

/// A request to a server with many plugins, and a value in the response, or its error message.
struct Case {
    method: &'static str,
    path: &'static str,
    body: Value,
    at: &'static str,
    expected: Value,
}

fn case(method: &'static str, path: &'static str, body: Value, at: &'static str, expected: Value) -> Case {
    Case { method, path, body, at, expected }
}

#[tokio::test]
async fn each_plugin_changes_or_refuses_what_it_is_about() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("admission.yaml");
    let plugins = json!([
        {"name": "PodNodeSelector", "configuration": {"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": "pool=main"}}},
        {"name": "PodTolerationRestriction", "configuration": {
            "apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1", "kind": "Configuration",
            "default": [{"key": "team", "operator": "Exists"}]}},
        {"name": "EventRateLimit", "configuration": {"apiVersion": "eventratelimit.admission.k8s.io/v1alpha1",
            "kind": "Configuration", "limits": [{"type": "User", "qps": 1, "burst": 1}]}},
    ]);
    let text = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
    std::fs::write(&file, text.to_string()).unwrap();
    let enabled = "AlwaysPullImages,DenyServiceExternalIPs,EventRateLimit,ExtendedResourceToleration,\
                   LimitPodHardAntiAffinityTopology,NamespaceAutoProvision,NamespaceExists,\
                   OwnerReferencesPermissionEnforcement,PodNodeSelector,PodTolerationRestriction";
    let config = Config {
        enable_admission_plugins: enabled.split(',').map(str::to_owned).collect(),
        admission_control_config_file: Some(file),
        ..Config::default()
    };
    let member = Member::start_with(&FakeEtcd::new(), config).await;
    let default_class = |group: &str| json!({format!("{group}.kubernetes.io/is-default-class"): "true"});
    let claim = |spec: Value| {
        let mut spec = spec;
        spec["accessModes"] = json!(["ReadWriteOnce"]);
        spec["resources"] = json!({"requests": {"storage": "1Gi"}});
        json!({"metadata": {"name": "c"}, "spec": spec})
    };
    let apart = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "topology.kubernetes.io/zone", "labelSelector": {}}]}}});
    let device = asking(&json!({"requests": {"example.com/gpu": "1"}, "limits": {"example.com/gpu": "1"}}));
    let event = |name: &str| json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": "default"}});
    let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z"}}});
    let external =
        json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 1}], "externalIPs": ["192.0.2.1"]}});
    let storage = json!({"metadata": {"name": "fast", "annotations": default_class("storageclass")}, "provisioner": "x.example"});
    let ingress_class = json!({"metadata": {"name": "front", "annotations": default_class("ingressclass")}, "spec": {"controller": "x.example/y"}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": {"service": {"name": "s", "port": {"number": 1}}}}});
    let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/x"}}});
    const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    for case in [
        case("POST", "/apis/storage.k8s.io/v1/storageclasses", storage, "/metadata/name", json!("fast")),
        case("POST", CLAIMS, claim(json!({})), "/spec/storageClassName", json!("fast")),
        case(
            "GET",
            "/api/v1/namespaces/default/persistentvolumeclaims/c",
            Value::Null,
            "/metadata/finalizers",
            json!(["kubernetes.io/pvc-protection"]),
        ),
        case(
            "PATCH",
            "/api/v1/namespaces/default/persistentvolumeclaims/c/status",
            json!({"status": {"phase": "Bound"}}),
            "/status/phase",
            json!("Bound"),
        ),
        case(
            "PATCH",
            "/api/v1/namespaces/default/persistentvolumeclaims/c",
            json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}),
            "/code",
            json!(403),
        ),
        case(
            "POST",
            "/api/v1/persistentvolumes",
            volume,
            "/metadata/finalizers",
            json!(["kubernetes.io/pv-protection"]),
        ),
        case(
            "POST",
            "/apis/networking.k8s.io/v1/ingressclasses",
            ingress_class,
            "/metadata/name",
            json!("front"),
        ),
        case(
            "POST",
            "/apis/networking.k8s.io/v1/namespaces/default/ingresses",
            ingress,
            "/spec/ingressClassName",
            json!("front"),
        ),
        case(
            "POST",
            "/api/v1/namespaces/default/services",
            external,
            "/message",
            json!("services \"s\" is forbidden: Use of external IPs is denied by admission control"),
        ),
        case(
            "POST",
            "/api/v1/namespaces/fresh/configmaps",
            json!({"metadata": {"name": "m"}}),
            "/metadata/namespace",
            json!("fresh"),
        ),
        case("POST", "/api/v1/nodes", node, "/metadata/name", json!("n")),
        case(
            "POST",
            PODS,
            pod("a", &json!({"nodeName": "n"})),
            "/metadata/labels",
            json!({"topology.kubernetes.io/zone": "z"}),
        ),
        case(
            "GET",
            "/api/v1/namespaces/default/pods/a",
            Value::Null,
            "/spec/containers/0/imagePullPolicy",
            json!("Always"),
        ),
        case(
            "GET",
            "/api/v1/namespaces/default/pods/a",
            Value::Null,
            "/spec/nodeSelector",
            json!({"pool": "main"}),
        ),
        case(
            "GET",
            "/api/v1/namespaces/default/pods/a",
            Value::Null,
            "/spec/tolerations/2",
            json!({"key": "team", "operator": "Exists"}),
        ),
        case(
            "POST",
            PODS,
            pod("b", &json!({"nodeSelector": {"pool": "other"}})),
            "/message",
            json!(
                "pods \"b\" is forbidden: pod node label selector conflicts with its namespace node label selector"
            ),
        ),
        case(
            "POST",
            PODS,
            pod("b", &apart),
            "/message",
            json!(
                "pods \"b\" is forbidden: affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey topology.kubernetes.io/zone but only key kubernetes.io/hostname is allowed"
            ),
        ),
        case(
            "POST",
            PODS,
            pod("gpu", &device),
            "/spec/tolerations/3",
            json!({"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"}),
        ),
    ] {
        let answer = match case.method {
            "GET" => member.get(&root(), case.path).await,
            "PATCH" => patch(&member, &root(), case.path, &case.body).await,
            _ => member.post(&root(), case.path, &case.body).await,
        };
        assert_eq!(
            answer.body.pointer(case.at),
            Some(&case.expected),
            "{} {}: {}",
            case.method,
            case.path,
            answer.body
        );
    }
    let many: Vec<Value> = (0..8).map(|number| event(&format!("e{number}"))).collect();
    let caller = root();
    let answers = join_all(many.iter().map(|event| member.post(&caller, EVENTS, event))).await;
    let refused = answers.iter().find(|answer| answer.code == 429).unwrap();
    assert_eq!(refused.message(), "Too many requests: limit reached on type User for key root");
    // A user who may write config maps must not be able to prevent the deletion of a node.
    member.role("maps", "", "configmaps", &["create", "update", "patch", "get"]).await;
    assert_eq!(member.bind(&root(), "maps", "jiang").await.code, 201);
    let owner = |block: bool| json!([{"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u", "blockOwnerDeletion": block}]);
    let owned =
        |name: &str, block: bool| json!({"metadata": {"name": name, "ownerReferences": owner(block)}});
    let maps = format!("{NAMESPACE}/configmaps");
    assert_eq!(member.post(&jiang(), &maps, &owned("free", false)).await.code, 201);
    let blocked = member.post(&jiang(), &maps, &owned("held", true)).await;
    assert!(blocked.message().contains("cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on"), "{}", blocked.body);
    let taken =
        patch(&member, &jiang(), &format!("{maps}/free"), &json!({"metadata": {"ownerReferences": []}}))
            .await;
    assert!(
        taken.message().contains("cannot set an ownerRef on a resource you can't delete"),
        "{}",
        taken.body
    );
}

/// Answers each ImageReview; images with "bad" in their name are denied.
async fn serve_image_reviews(listener: TcpListener, asked: Arc<AtomicUsize>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut sent = Vec::new();
        while !String::from_utf8_lossy(&sent).contains("\"ImageReview\"") || !sent.ends_with(b"}}") {
            if stream.read_buf(&mut sent).await.unwrap() == 0 {
                break;
            }
        }
        asked.fetch_add(1, Ordering::Relaxed);
        let allowed = !String::from_utf8_lossy(&sent).contains("bad");
        let answer =
            json!({"status": {"allowed": allowed, "reason": if allowed { "" } else { "it is bad" }}})
                .to_string();
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            answer.len()
        );
        stream.write_all((head + &answer).as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn another_server_decides_which_images_run() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let asked = Arc::new(AtomicUsize::new(0));
    tokio::spawn(serve_image_reviews(listener, asked.clone()));
    let directory = tempfile::tempdir().unwrap();
    let (file, kubeconfig) = (directory.path().join("admission.yaml"), directory.path().join("kubeconfig"));
    let server = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": format!("http://{address}/review")}}],
        "users": [{"name": "u", "user": {}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
    });
    std::fs::write(&kubeconfig, server.to_string()).unwrap();
    std::fs::write(&file, json!({"imagePolicy": {"kubeConfigFile": kubeconfig}}).to_string()).unwrap();
    let config = Config {
        enable_admission_plugins: vec!["ImagePolicyWebhook".to_owned()],
        admission_control_config_file: Some(file),
        ..Config::default()
    };
    let member = Member::start_with(&FakeEtcd::new(), config).await;
    made(&member, PODS, &pod("a", &json!({}))).await;
    made(&member, PODS, &pod("b", &json!({}))).await;
    let bad = json!({"containers": [{"name": "c", "image": "bad"}]});
    let refused = member.post(&root(), PODS, &pod("c", &bad)).await;
    let text = "pods \"c\" is forbidden: image policy webhook backend denied one or more images: it is bad";
    assert_eq!((refused.code, refused.message()), (403, text));
    assert_eq!(asked.load(Ordering::Relaxed), 2, "the first answer holds for the second pod");
}

#[tokio::test]
async fn plugins_that_do_not_exist_end_the_start() {
    for (enabled, disabled, expected) in [
        ("Nonsense", "", "enable-admission-plugins plugin \"Nonsense\" is unknown"),
        ("", "Nonsense", "disable-admission-plugins plugin \"Nonsense\" is unknown"),
        (
            "PodSecurity",
            "PodSecurity",
            "[PodSecurity] in enable-admission-plugins and disable-admission-plugins overlapped",
        ),
        ("EventRateLimit", "", "admission plugin EventRateLimit: limits"),
        ("ImagePolicyWebhook", "", "admission plugin ImagePolicyWebhook: no config specified"),
    ] {
        let list =
            |names: &str| names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let config = Config {
            enable_admission_plugins: list(enabled),
            disable_admission_plugins: list(disabled),
            ..Config::default()
        };
        let started =
            apiserver::start(config, FakeEtcd::new().client(), tokio_util::sync::CancellationToken::new())
                .await;
        let error = started.err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
