//! Typed views of objects, generated from the table of kinds: one module for each API version, such as [`corev1`].
//!
//! A view borrows the JSON tree, so it costs nothing and unknown fields survive. The compiler knows the fields.
//!
//! ```
//! use apimachinery::views::appsv1::{Deployment, DeploymentMut};
//! use apimachinery::views::{View, ViewMut};
//!
//! let mut object = serde_json::json!({"spec": {"replicas": 0}});
//! assert_eq!(Deployment::of(&object).spec().replicas(), Some(0));
//! assert_eq!(Deployment::of(&object).spec().revision_history_limit(), None);
//! DeploymentMut::of(&mut object).spec().template().spec().host_network().set(true);
//! assert!(Deployment::of(&object).spec().template().spec().host_network());
//! ```
//!
//! Invariants: reading never fails; `null`, an absent field and a value of another type all read as unset. A string,
//! number or boolean is an `Option` exactly where Go has a pointer. Any other field is a view, also when it is unset:
//! ask [`View::is_set`] or [`View::option`]. Only a write creates the objects on the way to a field.
//! An enumerated field is also an enum: `status.phase_enum() == PodPhase::Running`; unset or unknown, it is `Unlisted`.
//! Validation has a third kind of view, the cursor `PodAt`, which knows its path and reports errors (views/cursor.rs).
//! Not here: the metadata of objects, which are read the same way for custom kinds (meta.rs).

mod checks;
mod cursor;
mod read;
mod write;

pub(crate) use cursor::{
    At, Cursor, ListAt, MapAt, ResourceListAt, TextMapAt, TextsAt, collect_errors, collect_errors_with,
};
pub use read::{IntOrString, Item, List, Map, Quantity, Time, View};
pub(crate) use write::{Fill, Writable};
pub use write::{ListMut, MapMut, Place, ReadAs, ScalarMut, ViewMut};

use crate::Value;
use crate::meta::{self, Meta, MetaMut};
use crate::schema::Kind;

include!(concat!(env!("OUT_DIR"), "/views.rs"));

#[cfg(test)]
mod tests;
