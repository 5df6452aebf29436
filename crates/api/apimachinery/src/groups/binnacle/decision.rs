//! Decision: the scheduler's record of why a pod was placed where it is. Only its size is limited.

use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::strategy::{Options, Strategy};
use crate::views::binnaclev1alpha1::{Decision, DecisionAt};
use crate::{Value, printer};

pub(crate) struct DecisionStrategy;

impl<'a> Strategy<'a> for DecisionStrategy {
    type Object = Decision<'a>;

    /// A record must not need more space than the objects that it is about.
    const OPTIONS: Options = Options { size_bytes_max: 256 * 1024, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Result", "Scheduled, Unschedulable or Error."),
        column("Node", "The node that was chosen."),
        column("Feasible", "Nodes that passed all filters, out of those that were looked at."),
        AGE,
        wide("Message", "The decision in one sentence."),
    ];

    fn validate(_new: DecisionAt<'_>, _old: Option<Decision<'_>>) {}

    fn validate_update(_new: DecisionAt<'_>, _old: Decision<'_>) {}

    fn cells(decision: Decision<'_>, now: Now) -> Vec<Value> {
        let status = decision.status();
        let nodes = format!("{}/{}", status.feasible_nodes(), status.evaluated_nodes());
        cells![
            decision.metadata().name(),
            status.result(),
            printer::or(status.node(), "<none>"),
            nodes,
            now.age(decision),
            status.message()
        ]
    }
}
