//! Writes the objects of a plan through the API, gives them their owners and field managers, and names what differs.
//!
//! Invariants: each step looks at the present, so a repeated run completes an interrupted one. An undelete changes what
//! exists only if that has no content of its own, and the retained volume of a claim. No object refers to an owner
//! before that one exists, so the garbage collector deletes none. A revert changes only objects that are still as its
//! plan saw them, and stops at the first failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use apimachinery::meta;
use apimachinery::status::Status;
use apimachinery::views::View as _;
use apimachinery::views::metav1::{ManagedFieldsEntry, ManagedFieldsOperationType};
use http::Method;
use kubeclient::{Api, Error, Patch};
use serde_json::{Value, json};
use terminal::{printable, say};
use tokio::time::Instant;

use super::objects::{Cluster, PATIENCE, POLL_PAUSE, collection, escaped};
use super::plan::{Former, Plan};
use super::{content, kinds};

/// Of an update, while controllers write the status.
const ATTEMPTS_MAX: usize = 5;
/// Quotas and admission take a moment to see earlier writes, so a revert repeats rejected ones this often in total.
const RETRIES_MAX: usize = 40;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
pub(super) const CHANGED_MEANWHILE: &str = "another client has changed it since the revert was planned";
pub(super) const DELETED: &str = "deleted, because it was created later";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Write,
    DryRun,
    /// A silent dry run that sends every request, even one that needs an earlier write.
    Check,
    /// Writes silently, and continues after a failure in order to find the others.
    Rehearse,
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) done: usize,
    pub(super) failed: usize,
    /// Objects that are not as they were.
    pub(super) differing: usize,
    /// The object that the user has named, if it was there already.
    pub(super) existing: Option<String>,
    /// The error of each failed object, by its former UID.
    pub(super) errors: BTreeMap<String, String>,
    /// What a silent run would have printed, without the errors.
    pub(super) lines: Vec<String>,
    /// What the user must know about single objects, such as a missing volume.
    pub(super) remarks: Vec<String>,
}

struct Reviver<'a> {
    cluster: &'a Cluster,
    tally: &'a mut Tally,
    mode: Mode,
    retries_left: usize,
    overwrites: bool,
    /// The present UIDs by the former ones.
    uids: BTreeMap<String, String>,
    /// The namespaces that a dry run would have created.
    imagined_namespaces: BTreeSet<String>,
}

/// An object after its first step.
struct Written {
    object: Value,
    /// Whether this run has created or changed it.
    is_new: bool,
    notes: Vec<String>,
}

pub(super) async fn run(cluster: &Cluster, plan: &Plan, mode: Mode, tally: &mut Tally) {
    let mut reviver = Reviver {
        cluster,
        tally,
        mode,
        retries_left: if plan.overwrites && mode != Mode::Check { RETRIES_MAX } else { 0 },
        overwrites: plan.overwrites,
        uids: plan.living.clone(),
        imagined_namespaces: BTreeSet::new(),
    };
    for (later, why) in &plan.kept {
        reviver.tell(later, &format!("was created later, and stays, because {why}"));
        reviver.tally.differing += 1;
    }

    // Only webhooks come after the deletions, which they could reject while their servers are starting.
    let first_webhook =
        plan.objects.iter().position(|former| kinds::stage(&former.resource) == kinds::Stage::Webhooks);
    let (objects, webhooks) = plan.objects.split_at(first_webhook.unwrap_or(plan.objects.len()));
    let awaits_owner = |(former, _): &(&Former, Written)| {
        former.meta().owner_references().any(|owner| webhooks.iter().any(|it| it.meta().uid() == owner.uid))
    };

    reviver.remove_all(&plan.blockers).await;
    let (mut waiting, ready): (Vec<_>, Vec<_>) =
        reviver.write_all(objects).await.into_iter().partition(awaits_owner);
    reviver.complete_all(ready).await;
    reviver.remove_all(&plan.surplus).await;
    waiting.extend(reviver.write_all(webhooks).await);
    reviver.complete_all(waiting).await;
}

pub(super) async fn create_all(cluster: &Cluster, objects: &[Former], tally: &mut Tally) {
    run(cluster, &Plan { objects: objects.to_vec(), ..Plan::default() }, Mode::Write, tally).await;
}

impl Reviver<'_> {
    fn is_dry_run(&self) -> bool {
        matches!(self.mode, Mode::DryRun | Mode::Check)
    }

    fn is_silent(&self) -> bool {
        matches!(self.mode, Mode::Check | Mode::Rehearse)
    }

    fn has_stopped(&self) -> bool {
        self.overwrites && self.mode == Mode::Write && self.tally.failed > 0
    }

    fn tell(&mut self, former: &Former, what: &str) {
        let line = format!("{}: {what}", former.label());
        if self.is_silent() { self.tally.lines.push(line) } else { say(&printable(&line)) }
    }

    /// Returns whether to repeat a request that had this outcome.
    async fn wait_for_retry<T>(&mut self, outcome: &anyhow::Result<T>) -> bool {
        let rejection = outcome.as_ref().err().and_then(|error| error.downcast_ref::<Error>()?.status());
        if rejection.is_none() || self.retries_left == 0 {
            return false;
        }
        self.retries_left -= 1;
        tokio::time::sleep(RETRY_PAUSE).await;
        true
    }

    /// Returns the objects that `complete_all` has to look at.
    async fn write_all<'p>(&mut self, objects: &'p [Former]) -> Vec<(&'p Former, Written)> {
        let mut equal = Vec::new();
        for former in objects {
            if self.has_stopped() {
                break;
            }
            let mut outcome = self.write(former).await;
            while self.wait_for_retry(&outcome).await {
                outcome = self.write(former).await;
            }
            match outcome {
                Ok(written) => {
                    self.uids
                        .insert(former.meta().uid().to_owned(), meta::of(&written.object).uid().to_owned());
                    if self.report(former, &written) {
                        equal.push((former, written));
                    }
                }
                Err(why) => {
                    if self.mode == Mode::Check {
                        // It may only need an earlier write, so its dependents are not reported as orphans.
                        self.uids.insert(former.meta().uid().to_owned(), former.meta().uid().to_owned());
                    }
                    self.fail(former, &why.to_string());
                }
            }
        }
        equal
    }

    async fn complete_all(&mut self, equal: Vec<(&Former, Written)>) {
        for (former, written) in equal {
            match self.complete(former, &written).await {
                Ok(true) if !written.is_new => {
                    self.tell(former, "completed with its owners, field managers or status");
                    self.tally.done += 1;
                }
                Ok(_) => {}
                Err(error) => {
                    self.tally.done -= usize::from(written.is_new);
                    self.fail(
                        former,
                        &format!("cannot give it its owners, field managers or status: {error}"),
                    );
                }
            }
        }
    }

    fn fail(&mut self, former: &Former, why: &str) {
        if !self.is_silent() {
            self.tell(former, &format!("FAILED: {why}"));
        }
        self.tally.errors.insert(former.meta().uid().to_owned(), why.to_owned());
        self.tally.failed += 1;
    }

    /// False for an object that has only the name of the former one.
    fn report(&mut self, former: &Former, written: &Written) -> bool {
        let difference = former.difference(&written.object);
        self.tally.differing += usize::from(difference.is_some());
        self.tally.done += usize::from(written.is_new);
        if former.is_named && !written.is_new && !kinds::is_namespace(&former.resource) {
            self.tally.existing = Some(former.label());
        }

        let mut parts = written.notes.clone();
        parts.extend(difference.as_ref().map(|paths| format!("it differs in {paths}")));
        self.tally.remarks.extend(parts.iter().map(|part| format!("{}: {part}", former.label())));
        if written.is_new {
            parts.insert(0, format!("as before {}", former.before));
        } else if !self.overwrites {
            parts.insert(0, "left as it is, because it exists".to_owned());
        }
        if !parts.is_empty() {
            self.tell(former, &parts.join("; "));
        }
        written.is_new || difference.is_none()
    }

    async fn write(&mut self, former: &Former) -> anyhow::Result<Written> {
        let present = match former.present.clone() {
            Some(present) => present,
            None => match self.create(former).await {
                // Such as the service account `default`.
                Err(error) if error.is_already_exists() => self.api(former).get(former.meta().name()).await?,
                created => return self.settle(former, created?).await,
            },
        };
        anyhow::ensure!(
            meta::of(&present).deletion_timestamp().is_none(),
            "it is still being deleted; repeat the command when it is gone"
        );

        let is_placeholder = kinds::is_placeholder(&former.resource, &present);
        if (self.overwrites || is_placeholder) && former.find_updates(&present).is_some() {
            anyhow::ensure!(former.present.is_some() || is_placeholder, CHANGED_MEANWHILE);
            return Ok(Written {
                object: self.overwrite(former, present).await?,
                is_new: true,
                notes: Vec::new(),
            });
        }
        let kept = Written { object: present, is_new: false, notes: Vec::new() };
        if former.difference(&kept.object).is_some() { Ok(kept) } else { self.settle(former, kept).await }
    }

    async fn create(&mut self, former: &Former) -> Result<Written, Error> {
        let (mut object, note) = content::as_new(&former.resource, &former.object);
        let mut notes = Vec::from_iter(note);
        if former.is_outdated {
            notes.push("it was changed again before its deletion, which `history` shows".to_owned());
        }
        // The server cannot try it without its namespace.
        if self.imagined_namespaces.contains(former.meta().namespace()) {
            return Ok(Written { object, is_new: true, notes });
        }

        let path = self.path(collection(&former.resource, former.meta().namespace()));
        let mut created = self.cluster.client.request(Method::POST, &path, Some(&object)).await;
        if created.as_ref().is_err_and(|error| error.status().is_some_and(|status| status.code == 422))
            && let Some(note) = kinds::release(&former.resource, &mut object)
        {
            notes.push(note.to_owned());
            created = self.cluster.client.request(Method::POST, &path, Some(&object)).await;
        }

        let object = created?;
        if self.mode == Mode::DryRun && kinds::is_namespace(&former.resource) {
            self.imagined_namespaces.insert(former.meta().name().to_owned());
        }
        Ok(Written { object, is_new: true, notes })
    }

    /// Waits until a quota is in force, and gives a claim its volume.
    async fn settle(&self, former: &Former, mut written: Written) -> anyhow::Result<Written> {
        let deadline = Instant::now() + PATIENCE;
        while !self.is_dry_run() && !kinds::is_in_force(&former.resource, &written.object) {
            if Instant::now() >= deadline {
                written.notes.push("no controller has counted its usage, so it does not hold yet".to_owned());
                break;
            }
            tokio::time::sleep(POLL_PAUSE).await;
            written.object = self.api(former).get(former.meta().name()).await?;
        }

        if written.is_new || !self.overwrites {
            written.notes.extend(
                kinds::reattach(&self.cluster.client, former, &written.object, self.is_dry_run()).await,
            );
        }
        Ok(written)
    }

    async fn overwrite(&self, former: &Former, present: Value) -> anyhow::Result<Value> {
        self.send_if_unchanged(Method::PUT, former, present, |now| former.build_update(now)).await
    }

    /// Sends a request with the object's resource version, and repeats it if only the status has changed.
    async fn send_if_unchanged(
        &self,
        method: Method,
        former: &Former,
        mut present: Value,
        build_body: impl Fn(&Value) -> Value,
    ) -> anyhow::Result<Value> {
        let (path, mut attempts) = (self.object_path(former), 1..ATTEMPTS_MAX);
        loop {
            match self.cluster.client.request(method.clone(), &path, Some(&build_body(&present))).await {
                Err(error) if error.is_conflict() && attempts.next().is_some() => {
                    let now = self.api(former).get(former.meta().name()).await?;
                    // Controllers react to earlier writes: an HPA may have restored the replicas already.
                    let is_expected = !self.overwrites
                        || self.mode == Mode::Rehearse
                        || content::is_unchanged(&former.resource, &present, &now)
                        || method == Method::PUT && former.find_updates(&now).is_none();
                    anyhow::ensure!(is_expected, CHANGED_MEANWHILE);
                    present = now;
                }
                answer => return Ok(answer?),
            }
        }
    }

    /// What a creation cannot have: owners that came later, field managers, and the status of a custom object. Returns
    /// whether anything was missing.
    async fn complete(&mut self, former: &Former, written: &Written) -> Result<bool, Error> {
        let present = &written.object;
        let (metadata, name) = (meta::of(present), former.meta().name());
        let lacks_owners = metadata.owner_references().next().is_none();
        let mut patch = json!({});
        for owner in former.meta().owner_references().filter(|_| lacks_owners) {
            match self.uids.get(owner.uid) {
                Some(uid) => {
                    _ = meta::of_mut(&mut patch).add_owner_reference(meta::OwnerReference { uid, ..owner })
                }
                None => {
                    self.tell(
                        former,
                        &format!("without its owner, the {} {}, which is gone", owner.kind, owner.name),
                    );
                    self.tally.differing += 1;
                }
            }
        }

        // A creation makes its client the manager of all fields, which would be a conflict for the next apply.
        let lacks_managers = was_applied(former.meta()) && (written.is_new || !was_applied(metadata));
        let needs_patch = lacks_managers || patch != json!({});
        let needs_status = kinds::is_custom(&former.resource)
            && present["status"].is_null()
            && former.object["status"].is_object();
        if self.mode == Mode::Check && needs_patch && !self.may_patch(former).await? {
            return Err(Error::Status(Status::bad_request("you need permission to patch it")));
        }
        if self.is_dry_run() {
            return Ok(needs_patch || needs_status);
        }

        if needs_status {
            self.restore_status(former, present).await?;
        }
        if needs_patch {
            meta::of_mut(&mut patch).set_managed_fields(former.meta().managed_fields().to_vec());
            self.api(former).patch(name, &Patch::Merge(patch)).await?;
        }
        Ok(needs_patch || needs_status)
    }

    /// A dry run cannot patch an object that it has not created, so this asks the authorizer.
    async fn may_patch(&self, former: &Former) -> Result<bool, Error> {
        self.cluster
            .is_allowed("patch", &former.resource, former.meta().namespace(), former.meta().name())
            .await
    }

    /// An operator may keep there what it cannot find again. If it has written one meanwhile, that stays.
    async fn restore_status(&mut self, former: &Former, present: &Value) -> Result<(), Error> {
        let mut object = present.clone();
        object["status"] = former.object["status"].clone();
        if let Some(status) = object["status"].as_object_mut() {
            // The generations begin again.
            status.shift_remove("observedGeneration");
        }

        match self.api(former).update_status(&object).await {
            Err(error) if error.is_conflict() => Ok(()),
            Err(error) if error.is_forbidden() => {
                self.tell(former, "without its status, which you may not write");
                Ok(())
            }
            written => written.map(drop),
        }
    }

    async fn remove_all(&mut self, objects: &[Former]) {
        for later in objects {
            if self.has_stopped() {
                break;
            }
            let mut outcome = self.remove(later).await;
            while self.wait_for_retry(&outcome).await {
                outcome = self.remove(later).await;
            }
            match outcome {
                Ok(()) => {
                    self.tell(later, DELETED);
                    self.tally.done += 1;
                }
                Err(error) => self.fail(later, &error.to_string()),
            }
        }
    }

    async fn remove(&self, later: &Former) -> anyhow::Result<()> {
        let Some(present) = later.present.clone() else { return Ok(()) };
        // The server ignores the query of a deletion that has a body.
        let dry_run = Vec::from_iter(self.is_dry_run().then_some("All"));
        let build_options = |now: &Value| {
            json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background", "dryRun": dry_run,
                "preconditions": {"uid": meta::of(now).uid(), "resourceVersion": meta::of(now).resource_version()}})
        };
        match self.send_if_unchanged(Method::DELETE, later, present, build_options).await {
            Err(error) if error.downcast_ref().is_some_and(Error::is_not_found) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    fn object_path(&self, former: &Former) -> String {
        let collection = collection(&former.resource, former.meta().namespace());
        self.path(format!("{collection}/{}", escaped(former.meta().name())))
    }

    fn api(&self, former: &Former) -> Api {
        self.cluster.api(&former.resource, former.meta().namespace())
    }

    fn path(&self, path: String) -> String {
        if self.is_dry_run() { path + "?dryRun=All" } else { path }
    }
}

fn was_applied(metadata: meta::Meta<'_>) -> bool {
    let mut entries = metadata.managed_fields().iter().map(ManagedFieldsEntry::of);
    entries.any(|entry| entry.operation_enum() == ManagedFieldsOperationType::Apply)
}
