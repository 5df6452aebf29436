//! Controllers of PersistentVolumes and their claims.

pub(crate) mod attach_detach;
pub(crate) mod ephemeral;
pub(crate) mod expand;
mod migration;
pub(crate) mod persistent_volume;
pub(crate) mod pv_protection;
pub(crate) mod pvc_protection;
pub(crate) mod vac_protection;
