//! The rules of iptables that let pods reach other machines, and the removal of a node's chains.

use std::fmt::Write as _;

use anyhow::Result;
use apimachinery::cidr::{Family, Range};

use crate::tools;

/// Begins the names of our chains.
pub(crate) const OWN: &str = "BINNACLE-";

pub(crate) fn program(family: Family) -> &'static str {
    match family {
        Family::V4 => "iptables",
        Family::V6 => "ip6tables",
    }
}

/// `own` is the range of this node's pods, `all` that of the cluster's.
pub(super) async fn set_up(own: Range, all: Range) -> Result<()> {
    // Docker drops what no rule forwards.
    let forward = [format!("-s {all} -j ACCEPT"), format!("-d {all} -j ACCEPT")];
    set_chain(own.family(), "filter", "FORWARD", &forward).await?;
    set_chain(own.family(), "nat", "POSTROUTING", &[format!("-s {own} ! -d {all} -j MASQUERADE")]).await
}

/// Deletes these chains, and the rules that jump to them.
pub(crate) async fn remove(is_ours: impl Fn(&str) -> bool) -> Result<()> {
    for program in [Family::V4, Family::V6].map(program) {
        let lines = removal(&saved(program).await, &is_ours);
        if !lines.is_empty() {
            tools::feed(&format!("{program}-restore"), &["--wait", "--noflush"], &lines).await?;
        }
    }
    Ok(())
}

/// All rules. A machine without the program, or without IPv6, has none.
pub(crate) async fn saved(program: &str) -> String {
    tools::call(&format!("{program}-save"), &[] as &[&str]).await.unwrap_or_default()
}

/// The jump comes last in `parent`, so that the rules of kube-proxy and of network policies decide first.
async fn set_chain(family: Family, table: &str, parent: &str, rules: &[String]) -> Result<()> {
    let (program, chain) = (program(family), format!("{OWN}{parent}"));
    let mut wanted = String::new();
    for rule in rules {
        let _ = writeln!(wanted, "-A {chain} {rule}");
    }

    let present = tools::call(program, &["--wait", "-t", table, "-S", &chain]).await;
    if !present.is_ok_and(|present| present == format!("-N {chain}\n{wanted}")) {
        let lines = format!("*{table}\n:{chain} - [0:0]\n{wanted}COMMIT\n");
        tools::feed(&format!("{program}-restore"), &["--wait", "--noflush"], &lines).await?;
    }

    let jump = |action| ["--wait", "-t", table, action, parent, "-j", &chain];
    if tools::call(program, &jump("-C")).await.is_err() {
        tools::call(program, &jump("-A")).await?;
    }
    Ok(())
}

/// Input for `iptables-restore --noflush`, from the output of `iptables-save`.
fn removal(saved: &str, is_ours: impl Fn(&str) -> bool) -> String {
    let mut lines = String::new();
    for table in saved.split("\nCOMMIT") {
        let Some(name) = table.lines().find(|line| line.starts_with('*')) else { continue };
        let declared = table.lines().filter_map(|line| line.strip_prefix(':')?.split(' ').next());
        let chains: Vec<&str> = declared.filter(|chain| is_ours(chain)).collect();
        if chains.is_empty() {
            continue;
        }

        let _ = writeln!(lines, "{name}");
        for chain in &chains {
            let _ = writeln!(lines, ":{chain} - [0:0]");
        }
        for rule in table.lines().filter_map(|line| line.strip_prefix("-A ")) {
            let mut words = rule.split(' ');
            let is_elsewhere = words.next().is_some_and(|chain| !is_ours(chain));
            if is_elsewhere && words.next_back().is_some_and(|target| chains.contains(&target)) {
                let _ = writeln!(lines, "-D {rule}");
            }
        }
        for chain in &chains {
            let _ = writeln!(lines, "-X {chain}");
        }
        lines.push_str("COMMIT\n");
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chains_and_rules_of_others_stay() {
        let saved = "# Generated\n*filter\n:FORWARD DROP [0:0]\n:DOCKER - [0:0]\n:KUBE-A - [0:0]\n\
                     -A FORWARD -j DOCKER\n-A FORWARD -m comment --comment \"a b\" -j KUBE-A\n-A KUBE-A -j DOCKER\n\
                     COMMIT\n# Completed\n*nat\n:DOCKER - [0:0]\nCOMMIT\n";
        assert_eq!(
            removal(saved, |chain| chain.starts_with("KUBE-")),
            "*filter\n:KUBE-A - [0:0]\n-D FORWARD -m comment --comment \"a b\" -j KUBE-A\n-X KUBE-A\nCOMMIT\n"
        );
    }
}
