//! The API's behaviour for clients, tested over the in-process service of a server on a fake store.
//!
//! No internal API is used: tests send requests and check responses.

#![allow(clippy::unwrap_used)] // a failed unwrap is a failed test

mod aggregation;
mod applies;
mod client;
mod conversions;
mod custom;
mod documents;
mod egress;
mod fake_etcd;
mod histories;
mod hook;
mod kubelets;
mod others;
mod overrides;
mod pods;
mod policies;
mod reads;
mod replay;
mod routes;
mod slow;
mod storage_versions;
mod subresources;
mod watches;
mod webhooks;
mod writes;
