//! The scores of the feasible nodes, plugin by plugin.

/// Columns by plugin, rows by feasible node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scores {
    columns: Vec<Column>,
    totals: Vec<i64>,
}

#[derive(Clone, Debug)]
struct Column {
    plugin: String,
    weight: i64,
    raw: Vec<i64>,
    normalized: Vec<i64>,
}

/// One plugin's score of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PluginScore {
    pub(crate) plugin: String,
    pub(crate) raw: i64,
    pub(crate) normalized: i64,
    pub(crate) weight: i64,
}

/// A node with all its scores. `total` is the sum of `normalized × weight`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScoredNode {
    pub(crate) name: String,
    pub(crate) total: i64,
    pub(crate) lines: Vec<PluginScore>,
}

impl Scores {
    pub(super) fn for_nodes(nodes: usize) -> Scores {
        Scores { columns: Vec::new(), totals: vec![0; nodes] }
    }

    pub(crate) fn add(&mut self, plugin: &str, weight: i64, raw: Vec<i64>, normalized: Vec<i64>) {
        for (total, score) in self.totals.iter_mut().zip(&normalized) {
            *total = total.saturating_add(score.saturating_mul(weight));
        }
        self.columns.push(Column { plugin: plugin.to_owned(), weight, raw, normalized });
    }

    /// Positions of the nodes with the highest total.
    pub(crate) fn best(&self) -> Vec<usize> {
        let most = self.totals.iter().max();
        (0..self.totals.len()).filter(|position| Some(&self.totals[*position]) == most).collect()
    }

    /// Positions of the first `count` nodes by descending total, `first` before all.
    pub(crate) fn top(&self, count: usize, first: usize) -> Vec<usize> {
        let mut top: Vec<usize> = Vec::with_capacity(count + 1);
        for position in 0..self.totals.len() {
            let rank = |position: &usize| (*position == first, self.totals[*position]);
            let place = top.iter().position(|known| rank(known) < rank(&position)).unwrap_or(top.len());
            if place < count {
                top.insert(place, position);
                top.truncate(count);
            }
        }
        top
    }

    pub(crate) fn node(&self, position: usize, name: &str) -> ScoredNode {
        let line = |column: &Column| PluginScore {
            plugin: column.plugin.clone(),
            raw: column.raw[position],
            normalized: column.normalized[position],
            weight: column.weight,
        };
        let lines = self.columns.iter().map(line).collect();
        ScoredNode { name: name.to_owned(), total: self.totals[position], lines }
    }
}
