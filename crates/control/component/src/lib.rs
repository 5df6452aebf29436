//! What the scheduler and the controllers share as programs of their own: flags, and the port of health and metrics.

mod flags;
mod server;

pub use flags::{Common, PortError, parse};
pub use server::{BindError, Check, Content, Server};
