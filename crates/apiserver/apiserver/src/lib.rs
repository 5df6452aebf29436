//! The Kubernetes API server, on top of a store with the etcd v3 protocol: the handler chain, the endpoints, the flags.
//!
//! `chain.rs` processes each request, step by step; each step is a crate below this one.
//! Invariants: no endpoint runs without an `Authorized`, which only crates/apiserver/auth creates. The body is read
//! only after that. Not here: the store, the rules of the kinds (`apimachinery`), scheduling, controllers.

// Starting.
pub mod command;
mod default_objects;
mod flags;
mod self_signed;
mod start;
mod start_error;

// The state of a running server.
mod documents;
mod lifecycle;
mod own_member;
mod past;
mod state;

// Serving requests.
mod chain;
mod cors;
mod endpoints;
mod server;
mod tls;
mod version;

pub use apiconfig::config::{
    AuditConfig, AuditRotation, AuditWebhookConfig, AuthorizationConfig, AuthorizationMode, Config,
    FrontProxyConfig, MetricsConfig, NamedKeyPair, OidcConfig, ServingConfig, StoreOverride,
    TokenWebhookConfig, WebhookAuthorizationConfig,
};
pub use apiconfig::{ConfigError, Egress, FeatureGates, RuntimeConfig, TlsError};
pub use apirequest::{Body, BoxError, User};
pub use flags::Flags;
pub use own_member::OwnMember;
pub use past::{ChangedKey, KeyChange, KeyChanges, KeyHistory, KeyWindow, Keys, WindowChanges};
pub use self_signed::SelfSignedError;
pub use server::ServeError;
#[doc(hidden)]
pub use server::listen;
pub use server::starting::while_starting;
pub use start::{start, start_with_stores};
pub use start_error::StartError;
pub use state::{ApiServer, Handler, MountedRequest};
pub use storage::StoreClients;
pub use tls::server_config;
