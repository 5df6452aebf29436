//! The controllers of certificates and tokens follow changes of permissions, Secrets and ConfigMaps.

use std::time::Duration;

use anyhow::Result;
use apiserver::{ApiServer, User};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use histories::{on_virtual_time, start_servers};
use kubeclient::{Client, DeleteOptions, Patch, Transport};
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::start_controllers;

fn client(server: &ApiServer, group: &str) -> Client {
    let user = server.local(User::new("somebody", &[group, "system:authenticated"]));
    Client::new(Transport::local(user), "test")
}

fn with_controllers<F: Future<Output = Result<()>>>(
    names: &'static str,
    test: impl FnOnce(ApiServer, Client) -> F + Send + 'static,
) -> Result<()> {
    on_virtual_time(1_800_000_000, 1, move || async move {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers(&stop).await?;
        let admin = client(&server, "system:masters");
        start_controllers(names, admin.clone(), stop).await?;
        test(server, admin).await
    })
}

#[test]
fn a_request_is_approved_when_its_author_gets_the_permission_later() -> Result<()> {
    with_controllers("csrapproving", |server, admin| async move {
        let bind = async |role: &str| {
            let binding = json!({"metadata": {"name": format!("joining:{role}")}, "subjects": [{"kind": "Group", "name": "joining"}],
                "roleRef": {"kind": "ClusterRole", "name": role}});
            admin.api("rbac.authorization.k8s.io", "v1", "clusterrolebindings").create(&binding).await?;
            sleep(Duration::from_secs(10)).await;
            anyhow::Ok(())
        };
        bind("system:node-bootstrapper").await?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, "system:node:a");
        let request = STANDARD.encode(params.serialize_request(&KeyPair::generate()?)?.pem()?);
        let spec = json!({"request": request, "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"]});
        let requests =
            client(&server, "joining").api("certificates.k8s.io", "v1", "certificatesigningrequests");
        requests.create(&json!({"metadata": {"name": "a"}, "spec": spec})).await?;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(requests.get("a").await?["status"], json!({}));
        bind("system:certificates.k8s.io:certificatesigningrequests:nodeclient").await?;
        assert_eq!(requests.get("a").await?["status"]["conditions"][0]["reason"], "AutoApproved");
        Ok(())
    })
}

#[test]
fn an_account_stops_listing_a_deleted_token() -> Result<()> {
    with_controllers("serviceaccount-token", |_, admin| async move {
        let [accounts, secrets] =
            ["serviceaccounts", "secrets"].map(|kind| admin.api("", "v1", kind).namespace("default"));
        accounts
            .create(&json!({"metadata": {"name": "a"}, "secrets": [{"name": "token"}, {"name": "other"}]}))
            .await?;
        let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "a"}});
        secrets.create(&json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})).await?;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(accounts.get("a").await?["secrets"], json!([{"name": "token"}, {"name": "other"}]));
        secrets.delete("token", &DeleteOptions::default()).await?;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(accounts.get("a").await?["secrets"], json!([{"name": "other"}]));
        Ok(())
    })
}

#[test]
fn the_published_ca_gets_its_description_back() -> Result<()> {
    with_controllers("root-ca-cert-publisher", |_, admin| async move {
        let maps = admin.api("", "v1", "configmaps").namespace("default");
        let published = maps.get("kube-root-ca.crt").await?;
        maps.patch("kube-root-ca.crt", &Patch::Merge(json!({"metadata": {"annotations": null}}))).await?;
        sleep(Duration::from_secs(2)).await;
        let annotations = &maps.get("kube-root-ca.crt").await?["metadata"]["annotations"];
        assert!(annotations.is_object() && *annotations == published["metadata"]["annotations"]);
        Ok(())
    })
}
