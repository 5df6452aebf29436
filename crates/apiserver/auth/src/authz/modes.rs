//! The authorization modes.
//!
//! Each mode allows, denies, or has no opinion. If no mode has an opinion, the request is denied.
//! Not here: order and waiting (`authz.rs`).

use std::sync::Arc;

use apiconfig::Config;
use apiconfig::config::{AuthorizationConfig, AuthorizationMode};
use apiconfig::reloading_file::ReloadingFile;
use apirequest::{BoxError, User};

use super::abac::{self, Policies};
use super::configuration::{self, Entry, FileError};
use super::node::{self, Graph, Nodes};
use super::rules::Rule;
use super::webhook::Webhook;
use super::{Attributes, Decision, Index, RuleList};

#[derive(Debug, thiserror::Error)]
pub(super) enum ModeError {
    #[error("failed to load AuthorizationConfiguration from file: {0}")]
    File(#[from] FileError),
    #[error("authorization-mode ABAC's authorization policy file not passed")]
    NoPolicyFile,
    #[error(transparent)]
    PolicyFile(#[from] abac::ReadError),
    #[error("authorization-mode Webhook's authorization config file not passed")]
    NoWebhookFile,
    #[error(transparent)]
    Kubeconfig(BoxError),
}

pub(super) enum Mode {
    AlwaysAllow,
    AlwaysDeny,
    Abac(ReloadingFile<Policies>),
    Node(Arc<Nodes>),
    Rbac(Arc<Index>),
    Webhook(Box<Webhook>),
}

/// Creates the modes named by the flags.
pub(super) fn read(
    config: &Config,
    index: &Arc<Index>,
    nodes: &Arc<Graph>,
) -> Result<ReloadingFile<Vec<Mode>>, ModeError> {
    let proxy = config.egress.control_plane.clone();
    let (config, index, nodes) = (
        config.authorization.clone(),
        index.clone(),
        Arc::new(Nodes::new(nodes.clone(), config.feature_gates.gates())),
    );
    let files = config.file.iter().cloned().collect();
    let read_modes = move || -> Result<Vec<Mode>, ModeError> {
        let Some(file) = &config.file else {
            return config.modes.iter().map(|mode| Mode::new(*mode, &config, &index, &nodes)).collect();
        };
        let open = |named| match named {
            Entry::Mode(mode) => Mode::new(mode, &config, &index, &nodes),
            Entry::Webhook(webhook) => Ok(Mode::Webhook(webhook)),
        };
        configuration::read(file)?.into_iter().map(open).collect()
    };
    ReloadingFile::new(files, move || {
        let mut modes = read_modes()?;
        for mode in &mut modes {
            if let Mode::Webhook(webhook) = mode {
                webhook.endpoint = webhook.endpoint.clone().through(proxy.as_ref());
            }
        }
        Ok::<_, ModeError>(modes)
    })
}

impl Mode {
    fn new(
        mode: AuthorizationMode,
        config: &AuthorizationConfig,
        index: &Arc<Index>,
        nodes: &Arc<Nodes>,
    ) -> Result<Mode, ModeError> {
        Ok(match mode {
            AuthorizationMode::AlwaysAllow => Mode::AlwaysAllow,
            AuthorizationMode::AlwaysDeny => Mode::AlwaysDeny,
            AuthorizationMode::Node => Mode::Node(nodes.clone()),
            AuthorizationMode::Rbac => Mode::Rbac(index.clone()),
            AuthorizationMode::Abac => {
                let path = config.policy_file.clone();
                let path = path.ok_or(ModeError::NoPolicyFile)?;
                Mode::Abac(ReloadingFile::new(vec![path.clone()], move || Policies::read(&path))?)
            }
            AuthorizationMode::Webhook => {
                let webhook = config.webhook.as_ref();
                let webhook = webhook.ok_or(ModeError::NoWebhookFile)?;
                Mode::Webhook(Box::new(configuration::of_flags(webhook).map_err(ModeError::Kubeconfig)?))
            }
        })
    }

    pub(super) async fn decide(&self, attributes: &Attributes<'_>) -> Decision {
        match self {
            Mode::AlwaysAllow => Decision::Allow(String::new()),
            Mode::AlwaysDeny => Decision::NoOpinion("Everything is forbidden.".to_owned()),
            Mode::Abac(policies) => policies.get().decide(attributes),
            Mode::Node(nodes) => nodes.decide(attributes),
            Mode::Rbac(index) => index.decide(attributes),
            Mode::Webhook(webhook) => Box::pin(webhook.decide(attributes)).await,
        }
    }

    /// Whether an outdated feed can be the reason for a denial.
    pub(super) fn reads_the_feed(&self) -> bool {
        matches!(self, Mode::Node(_) | Mode::Rbac(_))
    }

    /// Adds a user's permissions in a namespace.
    pub(super) fn list_rules(&self, user: &User, namespace: &str, list: &mut RuleList) {
        let mut cannot_list = |mode: &str| {
            list.errors.push(format!("{mode} authorizer does not support user rule resolution"));
            list.is_incomplete = true;
        };
        match self {
            Mode::Node(_) if node::node_of(user).is_some() => cannot_list("node"),
            Mode::Webhook(_) => cannot_list("webhook"),
            Mode::Node(_) | Mode::AlwaysDeny => {}
            Mode::AlwaysAllow => list.rules.extend(Rule::everything()),
            Mode::Abac(policies) => list.rules.extend(policies.get().rules_for(user, namespace)),
            Mode::Rbac(index) => {
                let (rules, missing) = index.rules_for(user, namespace);
                list.rules.extend(rules);
                list.errors.extend(missing.iter().map(ToString::to_string));
            }
        }
    }
}
