//! `binnacle explain pod NAME`: why a pod is on its node, why not on the others, and what would have to change.
//! `binnacle explain -f FILE` answers the same for a pod that does not exist, and writes nothing.
//!
//! The scheduler has stored its decision with the best nodes. The account of all nodes is computed here, on the state
//! that the decision used if the API server still has it, with the rights of the caller. Each total is the sum of
//! `normalized × weight` over the plugins in its row. Not here: how nodes are judged (scheduler).

use std::fmt::Write as _;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use http::Method;
use kubeclient::{Client, Error, Transport};
use scheduler::account::{Account, account};
use serde_json::{Value, json};
use tracing::Level;

use crate::cli::Explain;
use crate::kubeconfig;
use crate::logging::{self, Format};
use crate::shell::{printable, printable_lines};

/// API group and version of the Decision objects.
const GROUP: &str = "scheduling.binnacle.dev";
const VERSION: &str = "v1alpha1";

/// Fetches or computes the account, and prints it.
#[expect(clippy::print_stdout, reason = "the command's answer")]
pub(crate) async fn run(options: Explain) -> Result<()> {
    logging::install(Format::Text, Level::WARN);
    let config = kubeconfig::find(options.kubeconfig.as_deref())?;
    let context = options.context.as_deref();
    let of_context = || config.context(context).ok().and_then(|context| context.namespace.clone());
    let namespace = options.namespace.clone().or_else(of_context).unwrap_or_else(|| "default".to_owned());
    let transport = Transport::connect(kubeconfig::endpoint(&config, context)?)?;
    let client = Client::new(transport, "binnacle-explain");
    let (decision, account) = match &options.file {
        Some(file) => match planned(&client, file, &namespace).await? {
            Ok(pod) => of_planned(&client, &pod).await?,
            Err(refusal) => {
                println!("{}", printable(&format!("the pod would not be created: {refusal}")));
                return Ok(());
            }
        },
        None => of_existing(&client, &namespace, pod_name(&options.pod)?).await?,
    };
    if options.json {
        println!("{}", printable_lines(&serde_json::to_string_pretty(&decision)?));
    } else {
        let advice = account.as_ref().map(|account| advice(&decision, account)).unwrap_or_default();
        print!("{}", printable_lines(&(render(&decision) + &advice)));
    }
    Ok(())
}

/// The name in `pod NAME` or `pod/NAME`.
fn pod_name(words: &[String]) -> Result<&str> {
    let words: Vec<&str> = words.iter().flat_map(|word| word.split('/')).collect();
    match words.as_slice() {
        ["pod" | "pods" | "po", name] if !name.is_empty() => Ok(name),
        ["pod" | "pods" | "po", ..] => bail!("which pod? `kubectl get pods` lists them"),
        [name] => bail!("name a pod by `pod {name}`, or a file with -f"),
        _ => bail!("only pods are explained, by `pod NAME`"),
    }
}

/// The stored decision about a pod, with all nodes as far as the caller may read them.
async fn of_existing(client: &Client, namespace: &str, name: &str) -> Result<(Value, Option<Account>)> {
    let decision = match client.api(GROUP, VERSION, "decisions").namespace(namespace).get_opt(name).await {
        Err(error) if error.is_forbidden() => bail!(
            "{error}\nDecisions name nodes, so the roles view, edit and admin do not include them. An administrator \
             can allow it: `kubectl create rolebinding NAME -n {namespace} --clusterrole binnacle:decision-reader \
             --user USER`. `kubectl describe pod {name} -n {namespace}` shows the scheduler's summary"
        ),
        other => other?,
    };
    let pod = match client.api("", "v1", "pods").namespace(namespace).get_opt(name).await {
        Err(error) if error.is_forbidden() => None,
        other => other?,
    };
    let Some(pod) = pod else {
        let Some(decision) = decision else {
            bail!(
                "no decision about pod {namespace}/{name}: it does not exist, or the scheduler has not seen it yet; see \
                 `kubectl get pods -n {namespace}`"
            );
        };
        return Ok((decision, None));
    };
    // What keeps a pending pod waiting is a matter of now; a placed pod is explained by the state at that time.
    let placed = pod["spec"]["nodeName"].is_string();
    let revision = decision.as_ref().and_then(|decision| decision["status"]["resourceVersion"].as_str());
    let account = account(client, &pod, revision.filter(|_| placed).unwrap_or_default()).await;
    match (account, decision) {
        (Err(error), Some(decision)) if error.is_forbidden() => Ok((decision, None)),
        (account, decision) => {
            let account = account?;
            let decision = decision.unwrap_or_else(|| undecided(&pod));
            Ok((with_all_nodes(decision, &account), Some(account)))
        }
    }
}

async fn of_planned(client: &Client, pod: &Value) -> Result<(Value, Option<Account>)> {
    let account = account(client, pod, "").await?;
    Ok((with_all_nodes(undecided(pod), &account), Some(account)))
}

/// The pod in a file as the API server would create it, or why it would not, for example because of a quota.
async fn planned(client: &Client, file: &Path, namespace: &str) -> Result<Result<Value, Error>> {
    let mut bytes = Vec::new();
    let read = match file.to_str() {
        Some("-") => std::io::stdin().read_to_end(&mut bytes).map(drop),
        _ => std::fs::read(file).map(|content| bytes = content),
    };
    read.with_context(|| format!("cannot read {}", file.display()))?;
    let (mut pod, _duplicates) = apimachinery::yaml::decode(&bytes)?;
    if (pod["apiVersion"].as_str(), pod["kind"].as_str()) != (Some("v1"), Some("Pod")) {
        bail!("{} must have one v1 Pod", file.display());
    }
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or(namespace).to_owned();
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let mut answer = client.request(Method::POST, &path, Some(&pod)).await;
    if answer.as_ref().is_err_and(Error::is_already_exists)
        && let Some(name) = pod["metadata"]["name"].as_str().map(str::to_owned)
    {
        // Another pod has the name; what matters is the rest.
        pod["metadata"]["name"] = Value::Null;
        pod["metadata"]["generateName"] = json!(format!("{name}-"));
        answer = client.request(Method::POST, &path, Some(&pod)).await;
    }
    match answer {
        Err(error) if error.is_forbidden() => Ok(Err(error)),
        other => Ok(Ok(other?)),
    }
}

/// A decision that the scheduler has not made.
fn undecided(pod: &Value) -> Value {
    let metadata = json!({"name": pod["metadata"]["name"], "namespace": pod["metadata"]["namespace"]});
    json!({"apiVersion": format!("{GROUP}/{VERSION}"), "kind": "Decision", "metadata": metadata, "status": {}})
}

/// Puts all nodes into a decision. What the scheduler has stored of the result stays.
fn with_all_nodes(mut decision: Value, account: &Account) -> Value {
    let status = &mut decision["status"];
    for (key, value) in account.status.as_object().into_iter().flatten() {
        if key == "nodes" || key == "truncated" || status.get(key).is_none() {
            status[key] = value.clone();
        }
    }
    decision
}

/// The decision as text: the result, then one line per node.
fn render(decision: &Value) -> String {
    let status = &decision["status"];
    let mut out = String::new();
    let pod = format!("{}/{}", text(&decision["metadata"]["namespace"]), text(&decision["metadata"]["name"]));
    let time = text(&status["time"]);
    let verdict = match (text(&status["result"]), text(&status["node"])) {
        ("Scheduled", node) if time.is_empty() => format!("{pod} would be placed on {node}"),
        ("Scheduled", node) => format!("{pod} was placed on {node}"),
        (result, _) => format!("{pod}: {result}: {}", text(&status["message"])),
    };
    let _infallible = writeln!(out, "{}", printable(&verdict));
    let _infallible = writeln!(
        out,
        "{} on the state of resourceVersion {}; {} of {} nodes feasible\n",
        if time.is_empty() { "computed".to_owned() } else { format!("decided at {time}") },
        text(&status["resourceVersion"]),
        status["feasibleNodes"],
        status["evaluatedNodes"]
    );
    let nodes = items(&status["nodes"]);
    let width = nodes.clone().map(|node| text(&node["name"]).len()).max().unwrap_or(0).max(4);
    let _infallible = writeln!(out, "{:width$}  {:>5}  why", "NODE", "TOTAL");
    for node in nodes {
        let (total, why) = if node["feasible"] == Value::Bool(true) {
            (node["total"].to_string(), scores(&node["scores"]))
        } else {
            let reasons: Vec<&str> = items(&node["reasons"]).map(text).collect();
            let why = format!("rejected by {}: {}", text(&node["rejectedBy"]), reasons.join(", "));
            ("-".to_owned(), why)
        };
        let _infallible = writeln!(out, "{:width$}  {total:>5}  {}", text(&node["name"]), printable(&why));
    }
    if status["truncated"] == Value::Bool(true) {
        let _infallible = writeln!(out, "(more nodes were evaluated than are listed)");
        for count in items(&status["rejected"]) {
            let (plugin, reason) = (text(&count["plugin"]), printable(text(&count["reason"])));
            let _infallible = writeln!(out, "{} rejected by {plugin}: {reason}", count["nodes"]);
        }
    }
    out
}

/// What keeps the pod waiting, why the first node won, and what would have to change on the others.
fn advice(decision: &Value, account: &Account) -> String {
    let mut out = String::new();
    let mut section = |title: &str, lines: Vec<String>| {
        if !lines.is_empty() {
            let _infallible = writeln!(out, "\n{title}");
            for line in lines {
                let _infallible = writeln!(out, "  {}", printable(&line));
            }
        }
    };
    section("Waiting", account.held.clone());
    let nodes: Vec<&Value> = items(&account.status["nodes"]).collect();
    section("Why this node", why_chosen(text(&decision["status"]["node"]), &nodes));
    let remedies = nodes.iter().filter_map(|node| {
        let remedies: Vec<&str> = items(&node["remedies"]).map(text).collect();
        (!remedies.is_empty()).then(|| format!("{}: {}", text(&node["name"]), remedies.join("; ")))
    });
    section("What would have to change", account.preemption.iter().cloned().chain(remedies).collect());
    let (decided, computed) = (&decision["status"]["resourceVersion"], &account.status["resourceVersion"]);
    if decided != computed {
        let state = text(computed);
        section("Nodes are listed as they are now", vec![format!("on the state of resourceVersion {state}")]);
    }
    out
}

/// Compares the node of the pod with the best other one.
fn why_chosen(chosen: &str, nodes: &[&Value]) -> Vec<String> {
    let feasible = || nodes.iter().filter(|node| node["feasible"] == Value::Bool(true));
    let Some(node) = feasible().find(|node| text(&node["name"]) == chosen) else { return Vec::new() };
    let Some(other) = feasible().find(|node| text(&node["name"]) != chosen) else {
        return vec![format!("{chosen} is the only node that can run the pod")];
    };
    let weighted = |node: &Value, plugin: &Value| {
        items(&node["scores"])
            .find(|score| score["plugin"] == *plugin)
            .and_then(|score| score["weighted"].as_i64())
    };
    let differences = items(&node["scores"]).filter_map(|score| {
        let (own, others) = (score["weighted"].as_i64()?, weighted(other, &score["plugin"])?);
        (own != others).then(|| format!("{} {own} against {others}", text(&score["plugin"])))
    });
    let differences: Vec<String> = differences.collect();
    let (total, next) = (node["total"].as_i64().unwrap_or(0), other["total"].as_i64().unwrap_or(0));
    let name = text(&other["name"]);
    vec![match total.cmp(&next) {
        std::cmp::Ordering::Greater => {
            format!(
                "{chosen} has {total} points, the next one, {name}, has {next}: {}",
                differences.join(", ")
            )
        }
        std::cmp::Ordering::Equal => {
            format!("{chosen} has {total} points, as {name} has; chance decides between equal nodes")
        }
        std::cmp::Ordering::Less => {
            format!(
                "{chosen} has {total} points, {name} has {next}: other pods were placed at the same time, or only a part of the nodes was looked at"
            )
        }
    }]
}

/// For example `NodeResourcesFit 93×1 + TaintToleration 100×3`.
fn scores(scores: &Value) -> String {
    let line =
        |score: &Value| format!("{} {}×{}", text(&score["plugin"]), score["normalized"], score["weight"]);
    match scores.as_array().map(Vec::as_slice) {
        None | Some([]) => "the only feasible node, not scored".to_owned(),
        Some(scores) => scores.iter().map(line).collect::<Vec<_>>().join(" + "),
    }
}

fn items(value: &Value) -> impl Iterator<Item = &Value> + Clone {
    value.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decision() -> Value {
        json!({"metadata": {"namespace": "default", "name": "app"}, "status": {
            "result": "Scheduled", "node": "n1", "time": "2026-01-02T03:04:05Z", "resourceVersion": "7",
            "evaluatedNodes": 2, "feasibleNodes": 1, "nodes": [
                {"name": "n1", "feasible": true, "total": 393, "scores": [
                    {"plugin": "NodeResourcesFit", "normalized": 93, "weight": 1, "weighted": 93},
                    {"plugin": "TaintToleration", "normalized": 100, "weight": 3, "weighted": 300}]},
                {"name": "n2", "feasible": false, "rejectedBy": "TaintToleration",
                 "reasons": ["node(s) had untolerated taint(s)"], "remedies": ["tolerate it"]}]}})
    }

    #[test]
    fn a_pod_is_named_as_kubectl_does() {
        for (words, expected) in [
            ("pod web-1", "web-1"),
            ("pod/web-1", "web-1"),
            ("pods web-1", "web-1"),
            ("pod", "which pod? `kubectl get pods` lists them"),
            ("web-1", "name a pod by `pod web-1`, or a file with -f"),
            ("deployment web", "only pods are explained, by `pod NAME`"),
        ] {
            let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
            let found = pod_name(&words).map_or_else(|error| error.to_string(), str::to_owned);
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn the_table_shows_the_total_of_feasible_nodes_and_the_plugin_that_rejected_the_others() {
        assert_eq!(
            render(&decision()),
            "default/app was placed on n1\n\
             decided at 2026-01-02T03:04:05Z on the state of resourceVersion 7; 1 of 2 nodes feasible\n\n\
             NODE  TOTAL  why\n\
             n1      393  NodeResourcesFit 93×1 + TaintToleration 100×3\n\
             n2        -  rejected by TaintToleration: node(s) had untolerated taint(s)\n"
        );
    }

    #[test]
    fn the_advice_says_why_this_node_and_what_the_others_lack() {
        let mut account =
            Account { status: decision()["status"].clone(), held: Vec::new(), preemption: None };
        let only = "\nWhy this node\n  n1 is the only node that can run the pod\n\
                    \nWhat would have to change\n  n2: tolerate it\n";
        assert_eq!(advice(&decision(), &account), only);
        account.status["nodes"][1] = json!({"name": "n2", "feasible": true, "total": 380, "scores": [
            {"plugin": "NodeResourcesFit", "weighted": 80}, {"plugin": "TaintToleration", "weighted": 300}]});
        let better = "\nWhy this node\n  n1 has 393 points, the next one, n2, has 380: NodeResourcesFit 93 against 80\n";
        assert_eq!(advice(&decision(), &account), better);
    }
}
