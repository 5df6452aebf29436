//! The name under which this program writes.

/// The part before the slash becomes the field manager, which tools such as Argo CD know by upstream's name.
#[doc(hidden)]
pub const USER_AGENT: &str = concat!("kube-controller-manager/binnacle-", env!("CARGO_PKG_VERSION"));
