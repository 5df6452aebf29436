//! A file or folder for each command. Not here: their flags (cli.rs), the choice between them (command.rs).

pub(crate) mod backup;
pub(crate) mod clusters;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod history;
pub(crate) mod kubeconfig;
pub(crate) mod local_cluster;
pub(crate) mod manual;
pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod node_config;
pub(crate) mod offline;
pub(crate) mod recover;
pub(crate) mod rotate;
pub(crate) mod route;
pub(crate) mod status_page;
pub(crate) mod top;
pub(crate) mod up;
