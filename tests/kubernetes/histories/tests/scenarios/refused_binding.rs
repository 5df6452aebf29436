//! A pod whose Binding is refused does not keep its ResourceClaim reserved.

use std::time::Duration;

use anyhow::Result;
use apiserver::User;
use histories::{on_virtual_time, start_servers};
use kubeclient::{Client, DeleteOptions, Patch, Transport};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

#[test]
fn the_claim_is_reserved_again_with_the_next_attempt() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || async {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers(&stop).await?;
        let admin = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
        let client = Client::new(Transport::local(admin), "test");
        tokio::spawn(scheduler::run(client.clone(), scheduler::Config::default(), stop));
        let nodes = client.api("", "v1", "nodes");
        nodes.create(&json!({"metadata": {"name": "a"}, "status": {"allocatable": {"pods": "10"}}})).await?;
        nodes.patch("a", &Patch::Merge(json!({"spec": {"taints": null}}))).await?;
        let (admission, resource) = ("admissionregistration.k8s.io", "resource.k8s.io");
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]});
        let policy =
            json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
        let slice = json!({"driver": "example.com", "nodeName": "a", "devices": [{"name": "a"}],
            "pool": {"name": "a", "generation": 1, "resourceSliceCount": 1}});
        let bindings = client.api(admission, "v1", "validatingadmissionpolicybindings");
        let claims = client.api(resource, "v1", "resourceclaims").namespace("default");
        let pods = client.api("", "v1", "pods").namespace("default");
        for (api, spec) in [
            (&client.api(admission, "v1", "validatingadmissionpolicies"), policy),
            (&bindings, json!({"policyName": "a", "validationActions": ["Deny"]})),
            (&client.api(resource, "v1", "deviceclasses"), json!({})),
            (&client.api(resource, "v1", "resourceslices"), slice),
            (&claims, json!({"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "a"}}]}})),
            (
                &pods,
                json!({"containers": [{"name": "a", "image": "a"}], "resourceClaims": [{"name": "a", "resourceClaimName": "a"}]}),
            ),
        ] {
            sleep(Duration::from_secs(1)).await;
            api.create(&json!({"metadata": {"name": "a"}, "spec": spec})).await?;
        }
        // Between the first attempt and the second.
        sleep(Duration::from_millis(500)).await;
        assert_eq!(pods.get("a").await?["status"]["conditions"][0]["reason"], "SchedulerError");
        let status = claims.get("a").await?["status"].take();
        assert!(status["allocation"].is_object() && status["reservedFor"].is_null(), "{status}");

        bindings.delete("a", &DeleteOptions::default()).await?;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(pods.get("a").await?["spec"]["nodeName"], "a");
        assert_eq!(claims.get("a").await?["status"]["reservedFor"][0]["name"], "a");
        Ok(())
    })
}
