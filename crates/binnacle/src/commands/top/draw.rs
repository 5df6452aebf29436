//! The lines that `top` shows: coloured and cut for a screen, or whole and plain.

use apimachinery::time;
use terminal::printable;

use super::cluster::{Cluster, Member, Node, Pod};
use super::screen::Size;

/// Changes at the foot of a screen.
const CHANGES_SHOWN: usize = 5;
/// Characters of a bar.
const BAR: usize = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Style {
    #[default]
    Plain,
    Heading,
    Soft,
    Good,
    Wait,
    Bad,
}

impl Style {
    fn code(self) -> &'static str {
        match self {
            Style::Plain => "",
            Style::Heading => "\x1b[1m",
            Style::Soft => "\x1b[2m",
            Style::Good => "\x1b[32m",
            Style::Wait => "\x1b[33m",
            Style::Bad => "\x1b[31m",
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Cell {
    text: String,
    style: Style,
}

type Row = Vec<Cell>;

fn cell(text: impl Into<String>, style: Style) -> Cell {
    Cell { text: printable(&text.into()).into_owned(), style }
}

fn plain(text: impl Into<String>) -> Cell {
    cell(text, Style::Plain)
}

/// Everything, for a pipe or a file.
pub(crate) fn report(cluster: &Cluster, now_s: i64) -> Vec<String> {
    let mut rows = vec![summary(cluster)];
    rows.extend(section(member_rows(cluster), usize::MAX));
    rows.extend(section(node_rows(cluster, false), usize::MAX));
    rows.extend(section(pod_rows(cluster, now_s), usize::MAX));
    let text =
        |row: &Row| row.iter().map(|cell| cell.text.as_str()).collect::<String>().trim_end().to_owned();
    rows.iter().map(text).collect()
}

/// At most as many lines as the screen has. `scrolled` pods are left out at the top.
pub(crate) fn screen(cluster: &Cluster, now_s: i64, size: Size, scrolled: usize) -> Vec<String> {
    let (columns, lines) = size;
    let mut rows = vec![summary(cluster)];
    rows.extend(section(member_rows(cluster), lines / 3));
    let mut foot: Vec<Row> = Vec::new();
    if !cluster.changes.is_empty() && lines >= 20 {
        foot.push(Row::new());
        foot.push(vec![cell("LATEST CHANGES", Style::Heading)]);
        foot.extend(cluster.changes.iter().take(CHANGES_SHOWN).map(|change| vec![plain(change.as_str())]));
    }
    let keys = "q ends it, up and down move in the list of pods";
    foot.extend([Row::new(), vec![cell(keys, Style::Soft)]]);
    let left = lines.saturating_sub(rows.len() + foot.len());
    // Nodes get at most half, unless the pods need less.
    let pods = cluster.pods().saturating_sub(scrolled).max(1) + 2;
    rows.extend(section(node_rows(cluster, true), (left / 2).max(left.saturating_sub(pods))));
    let left = lines.saturating_sub(rows.len() + foot.len());
    let mut pods = pod_rows(cluster, now_s);
    pods.drain(1..=scrolled.min(pods.len().saturating_sub(2)));
    rows.extend(section(pods, left));
    rows.resize_with(lines.saturating_sub(foot.len()), Row::new);
    rows.extend(foot);
    rows.truncate(lines);
    rows.iter().map(|row| painted(row, columns)).collect()
}

/// Cuts a line to the width of the screen. Escape sequences take no room.
fn painted(row: &Row, columns: usize) -> String {
    let mut left = columns;
    let mut line = String::new();
    for cell in row {
        let text: String = cell.text.chars().take(left).collect();
        left -= text.chars().count();
        match cell.style {
            Style::Plain => line.push_str(&text),
            style => line.extend([style.code(), text.as_str(), "\x1b[0m"]),
        }
    }
    line
}

/// An empty line, then the rows as columns; of more than `lines_max` the last say how many are left out.
fn section(mut rows: Vec<Row>, lines_max: usize) -> Vec<Row> {
    if rows.is_empty() || lines_max < 3 {
        return Vec::new();
    }
    let shown = lines_max - 1; // without the empty line
    let mut more = None;
    if rows.len() > shown {
        more = Some(format!("and {} more", rows.len() - (shown - 1)));
        rows.truncate(shown - 1);
    }
    let width = |column: usize| {
        rows.iter().filter_map(|row: &Row| row.get(column)).map(|c| c.text.chars().count()).max()
    };
    let widths: Vec<usize> = (0..).map_while(width).collect();
    for row in &mut rows {
        for (cell, width) in row.iter_mut().zip(&widths) {
            let missing = width - cell.text.chars().count() + 2;
            cell.text.extend(std::iter::repeat_n(' ', missing));
        }
    }
    rows.insert(0, Row::new());
    rows.extend(more.map(|text| vec![cell(text, Style::Soft)]));
    rows
}

fn headings(names: &[&str]) -> Row {
    names.iter().map(|name| cell(*name, Style::Heading)).collect()
}

fn summary(cluster: &Cluster) -> Row {
    let pods = cluster.pods_sorted();
    let waiting = pods.iter().filter(|(_, pod)| !pod.is_fine()).count();
    let nodes = cluster.nodes_filled().len();
    let mut row = vec![
        cell("Binnacle", Style::Heading),
        plain(format!(
            "  revision {}  {}, {}",
            cluster.revision,
            count(nodes, "node"),
            count(pods.len(), "pod")
        )),
    ];
    if waiting > 0 {
        row.push(cell(format!(" ({waiting} not running)"), Style::Wait));
    }
    if let Some(why) = &cluster.link {
        row.push(cell(format!("  not connected: {why}"), Style::Bad));
    }
    row
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

fn member_rows(cluster: &Cluster) -> Vec<Row> {
    if let Some(why) = &cluster.members_error {
        return vec![vec![cell(format!("no members: {why}; name them with --endpoints"), Style::Soft)]];
    }
    if cluster.members.is_empty() {
        return Vec::new();
    }
    let mut rows = vec![headings(&["MEMBER", "ROLE", "TERM", "APPLIED", "BEHIND", "DATA", "VERSION", ""])];
    rows.extend(cluster.members.iter().map(member_row));
    rows
}

fn member_row(member: &Member) -> Row {
    let (name, trouble) = (plain(member.name.as_str()), cell(member.trouble.as_str(), Style::Bad));
    if member.role == "no answer" {
        let empty = std::iter::repeat_n(Cell::default(), 5);
        return [name, cell(member.role, Style::Bad)].into_iter().chain(empty).chain([trouble]).collect();
    }
    let style = match member.role {
        "leader" => Style::Good,
        "no leader" => Style::Bad,
        _ => Style::Plain,
    };
    vec![
        name,
        cell(member.role, style),
        plain(member.term.to_string()),
        plain(member.applied.to_string()),
        plain(member.behind.to_string()),
        plain(format!("{} of {}", size(member.bytes), size(member.quota))),
        plain(member.version.as_str()),
        trouble,
    ]
}

fn node_rows(cluster: &Cluster, with_bars: bool) -> Vec<Row> {
    let nodes = cluster.nodes_filled();
    if nodes.is_empty() {
        return vec![vec![cell("no nodes; `binnacle up --nodes 3` simulates three", Style::Soft)]];
    }
    let mut rows = vec![headings(&["NODE", "STATUS", "CPU", "MEMORY", "PODS"])];
    rows.extend(nodes.iter().map(|(name, node)| node_row(name, node, with_bars)));
    rows
}

fn node_row(name: &str, node: &Node, with_bars: bool) -> Row {
    let amounts = |resource| {
        let read =
            |amounts: &apimachinery::amounts::Amounts| amounts.get(resource).unwrap_or_default().to_f64();
        (read(&node.requested), read(&node.allocatable))
    };
    let filled = |used: f64, all: f64, text: String| {
        plain(if with_bars { format!("{} {text}", bar(used, all)) } else { text })
    };
    let ((cpu, cpus), (memory, memory_all), (_, places)) =
        (amounts("cpu"), amounts("memory"), amounts("pods"));
    vec![
        plain(name),
        cell(node.status.as_str(), if node.status == "Ready" { Style::Good } else { Style::Bad }),
        filled(cpu, cpus, format!("{} of {}", rounded(cpu), rounded(cpus))),
        filled(memory, memory_all, format!("{} of {}", size_f64(memory), size_f64(memory_all))),
        plain(format!("{} of {places}", node.pods)),
    ]
}

fn pod_rows(cluster: &Cluster, now_s: i64) -> Vec<Row> {
    let mut rows = vec![headings(&["POD", "READY", "STATUS", "RESTARTS", "AGE", "NODE"])];
    rows.extend(cluster.pods_sorted().into_iter().map(|(name, pod)| pod_row(name, pod, now_s)));
    if rows.len() == 1 {
        return vec![vec![cell("no pods", Style::Soft)]];
    }
    rows
}

fn pod_row(name: &str, pod: &Pod, now_s: i64) -> Row {
    let style = match pod.status.as_str() {
        _ if pod.is_fine() => Style::Good,
        "Pending" | "ContainerCreating" | "PodInitializing" | "Terminating" => Style::Wait,
        _ => Style::Bad,
    };
    vec![
        plain(name),
        plain(pod.ready.as_str()),
        cell(pod.status.as_str(), style),
        plain(pod.restarts.as_str()),
        plain(time::age(&pod.created, now_s)),
        if pod.node.is_empty() { cell("none yet", Style::Soft) } else { plain(pod.node.as_str()) },
    ]
}

fn bar(used: f64, all: f64) -> String {
    let part = if all > 0.0 { (used / all).clamp(0.0, 1.0) } else { 0.0 };
    let full = (0..BAR).filter(|step| part * BAR as f64 > *step as f64).count();
    "█".repeat(full) + &"░".repeat(BAR - full)
}

/// One digit after the point, if it is not 0.
fn rounded(amount: f64) -> String {
    let text = format!("{amount:.1}");
    text.strip_suffix(".0").map(str::to_owned).unwrap_or(text)
}

fn size(bytes: u64) -> String {
    size_f64(bytes as f64)
}

fn size_f64(mut bytes: f64) -> String {
    for unit in ["B", "KiB", "MiB"] {
        if bytes < 1024.0 {
            return format!("{} {unit}", rounded(bytes));
        }
        bytes /= 1024.0;
    }
    format!("{} GiB", rounded(bytes))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kubeclient::InformerEvent;
    use serde_json::json;

    use super::super::cluster::Kind;
    use super::*;

    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        let mut apply = |kind, object| {
            let object = Arc::new(object);
            let text = kubeclient::ObjectText::of(&object);
            cluster.apply(kind, InformerEvent::Applied { object, old: None, text });
        };
        let memory = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
        let status = json!({"allocatable": memory, "conditions": [{"type": "Ready", "status": "True"}]});
        apply(Kind::Node, json!({"metadata": {"name": "n1"}, "status": status}));
        for number in 0..40 {
            let requests = json!({"cpu": "50m", "memory": "64Mi"});
            apply(
                Kind::Pod,
                json!({
                    "metadata": {"name": format!("p{number}"), "namespace": "a", "resourceVersion": "9",
                                 "creationTimestamp": "1970-01-01T00:00:40Z"},
                    "spec": {"nodeName": "n1", "containers": [{"name": "c", "resources": {"requests": requests}}]},
                    "status": {"phase": "Running"},
                }),
            );
        }
        cluster.set_members(&json!({"members": [{"name": "m1", "leader": true, "applied": 5, "index": 5,
            "term": 2, "bytesInUse": 1_572_864, "quota": 2_147_483_648_u64, "version": "3.6.0"}]}));
        cluster
    }

    #[test]
    fn the_text_of_a_tenant_cannot_control_the_terminal() {
        let mut cluster = Cluster::default();
        let pod = json!({"metadata": {"namespace": "a", "name": "p"}, "status": {"reason": "y\x1b[2J"}});
        let object = Arc::new(pod);
        let text = kubeclient::ObjectText::of(&object);
        cluster.apply(Kind::Pod, InformerEvent::Applied { object, old: None, text });
        for lines in [report(&cluster, 0), screen(&cluster, 0, (120, 30), 0)] {
            let shown = lines.concat();
            assert!(shown.contains(r"y\u001b[2J") && !shown.contains("\x1b[2J"), "{shown:?}");
        }
    }

    #[test]
    fn a_report_is_plain_and_whole() {
        let lines = report(&cluster(), 100);
        assert_eq!(lines[0], "Binnacle  revision 9  1 node, 40 pods");
        assert_eq!(lines[2], "MEMBER  ROLE    TERM  APPLIED  BEHIND  DATA              VERSION");
        assert_eq!(lines[3], "m1      leader  2     5        0       1.5 MiB of 2 GiB  3.6.0");
        assert_eq!(lines[6], "n1    Ready   2 of 4  2.5 GiB of 8 GiB  40 of 110");
        assert_eq!(lines[9], "a/p0   0/1    Running  0         60s  n1");
        assert_eq!(lines.len(), 9 + 40);
    }

    #[test]
    fn a_screen_has_its_size_whatever_there_is_to_show() {
        let visible = |line: &str| {
            let mut parts = line.split('\x1b');
            let first = parts.next().unwrap_or_default().chars().count();
            first + parts.map(|part| part.chars().count() - part.find('m').unwrap() - 1).sum::<usize>()
        };
        let mut changed = cluster();
        changed.changes.extend(["9  pod a/p is Running".to_owned()]);
        for cluster in [Cluster::default(), cluster(), changed] {
            for size in [(80, 24), (200, 60), (20, 5), (1, 1), (80, 13)] {
                for scrolled in [0, 3, 39, 1000] {
                    let lines = screen(&cluster, 100, size, scrolled);
                    assert_eq!(lines.len(), size.1);
                    assert!(lines.iter().all(|line| visible(line) <= size.0), "{lines:#?}");
                }
            }
        }
    }

    #[test]
    fn the_list_of_pods_moves_under_its_headings() {
        let cluster = cluster();
        let first = |scrolled| {
            let lines = screen(&cluster, 100, (100, 30), scrolled);
            let headings = lines.iter().position(|line| line.contains("RESTARTS")).unwrap();
            lines[headings + 1].split(' ').next().unwrap().to_owned()
        };
        assert_eq!([first(0), first(2)], ["a/p0", "a/p10"].map(str::to_owned));
        assert_eq!(first(2000), "a/p9");
    }
}
