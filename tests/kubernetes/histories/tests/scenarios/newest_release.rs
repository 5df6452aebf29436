//! What the controllers of 1.37 do that histories do not show.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use apimachinery::version::Release;
use apiserver::{ApiServer, User};
use histories::{on_virtual_time, start_servers_of};
use kubeclient::{Client, DeleteOptions, ListOptions, Patch, Transport, Value};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const REST: Duration = Duration::from_secs(5);

fn client(server: &ApiServer, user: &str, group: &str) -> Client {
    Client::new(Transport::local(server.local(User::new(user, &[group, "system:authenticated"]))), "test")
}

/// Starts a controller with its own role, and returns an administrator's client.
async fn start(
    server: &ApiServer,
    name: &str,
    root_ca_pem: Option<String>,
    stop: CancellationToken,
) -> Result<Client> {
    let (admin, server) = (client(server, "admin", "system:masters"), server.clone());
    let of_account = move |account: &str| {
        client(&server, &format!("system:serviceaccount:kube-system:{account}"), "system:serviceaccounts")
    };
    let config = controllers::Config {
        alone: true,
        controllers: name.parse().map_err(anyhow::Error::msg)?,
        identities: controllers::Identities::Local(Arc::new(of_account)),
        root_ca_pem,
        ..controllers::Config::default()
    };
    tokio::spawn(controllers::run(admin.clone(), config, stop));
    sleep(REST).await;
    Ok(admin)
}

fn new_ca() -> Result<String> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(parameters.self_signed(&KeyPair::generate()?)?.pem())
}

#[test]
fn the_ca_of_the_api_server_is_the_only_bundle_of_its_signer() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || async {
        let (stop, ca, other) = (CancellationToken::new(), new_ca()?, new_ca()?);
        let (_store, server) = start_servers_of(Release(37), &stop).await?;
        let name = "kube-apiserver-serving-clustertrustbundle-publisher-controller";
        let bundles = start(&server, name, Some(ca.clone()), stop).await?.api(
            "certificates.k8s.io",
            "v1",
            "clustertrustbundles",
        );
        let only_bundle = async || {
            sleep(REST).await;
            let all = bundles.list(&ListOptions::default()).await?.items;
            ensure!(all.len() == 1 && all[0]["spec"]["trustBundle"] == ca, "{all:?}");
            Ok(all[0]["metadata"]["name"].as_str().unwrap_or_default().to_owned())
        };
        let name = only_bundle().await?;
        ensure!(
            name.strip_prefix("kubernetes.io:kube-apiserver-serving:").is_some_and(|hash| hash.len() == 24),
            name
        );

        bundles.patch(&name, &Patch::Merge(json!({"spec": {"trustBundle": other}}))).await?;
        let spec = json!({"signerName": "kubernetes.io/kube-apiserver-serving", "trustBundle": other});
        bundles
            .create(&json!({"metadata": {"name": "kubernetes.io:kube-apiserver-serving:old"}, "spec": spec}))
            .await?;
        ensure!(only_bundle().await? == name);
        bundles.delete(&name, &DeleteOptions::default()).await?;
        ensure!(only_bundle().await? == name);

        bundles.create(&json!({"metadata": {"name": "of-a-user"}, "spec": {"trustBundle": other}})).await?;
        sleep(REST).await;
        ensure!(bundles.get_opt("of-a-user").await?.is_some());
        Ok(())
    })
}

fn versions(names: &[&str]) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let version =
        |name: &&str| json!({"name": name, "served": true, "storage": *name == names[0], "schema": schema});
    names.iter().map(version).collect()
}

#[test]
fn a_migration_writes_the_objects_of_a_former_version_and_forgets_it_only_if_all_were_written() -> Result<()>
{
    on_virtual_time(1_800_000_000, 1, || async {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers_of(Release(37), &stop).await?;
        let admin = start(&server, "svm", None, stop).await?;
        let (definitions, name) =
            (admin.api("apiextensions.k8s.io", "v1", "customresourcedefinitions"), "widgets.example.com");
        let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": versions(&["v1"])});
        definitions.create(&json!({"metadata": {"name": name}, "spec": spec})).await?;
        sleep(REST).await;
        let widgets = admin.api("example.com", "v1", "widgets").namespace("default");
        let create = async |name: &str| {
            widgets
                .create(
                    &json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}}),
                )
                .await
        };
        let old = create("old").await?;
        definitions
            .patch(name, &Patch::Merge(json!({"spec": {"versions": versions(&["v2", "v1"])}})))
            .await?;
        sleep(REST).await;
        let new = create("new").await?;
        let migrations = admin.api("storagemigration.k8s.io", "v1", "storageversionmigrations");
        let migrate = async |migration: &str| {
            let resource = json!({"group": "example.com", "resource": "widgets"});
            migrations
                .create(&json!({"metadata": {"name": migration}, "spec": {"resource": resource}}))
                .await?;
            sleep(REST).await;
            let result = migrations.get(migration).await?["status"]["conditions"][1]["type"].take();
            anyhow::Ok((result, definitions.get(name).await?["status"]["storedVersions"].take()))
        };

        let admission = |plural| admin.api("admissionregistration.k8s.io", "v1", plural);
        let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["*"]});
        let policy =
            json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
        admission("validatingadmissionpolicies")
            .create(&json!({"metadata": {"name": "frozen"}, "spec": policy}))
            .await?;
        let (bindings, binding) = (
            admission("validatingadmissionpolicybindings"),
            json!({"policyName": "frozen", "validationActions": ["Deny"]}),
        );
        bindings.create(&json!({"metadata": {"name": "frozen"}, "spec": binding})).await?;
        sleep(REST).await;
        assert_eq!(migrate("refused").await?, (json!("Failed"), json!(["v1", "v2"])));

        bindings.delete("frozen", &DeleteOptions::default()).await?;
        sleep(REST).await;
        assert_eq!(migrate("allowed").await?, (json!("Succeeded"), json!(["v2"])));
        let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
        assert_ne!(version(&widgets.get("old").await?), version(&old));
        assert_eq!(version(&widgets.get("new").await?), version(&new));
        Ok(())
    })
}
