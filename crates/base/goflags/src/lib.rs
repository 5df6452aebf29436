//! Command lines as the programs of Kubernetes read them, for clap.

mod command_line;
pub mod inert;

pub use command_line::normalize;

/// A boolean as Go's flag package reads it.
#[derive(Debug, Clone, Copy)]
pub struct GoBool(pub bool);

#[derive(Debug, thiserror::Error)]
#[error("invalid boolean value")]
pub struct InvalidBool;

impl std::str::FromStr for GoBool {
    type Err = InvalidBool;

    fn from_str(text: &str) -> Result<GoBool, InvalidBool> {
        match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(GoBool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(GoBool(false)),
            _ => Err(InvalidBool),
        }
    }
}
