//! `binnacle history` and `binnacle undelete`: finds the cluster or the store, and what is asked about.

use anyhow::{Result, bail};
use backup::Moment;
use kubeclient::{Client, Transport};
use undelete::{Cluster, Options};

use crate::cli::past::{History, Subject, Undelete};
use crate::kubeconfig;

/// In the place of a kind.
const KEY: &str = "key";

pub(crate) async fn show(History { subject, limit }: History) -> Result<()> {
    match subject.words()? {
        (_, None) => bail!("say whose history: KIND NAME, or key KEY"),
        (KEY, Some(key)) => undelete::show_key(&subject.store, key, limit).await,
        (kind, Some(name)) => undelete::show_object(&open(&subject).await?, kind, name, limit).await,
    }
}

pub(crate) async fn undelete(flags: Undelete) -> Result<()> {
    let since = match (flags.since_revision, flags.since) {
        (None, None) => None,
        (revision, time_ms) => {
            Some(Moment { revision: revision.unwrap_or(0), time_ms: time_ms.unwrap_or(0) })
        }
    };
    let options = Options { prefix: flags.prefix, since, dry_run: flags.dry_run };

    match flags.subject.words()? {
        (KEY, Some(key)) => undelete::keys(&flags.subject.store, key, options).await,
        (KEY, None) => bail!("say which key, or with --prefix which keys"),
        (kind, name) => undelete::objects(&open(&flags.subject).await?, kind, name, options).await,
    }
}

async fn open(subject: &Subject) -> Result<Cluster> {
    let config = kubeconfig::find(subject.access.kubeconfig.as_deref())?;
    let context = subject.access.context.as_deref();
    let client =
        Client::new(Transport::connect(kubeconfig::endpoint(&config, context)?)?, "binnacle-undelete");

    let of_context = config.context(context).ok().and_then(|context| context.namespace.clone());
    let namespace = subject.namespace.clone().or(of_context).unwrap_or_else(|| "default".to_owned());
    Cluster::open(client, namespace).await
}

impl Subject {
    fn words(&self) -> Result<(&str, Option<&str>)> {
        Ok(match (self.kind.split_once('/'), &self.name) {
            (Some(_), Some(_)) => bail!("write KIND NAME or KIND/NAME; for a key of the store, key KEY"),
            (Some(("", _)), None) => bail!("for a key of the store, write: key {}", self.kind),
            (Some((kind, name)), None) => (kind, Some(name)),
            (None, name) => (&self.kind, name.as_deref()),
        })
    }
}
