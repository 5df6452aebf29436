//! `binnacle history`, `undelete` and `revert`: finds the cluster or the store, and what is asked about.

use std::io::{IsTerminal as _, Write as _, stderr, stdin, stdout};

use anyhow::{Result, bail, ensure};
use backup::Moment;
use kubeclient::{Client, Transport};
use undelete::{Cluster, Consent, Options, Selection};

use crate::cli::past::{History, Revert, Subject, Undelete};
use crate::kubeconfig;

/// In the place of a kind.
const KEY: &str = "key";

pub(crate) async fn show(History { subject, limit, since, since_revision }: History) -> Result<()> {
    if let Some(since) = moment(since_revision, since) {
        let selection = subject.objects("--since")?;
        return undelete::show_changes(&open(&subject).await?, &selection, since).await;
    }

    let is_one = !subject.prefix && subject.selector.is_none() && !subject.all_namespaces;
    match subject.words()? {
        (KEY, Some(key)) if is_one => undelete::show_key(&subject.store, key, limit).await,
        (kind, Some(name)) if is_one => {
            undelete::show_object(&open(&subject).await?, kind, name, limit).await
        }
        _ => bail!("say whose history: KIND NAME, or key KEY; for several objects, give --since"),
    }
}

pub(crate) async fn undelete(Undelete { since, since_revision, dry_run, subject }: Undelete) -> Result<()> {
    let since = moment(since_revision, since);
    match subject.words()? {
        (KEY, Some(key)) => {
            ensure!(subject.selector.is_none(), "keys have no labels");
            undelete::keys(&subject.store, key, Options { prefix: subject.prefix, since, dry_run }).await
        }
        (KEY, None) => bail!("say which key, or with --prefix which keys"),
        _ => undelete::objects(open(&subject).await?, &subject.objects("undelete")?, since, dry_run).await,
    }
}

pub(crate) async fn revert(Revert { to, to_revision, exclude, yes, dry_run, subject }: Revert) -> Result<()> {
    let selection = subject.objects("revert")?;
    // A script that captures all output may have inherited a terminal, but it would hide the question.
    let is_interactive = stdin().is_terminal() && (stdout().is_terminal() || stderr().is_terminal());
    let consent = match (dry_run, yes) {
        (true, _) => Consent::DryRun,
        (_, true) => Consent::Given,
        _ if is_interactive => Consent::Ask(ask),
        _ => Consent::Unattended,
    };
    let to = moment(to_revision, to).unwrap_or_default();
    undelete::revert(open(&subject).await?, &selection, &exclude, to, consent).await
}

fn ask(question: &str) -> bool {
    let prompt = format!("{question} Type yes to go on:");
    let shown =
        if stdout().is_terminal() { writeln!(stdout(), "{prompt}") } else { writeln!(stderr(), "{prompt}") };
    let mut answer = String::new();
    shown.is_ok()
        && stdin().read_line(&mut answer).is_ok()
        && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}

fn moment(revision: Option<i64>, time_ms: Option<i64>) -> Option<Moment> {
    revision.or(time_ms)?;
    Some(Moment { revision: revision.unwrap_or(0), time_ms: time_ms.unwrap_or(0) })
}

async fn open(subject: &Subject) -> Result<Cluster> {
    let context = subject.access.context.as_deref();
    let config = kubeconfig::choose(subject.access.kubeconfig.as_deref(), context)?;
    let client = Client::new(
        Transport::connect_like_kubectl(kubeconfig::endpoint(&config, context)?)?,
        "binnacle-undelete",
    );

    let of_context = config.context(context).ok().and_then(|context| context.namespace.clone());
    let namespace = subject.namespace.clone().or(of_context).unwrap_or_else(|| "default".to_owned());
    Cluster::open(client, namespace).await
}

impl Subject {
    /// `user` is the command or flag that takes no keys.
    fn objects(&self, user: &str) -> Result<Selection> {
        let (kind, name) = self.words()?;
        ensure!(kind != KEY, "{user} is for objects of the API, not for keys");
        Ok(Selection {
            kind: kind.to_owned(),
            name: name.map(str::to_owned),
            is_prefix: self.prefix,
            labels: self.selector.clone(),
            has_all_namespaces: self.all_namespaces,
        })
    }

    fn words(&self) -> Result<(&str, Option<&str>)> {
        Ok(match (self.kind.split_once('/'), &self.name) {
            (Some(_), Some(_)) => bail!("write KIND NAME or KIND/NAME; for a key of the store, key KEY"),
            (Some(("", _)), None) => bail!("for a key of the store, write: key {}", self.kind),
            (Some((kind, name)), None) => (kind, Some(name)),
            (None, name) => (&self.kind, name.as_deref()),
        })
    }
}
