//! `--emulated-version` and `--min-compatibility-version`: the releases of Kubernetes that a server follows.
//!
//! Not here: what follows from them (`feature_gates.rs`, `runtime_config.rs`).

use apimachinery::version::Release;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Releases {
    /// Decides about kinds, feature gates and the Pod Security Standards.
    pub emulated: Release,
    /// New CEL expressions may use only what this release can run.
    pub min_compatible: Release,
}

impl Releases {
    pub const fn emulating(emulated: Release) -> Releases {
        Releases { emulated, min_compatible: emulated.previous() }
    }

    /// The release of the kube-apiserver that the server answers like. It emulates the older ones.
    pub fn binary(self) -> Release {
        self.emulated.max(Release::DEFAULT)
    }
}

impl Default for Releases {
    fn default() -> Releases {
        Releases::emulating(Release::DEFAULT)
    }
}
