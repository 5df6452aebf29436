//! `binnacle explain`: reads the question, and prints the answer. It writes nothing to the cluster.
//!
//! Not here: the answer about one pod (pod.rs) and about a change (change.rs).

mod change;
mod pod;

use std::io::Write as _;

use anyhow::{Result, bail};
use apimachinery::meta;
use apimachinery::selector::LabelSelector;
use forecast::{Change, Nodes};
use kubeclient::{Client, Transport};
use serde_json::Value;
use terminal::{printable, printable_lines};
use tracing::Level;

use crate::cli::Explain;
use crate::kubeconfig;
use crate::logging::{self, Format};

#[derive(Debug)]
enum Question {
    Pod(String),
    NewPod(Value),
    Change(Change),
}

pub(crate) async fn run(options: Explain) -> Result<()> {
    logging::install(Format::Text, Level::WARN);
    let context = options.context.as_deref();
    let config = kubeconfig::choose(options.kubeconfig.as_deref(), context)?;
    let of_context = || config.context(context).ok().and_then(|context| context.namespace.clone());
    let namespace = options.namespace.clone().or_else(of_context).unwrap_or_else(|| "default".to_owned());
    let transport = Transport::connect_like_kubectl(kubeconfig::endpoint(&config, context)?)?;
    let client = Client::new(transport, "binnacle-explain").without_warnings();
    let answer = match question(&options, namespace.clone())? {
        Question::Pod(name) => pod::existing(&client, &options, &namespace, &name).await?,
        Question::NewPod(pod) => match pod::planned(&client, &options, &namespace, pod.clone()).await? {
            Some(answer) => answer,
            None => {
                let change = Change::Apply { objects: vec![pod], namespace, replicas: None };
                change::answer(&client, &options, change).await?
            }
        },
        Question::Change(change) => change::answer(&client, &options, change).await?,
    };
    // Fails if a reader such as `head` has had enough.
    drop(std::io::stdout().write_all(printable_lines(&answer).as_bytes()));
    Ok(())
}

fn question(options: &Explain, namespace: String) -> Result<Question> {
    let Explain { replicas, deleted, .. } = *options;
    let words: Vec<&str> = options.words.iter().map(String::as_str).collect();
    let nodes = |verb: &str, names: &[&str]| match (names, &options.selector) {
        _ if replicas.is_some() => bail!("--replicas is for a workload"),
        _ if options.room => bail!("--room is for a workload"),
        ([], None) if verb == "spare" => Ok(Nodes::Selected(LabelSelector::everything())),
        ([], Some(selector)) if verb != "zone" => Ok(Nodes::Selected(selector.clone())),
        (_, Some(_)) => bail!("-l takes the place of the nodes of `drain` or `loss`"),
        ([], None) if verb == "zone" => {
            bail!("which zone? `kubectl get nodes -L topology.kubernetes.io/zone` shows them")
        }
        ([], None) => bail!("which nodes? Name them, or select them with -l"),
        (zones, None) if verb == "zone" => {
            Ok(Nodes::OfZones(zones.iter().map(|zone| (*zone).to_owned()).collect()))
        }
        (names, None) => {
            Ok(Nodes::Named(names.iter().map(|name| name.trim_start_matches("node/").to_owned()).collect()))
        }
    };
    let words: Vec<&str> = match words[..] {
        [verb @ ("loss" | "zone"), ref names @ ..] => {
            return Ok(Question::Change(Change::Loss { nodes: nodes(verb, names)?, deleted }));
        }
        _ if deleted => bail!("--deleted is for `loss` and `zone`"),
        ["drain", ref names @ ..] => return Ok(Question::Change(Change::Drain(nodes("drain", names)?))),
        ["spare", ref names @ ..] => return Ok(Question::Change(Change::Spare(nodes("spare", names)?))),
        _ if options.selector.is_some() => bail!("-l is for `drain`, `loss` and `spare`"),
        _ => words.iter().flat_map(|word| word.split('/')).filter(|word| !word.is_empty()).collect(),
    };
    Ok(match words[..] {
        [] if !options.files.is_empty() => {
            let mut objects = Vec::new();
            for file in &options.files {
                objects.extend(copy::manifests(file)?);
            }
            let is_pod =
                |object: &Value| (meta::of(object).api_version(), meta::of(object).kind()) == ("v1", "Pod");
            match objects.len() == 1 && is_pod(&objects[0]) && replicas.is_none() && !options.room {
                true => Question::NewPod(objects.remove(0)),
                false => Question::Change(Change::Apply { objects, namespace, replicas }),
            }
        }
        ["pod" | "pods" | "po", name] if replicas.is_none() && !options.room => {
            Question::Pod(name.to_owned())
        }
        ["pod" | "pods" | "po"] => bail!("which pod? `kubectl get pods` lists them"),
        ["node" | "nodes" | "no", name] => bail!("ask about a node by `drain {name}` or `loss {name}`"),
        [kind, name] => Question::Change(Change::Scale {
            kind: kind.to_owned(),
            namespace,
            name: name.to_owned(),
            replicas,
        }),
        [name] => bail!("name a pod by `pod {name}`, a workload by `deployment {name}`, or a file with -f"),
        _ => bail!("name one pod or workload, by `KIND NAME`"),
    })
}

/// An empty line, the title and the indented lines; nothing if there are no lines.
fn section(title: &str, lines: impl IntoIterator<Item = String>) -> String {
    let lines: String = lines.into_iter().map(|line| format!("  {}\n", printable(&line))).collect();
    if lines.is_empty() { lines } else { format!("\n{title}\n{lines}") }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    #[test]
    fn questions_are_written_as_for_kubectl() {
        for (line, expected) in [
            ("pod web-1", r#"Pod("web-1")"#),
            ("pods/web-1", r#"Pod("web-1")"#),
            ("pod", "which pod?"),
            ("web-1", "name a pod by `pod web-1`"),
            (
                "deployment.apps/web --replicas 9",
                r#"kind: "deployment.apps", namespace: "n", name: "web", replicas: Some(9)"#,
            ),
            ("drain node/a b", r#"Drain(Named(["a", "b"]))"#),
            ("drain -l example.com/pool=old", "Drain(Selected("),
            ("drain", "which nodes?"),
            ("drain a -l b", "-l takes the place"),
            ("drain a --deleted", "--deleted is for"),
            ("zone a --deleted", r#"Loss { nodes: OfZones(["a"]), deleted: true }"#),
            ("zone a --replicas 1", "--replicas is for a workload"),
            ("spare", "Spare(Selected("),
            ("drain a --room", "--room is for a workload"),
            ("node a", "by `drain a` or `loss a`"),
        ] {
            let cli = Cli::parse_from(["binnacle", "explain"].into_iter().chain(line.split(' ')));
            let Command::Explain(options) = cli.command else { panic!("{line}") };
            let found =
                format!("{:?}", question(&options, "n".to_owned()).map_err(|error| error.to_string()));
            assert!(found.contains(expected), "{line}: {found}");
        }
    }
}
