//! Generates an enum for each enumeration of `schema/enums.tbl`, and `FIELD_enum` for the views that have one.

use std::error::Error;
use std::fmt::{self, Write as _};

use crate::{Packages, method, path};

/// Writes what belongs into the module of `package`.
pub(crate) fn write(
    code: &mut String,
    table: &str,
    packages: &Packages<'_>,
    package: &str,
) -> Result<(), Box<dyn Error>> {
    let prefix = format!("{package}.");
    let mut current = "";

    for line in table.lines().filter(|line| !line.starts_with('#')) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["", owner, field] => {
                let Some(owner) = owner.strip_prefix(&prefix) else { continue };
                let Some(fields) = packages[package].get(owner) else { continue };
                if fields.iter().any(|known| known.name == field) {
                    write_method(code, owner, field, &path(current).ok_or(line)?)?;
                }
            }
            [name, ref values @ ..] => {
                current = name;
                if let Some(name) = name.strip_prefix(&prefix) {
                    write_enum(code, name, values)?;
                }
            }
            [] => {}
        }
    }
    Ok(())
}

fn write_enum(code: &mut String, name: &str, values: &[&str]) -> fmt::Result {
    let arms: Vec<String> = values.iter().map(|value| format!("{value:?} => Self::{value}")).collect();
    writeln!(
        code,
        "#[doc(hidden)] #[non_exhaustive] #[derive(Clone, Copy, Debug, PartialEq, Eq)]
         pub enum {name} {{ {}, Unlisted }}
         impl {name} {{ #[inline] pub fn of(text: &str) -> Self {{ match text {{ {}, _ => Self::Unlisted }} }} }}",
        values.join(", "),
        arms.join(", ")
    )
}

fn write_method(code: &mut String, owner: &str, field: &str, enumeration: &str) -> fmt::Result {
    writeln!(
        code,
        "impl {owner}<'_> {{
             #[doc(hidden)] #[inline]
             pub fn {}_enum(self) -> {enumeration} {{ {enumeration}::of(read::field(self.0, {field:?})) }}
         }}",
        method(field).trim_end_matches('_')
    )
}
