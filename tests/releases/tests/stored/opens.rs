//! Opens data directories of releases with the current build: clients must see the same data as before.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use kubeclient::Client;
use releases::{AT_REST, Server, difference, lasting, objects, releases, unpack};
use serde_json::{Value, json};

#[test]
fn a_store_that_was_stopped_answers_as_before() -> Result<()> {
    for release in releases()? {
        let dir = tempfile::tempdir()?;
        let store = Server::store(&unpack(&release, "store", dir.path())?)?;
        let recorded = fs::read_to_string(release.join("store.answers"))?;
        let mut questions = 0;
        for block in recorded.split("$ ").skip(1) {
            let (question, answer) = block.split_once('\n').context("a question without an answer")?;
            let now = store.ask(question);
            ensure!(
                now == lasting(answer),
                "{}: ctl {question}\n--- then\n{answer}\n--- now\n{now}",
                release.display()
            );
            questions += 1;
        }
        ensure!(questions > 5, "{}: {questions} questions", release.display());
        store.ctl("put after upgrade")?;
        store.stop()?;
    }
    Ok(())
}

#[test]
fn a_store_that_was_killed_has_every_acknowledged_key() -> Result<()> {
    for release in releases()? {
        let dir = tempfile::tempdir()?;
        let store = Server::store(&unpack(&release, "killed", dir.path())?)?;
        let keys = store.ctl("get --prefix acknowledged/ --keys-only --user root:secret")?;
        let keys: BTreeSet<&str> = keys.lines().collect();
        let acknowledged = fs::read_to_string(release.join("killed.acknowledged"))?;
        let lost: Vec<&str> = acknowledged.lines().filter(|key| !keys.contains(key)).collect();
        ensure!(lost.is_empty() && acknowledged.lines().count() > 20, "{}: lost {lost:?}", release.display());
        ensure!(store.ctl("get --prefix acknowledged/").is_err(), "users are still enabled");
        store.stop()?;
    }
    Ok(())
}

// Other threads close its connections, for which the server waits when it stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_control_plane_has_its_objects() -> Result<()> {
    for release in releases()? {
        let dir = tempfile::tempdir()?;
        let mut server = Server::up(&unpack(&release, "up", dir.path())?, AT_REST)?;
        let now = objects(&server.api().await?).await?;
        let then: Value = serde_json::from_str(&fs::read_to_string(release.join("up.answers"))?)?;
        for (path, list) in then.as_object().context("no lists")? {
            for object in list.as_array().context("no list")? {
                let name = &object["metadata"]["name"];
                let same =
                    now[path].as_array().into_iter().flatten().find(|now| now["metadata"]["name"] == *name);
                let same = same.with_context(|| format!("{}: {path} has no {name}", release.display()))?;
                let changed = difference("", object, same);
                ensure!(changed.is_none(), "{}: {path} {name}: {changed:?}", release.display());
            }
        }
        grows_by_a_service_cidr(&server.api().await?).await.with_context(|| release.display().to_string())?;
        server.stop()?;
    }
    Ok(())
}

async fn grows_by_a_service_cidr(api: &Client) -> Result<()> {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let kubernetes = api.request(Method::GET, &format!("{SERVICES}/kubernetes"), None).await?;
    ensure!(kubernetes["spec"]["clusterIP"] == "10.0.0.1", "{kubernetes}");
    let spec = json!({"clusterIP": "10.1.2.3", "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "outside"}, "spec": spec});
    ensure!(api.request(Method::POST, SERVICES, Some(&service)).await.is_err(), "no range has the address");
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.1.0.0/16"]}});
    api.request(Method::POST, "/apis/networking.k8s.io/v1/servicecidrs", Some(&range)).await?;
    api.request(Method::POST, SERVICES, Some(&service)).await?;
    Ok(())
}
