//! What would have to change on the nodes that reject a pod, in a few lines however many nodes there are.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

/// Nodes of a group that are named.
const NAMES_MAX: usize = 3;
/// Lines for nodes with the same reasons. Their remedies differ in amounts, such as the free memory of each.
const LINES_MAX: usize = 3;

/// Some nodes: the first by name, and how many there are. Prints as `a, b, c and 17 more`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeGroup {
    pub first: Vec<String>,
    pub count: usize,
}

/// The changes after which some nodes could run a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Remedy {
    pub nodes: NodeGroup,
    pub change: String,
}

impl<'a> FromIterator<&'a str> for NodeGroup {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> NodeGroup {
        let mut names: Vec<&str> = names.into_iter().collect();
        // So that node-2 comes before node-10.
        names.sort_unstable_by_key(|name| (name.len(), *name));
        let first = names.iter().take(NAMES_MAX).map(|name| (*name).to_owned()).collect();
        NodeGroup { first, count: names.len() }
    }
}

impl fmt::Display for NodeGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.first.join(", "))?;
        match self.count - self.first.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// Takes the name, the reasons and the remedies of each rejected node. Nodes with the same remedies share a line.
pub(crate) fn summarize<'a>(nodes: impl Iterator<Item = (&'a str, String, Vec<String>)>) -> Vec<Remedy> {
    let mut by_reasons: BTreeMap<String, BTreeMap<String, Vec<&str>>> = BTreeMap::new();
    for (name, reasons, remedies) in nodes.filter(|(_, _, remedies)| !remedies.is_empty()) {
        by_reasons.entry(reasons).or_default().entry(remedies.join("; ")).or_default().push(name);
    }
    let mut lines = Vec::new();
    for (reasons, groups) in by_reasons {
        let mut groups: Vec<(String, Vec<&str>)> = groups.into_iter().collect();
        groups.sort_by_key(|(_, names)| Reverse(names.len()));
        if groups.len() > LINES_MAX + 1 {
            let rest = groups.split_off(LINES_MAX).into_iter().flat_map(|(_, names)| names).collect();
            groups.push((format!("likewise ({reasons})"), rest));
        }
        let line =
            |(change, names): (String, Vec<&str>)| Remedy { nodes: names.into_iter().collect(), change };
        lines.extend(groups.into_iter().map(line));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_hundred_nodes_need_five_lines() {
        let names: Vec<String> = (1..=200).map(|number| format!("n{number}")).collect();
        let nodes = names.iter().enumerate().map(|(index, name)| match index < 150 {
            true => (name.as_str(), "taint".to_owned(), vec!["tolerate it".to_owned()]),
            false => (name.as_str(), "cpu".to_owned(), vec![format!("{index}m are free")]),
        });
        let lines: Vec<String> =
            summarize(nodes).iter().map(|line| format!("{}: {}", line.nodes, line.change)).collect();
        let expected = [
            "n151: 150m are free",
            "n152: 151m are free",
            "n153: 152m are free",
            "n154, n155, n156 and 44 more: likewise (cpu)",
            "n1, n2, n3 and 147 more: tolerate it",
        ];
        assert_eq!(lines, expected);
    }
}
