//! `binnacle doctor`: what is wrong with a control plane, and what to type.
//!
//! A *problem* endangers data, blocks requests, or makes it unsafe to stop another member; then the status is 1.
//! A *warning* can wait.
//! Invariant: "ok" is said only of what a member has read or tried. Not here: the measurements (health.rs).

mod agreement;
mod machine;
mod nodes;
mod quorum;
mod split_brain;

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use http::Method;
use machines::advice::Advice;
use machines::service::health::Report;
use machines::service::holdings::Comparison;
use machines::{DATA_PATH, HEALTH_PATH};
use terminal::{printable, say};

use super::member::{Cluster, Member, Members};
use crate::cli::Doctor;

/// The result of a check.
#[derive(Debug)]
enum Finding {
    Fine(String),
    /// What is wrong, and what to do.
    Warning(String, String),
    Problem(String, String),
}

use Finding::{Fine, Problem, Warning};

/// A member's report, and by how much its clock is at least ahead of this machine's, and at most.
struct Answer {
    report: Report,
    ahead_ms: (i64, i64),
}

pub(crate) async fn run(options: Doctor) -> Result<()> {
    let cluster = Cluster::open(&options.access)?;
    let members = match cluster.members().await {
        // The members may be well.
        Err(error) if error.to_string().contains("proxyconnect") => return Err(error),
        listed => listed.context(
            "no member answers. Start them; one that waits says in its log for what. If most are lost for good, see \
             docs/guides/disaster-recovery.md",
        )?,
    };

    let mut problems = 0;
    for finding in examine(&cluster, &members).await {
        match finding {
            Fine(what) => say(&format!("ok       {}", printable(&what))),
            Warning(what, remedy) => {
                say(&format!("warning  {}\n         {}", printable(&what), printable(&remedy)))
            }
            Problem(what, remedy) => {
                problems += 1;
                say(&format!("PROBLEM  {}\n         {}", printable(&what), printable(&remedy)));
            }
        }
    }
    match problems {
        0 => Ok(()),
        1 => bail!("1 problem"),
        _ => bail!("{problems} problems"),
    }
}

async fn examine(cluster: &Cluster, Members { own, members, .. }: &Members) -> Vec<Finding> {
    let is_asked = |member: &&Member| member.name == *own || !member.api.is_empty() && member.error.is_none();
    let asked: Vec<&Member> = members.iter().filter(is_asked).collect();
    let answers = join_all(asked.iter().map(|member| ask(cluster, member, own))).await;

    let mut answered = Vec::new();
    let mut silent = Vec::new();
    for (member, answer) in asked.iter().zip(answers) {
        match answer {
            Ok(answer) => answered.push((member.label(), answer)),
            Err(error) => silent.push(Problem(
                format!("the API server of {} does not answer: {error:#}", member.label()),
                format!(
                    "if it is starting, its log says what it waits for; else check the way to {}",
                    member.api
                ),
            )),
        }
    }

    let mut findings = quorum::check(members, &answered);
    findings.extend(silent);
    if members.len() > 1 && members.iter().any(|member| member.leader) {
        findings.extend(agreement::of_data(members, compare_data(cluster).await));
    }
    findings.extend(agreement::check(members, &answered));
    findings.extend(split_brain::check(cluster, members, &answered).await);
    findings.extend(machine::check(&answered));
    if members.iter().any(|member| member.leader) {
        findings.extend(nodes::check(&cluster.client).await);
    }
    findings
}

async fn ask(cluster: &Cluster, member: &Member, own: &str) -> Result<Answer> {
    if member.name == own {
        let answer = fetch_report(&cluster.client).await?;
        // A load balancer may have passed this request to another member.
        let is_from_another =
            answer.report.holdings.as_ref().is_some_and(|holdings| holdings.id != member.id);
        if !is_from_another || member.api.is_empty() {
            return Ok(answer);
        }
    }
    fetch_report(&cluster.through(vec![member.api.clone()])?.client).await
}

async fn fetch_report(client: &kubeclient::Client) -> Result<Answer> {
    let now_ms = || jiff::Timestamp::now().as_millisecond();
    let sent_ms = now_ms();
    let report: Report = serde_json::from_value(client.request(Method::GET, HEALTH_PATH, None).await?)?;
    Ok(Answer { ahead_ms: (report.ended_ms - now_ms(), report.began_ms - sent_ms), report })
}

async fn compare_data(cluster: &Cluster) -> Result<Comparison> {
    Ok(serde_json::from_value(cluster.client.request(Method::GET, DATA_PATH, None).await?)?)
}

fn advice(member: &Member) -> Advice<'_> {
    Advice { name: member.label(), dir: member.dir.as_deref() }
}

/// The findings that are not fine, each after its level.
#[cfg(test)]
fn objections(findings: impl IntoIterator<Item = Finding>) -> Vec<String> {
    let line = |finding| match finding {
        Fine(_) => None,
        Warning(what, _) => Some(format!("warning {what}")),
        Problem(what, _) => Some(format!("PROBLEM {what}")),
    };
    findings.into_iter().filter_map(line).collect()
}
