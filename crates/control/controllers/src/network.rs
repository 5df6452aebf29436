//! Controllers of Services: their endpoints and their addresses.

pub(crate) mod endpoint_slice;
pub(crate) mod endpoints;
pub(crate) mod service_cidr;
pub(crate) mod service_lb;
mod subsets;
