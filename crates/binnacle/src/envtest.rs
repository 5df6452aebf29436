//! `BINNACLE_CONTROLLERS`: controllers, a scheduler and simulated nodes inside of `kube-apiserver`.
//!
//! envtest starts only etcd and kube-apiserver, and passes its environment on to them.

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::OptionFuture;

use crate::member;

const VARIABLE: &str = "BINNACLE_CONTROLLERS";

/// Remove the finalizers that admission gives to volumes and claims, which could otherwise never be deleted.
const PROTECTION: &str = "pv-protection,pvc-protection";
/// The words of the variable, with their controllers.
const GROUPS: &[(&str, &[&str])] = &[
    ("all", &["*"]),
    ("gc", &["garbagecollector", PROTECTION]),
    ("namespaces", &["namespace", PROTECTION]),
    (
        "workloads",
        &[
            "deployment,replicaset,replicationcontroller,statefulset,daemonset,job,cronjob,ttl-after-finished",
            "disruption,horizontalpodautoscaling,endpoint,endpointslice",
        ],
    ),
    (
        "nodes",
        &[
            "nodelifecycle,taint-eviction-controller,podgc,service,persistentvolume-binder,ephemeral-volume",
            PROTECTION,
        ],
    ),
];

#[derive(Debug, PartialEq)]
struct Chosen {
    controllers: controllers::Selection,
    /// With a number, the scheduler runs, too.
    nodes: Option<u32>,
}

/// What the variable asks for; nothing if it is unset or empty.
pub(crate) fn clients() -> Result<apiserver::command::Clients> {
    let text = std::env::var(VARIABLE).unwrap_or_default();
    if text.trim().is_empty() {
        return Ok(Box::new(|_, stop| Box::pin(stop.cancelled_owned())));
    }
    let Chosen { controllers, nodes } = parse(&text).context(VARIABLE)?;
    Ok(Box::new(move |api, stop| {
        let identity = format!("kube-apiserver-{}", std::process::id());
        let scheduler = nodes.map(|_| {
            let client = member::local_client(&api, "system:kube-scheduler", &[], scheduler::USER_AGENT);
            scheduler::run(
                client,
                scheduler::Config { identity: identity.clone(), ..Default::default() },
                stop.clone(),
            )
        });
        let config = controllers::Config { identity, controllers, ..Default::default() };
        let controllers = member::run_controllers(&api, config, nodes, None, stop);
        Box::pin(async move {
            tokio::join!(OptionFuture::from(scheduler), controllers);
        })
    }))
}

fn parse(text: &str) -> Result<Chosen> {
    let (mut names, mut nodes) = (Vec::new(), None);
    for mut word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
        if let Some(count) = word.strip_prefix("nodes=") {
            let count = count.parse().ok().filter(|count| *count <= simulator::NODES_MAX);
            nodes = Some(
                count.with_context(|| format!("{word}: expected a number up to {}", simulator::NODES_MAX))?,
            );
            word = "nodes";
        }
        nodes = nodes.or(matches!(word, "nodes" | "all").then_some(1));
        match GROUPS.iter().find(|(group, _)| *group == word) {
            Some((_, members)) => names.extend(*members),
            None => names.push(word),
        }
    }
    let controllers = names.join(",").parse().map_err(|error| {
        anyhow!("{error}; the words are all, gc, namespaces, workloads, nodes, nodes=N, and the names of controllers")
    })?;
    Ok(Chosen { controllers, nodes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stand_for_controllers_and_nodes() {
        for (text, nodes) in
            [("gc, namespaces,workloads", None), ("nodes", Some(1)), ("nodes=3,all,-cronjob", Some(3))]
        {
            assert_eq!(parse(text).unwrap().nodes, nodes);
        }
        assert_eq!(parse("all,-job").unwrap().controllers, "*,-job".parse().unwrap());
        assert!(parse("true").unwrap_err().to_string().contains("the words are all, gc"));
        assert!(parse("nodes=many").is_err());
    }
}
