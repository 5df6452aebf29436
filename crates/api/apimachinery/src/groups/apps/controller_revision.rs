//! ControllerRevision.

use crate::Value;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::Strategy;
use crate::views::appsv1::{ControllerRevision, ControllerRevisionAt};

pub(crate) struct ControllerRevisionStrategy;

impl<'a> Strategy<'a> for ControllerRevisionStrategy {
    type Object = ControllerRevision<'a>;

    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Controller", "Controller of the object"),
        column("Revision", "Revision indicates the revision of the state represented by Data."),
        AGE,
    ];

    fn validate(revision: ControllerRevisionAt<'_>, old: Option<ControllerRevision<'_>>) {
        revision.revision().not_negative();
        let data = revision.data();
        match data.json() {
            _ if old.is_some() => {}
            Value::Null => data.required("data is mandatory"),
            Value::Object(_) => {}
            _ => data.required("data must be a valid JSON object"),
        }
    }

    fn validate_update(revision: ControllerRevisionAt<'_>, old: ControllerRevision<'_>) {
        revision.data().require_unchanged(old.data());
    }

    fn cells(revision: ControllerRevision<'_>, now: Now) -> Vec<Value> {
        let controller = match revision.metadata().controller() {
            Some(owner) => {
                let group =
                    owner.api_version.split_once('/').map_or(String::new(), |(group, _)| format!(".{group}"));
                format!("{}{}/{}", owner.kind.to_lowercase(), group.to_lowercase(), owner.name)
            }
            None => "<none>".to_owned(),
        };
        cells![revision.metadata().name(), controller, revision.revision(), now.age(revision)]
    }
}
