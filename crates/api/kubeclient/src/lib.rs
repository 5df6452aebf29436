//! A thin Kubernetes client: JSON objects over HTTP, informers, leader election, events.
//!
//! The client works over sockets (TLS, HTTP/2 or 1.1, several servers) or directly on a service in this process.
//! Objects are `serde_json::Value`; read them with `apimachinery::views`. Not here: the meaning of objects
//! (apimachinery, scheduler, controllers), protobuf.

mod api;
mod body;
mod client;
mod discovery;
mod error;
mod event;
#[cfg(test)]
mod fake;
mod framing;
mod informer;
mod leader;
mod object_text;
mod release;
mod service_accounts;
mod transport;
mod watch;

pub use api::{Api, DeleteOptions, List, ListOptions, Patch, WatchOptions};
pub use body::{Body, BoxError, empty_body, full_body};
pub use client::Client;
pub use discovery::{ApiResource, Served};
pub use error::Error;
pub use event::{EventRecorder, EventType, RecordedEvent};
pub use informer::{Delivery, Informer, InformerEvent, InformerOptions};
pub use kubeconfig::{Cluster, Context, Credentials, KubeConfig, KubeConfigError};
pub use leader::{Handover, LeaderConfig, LeaderElector, Term};
pub use object_text::ObjectText;
pub use service_accounts::ServiceAccounts;
pub use transport::{
    Endpoint, EndpointError, ExecError, ExecPlugin, ExecVariable, LocalService, Transport, TransportError,
};
pub use watch::{WatchEvent, WatchStream};

pub use apimachinery::Value;
