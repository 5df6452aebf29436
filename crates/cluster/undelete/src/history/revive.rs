//! Writes the objects of a plan through the API, gives them their owners and field managers, and names what differs.
//!
//! Invariants: each step looks at the present, so a repeated run completes an interrupted one. An undelete changes what
//! exists only if that has no content of its own, and the retained volume of a claim. No object refers to an owner
//! before that one exists, so the garbage collector deletes none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::metav1::{ManagedFieldsEntry, ManagedFieldsOperationType};
use http::Method;
use kubeclient::{Api, DeleteOptions, Error, Patch};
use serde_json::{Value, json};
use terminal::{printable, say};

use super::objects::{Cluster, PATIENCE, POLL_PAUSE, collection, escaped};
use super::plan::{Former, Plan};
use super::{content, kinds, say_limits};

/// Of an update, while controllers write the status.
const ATTEMPTS_MAX: usize = 5;

#[derive(Default)]
pub(super) struct Tally {
    pub(super) done: usize,
    pub(super) failed: usize,
    /// Objects that are not as they were.
    pub(super) differing: usize,
    /// The object that the user has named, if it was there already.
    pub(super) existing: Option<String>,
}

struct Reviver<'a> {
    cluster: &'a Cluster,
    tally: &'a mut Tally,
    is_dry_run: bool,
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

pub(super) async fn run(cluster: &Cluster, plan: Plan, is_dry_run: bool, tally: &mut Tally) {
    let Plan { objects, overwrites, surplus, living, notes, failures } = plan;
    say_limits(&notes);
    say_limits(&failures);
    tally.failed += failures.len();

    let mut reviver = Reviver {
        cluster,
        tally,
        is_dry_run,
        overwrites,
        uids: living,
        imagined_namespaces: BTreeSet::new(),
    };
    // First, because they may hold a quota or a port that the others need.
    for new in &surplus {
        reviver.remove(new).await;
    }
    reviver.write_all(&objects).await;
}

pub(super) async fn create_all(cluster: &Cluster, objects: &[Former], tally: &mut Tally) {
    let (uids, imagined_namespaces) = Default::default();
    Reviver { cluster, tally, is_dry_run: false, overwrites: false, uids, imagined_namespaces }
        .write_all(objects)
        .await;
}

fn tell(former: &Former, what: &str) {
    say(&printable(&format!("{}: {what}", former.label())));
}

impl Reviver<'_> {
    async fn write_all(&mut self, objects: &[Former]) {
        let mut equal = Vec::new();
        for former in objects {
            match self.write(former).await {
                Ok(written) => {
                    self.uids
                        .insert(former.meta().uid().to_owned(), meta::of(&written.object).uid().to_owned());
                    if self.report(former, &written) {
                        equal.push((former, written));
                    }
                }
                Err(why) => self.fail(former, &why.to_string()),
            }
        }

        for (former, written) in equal {
            match self.complete(former, &written).await {
                Ok(true) if !written.is_new => {
                    tell(former, "completed with its owners, field managers or status");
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
        tell(former, &format!("FAILED: {why}"));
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
        if written.is_new {
            parts.insert(0, format!("as before {}", former.before));
        } else if !self.overwrites {
            parts.insert(0, "left as it is, because it exists".to_owned());
        }
        if !parts.is_empty() {
            tell(former, &parts.join("; "));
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

        let may_change = self.overwrites || kinds::is_placeholder(&former.resource, &present);
        if may_change && former.difference(&present).is_some() {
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
        if self.is_dry_run && kinds::is_namespace(&former.resource) {
            self.imagined_namespaces.insert(former.meta().name().to_owned());
        }
        Ok(Written { object, is_new: true, notes })
    }

    /// Waits until a quota is in force, and gives a claim its volume.
    async fn settle(&self, former: &Former, mut written: Written) -> anyhow::Result<Written> {
        let deadline = Instant::now() + PATIENCE;
        while !self.is_dry_run && !kinds::is_in_force(&former.resource, &written.object) {
            if Instant::now() >= deadline {
                written.notes.push("no controller has counted its usage, so it does not hold yet".to_owned());
                break;
            }
            tokio::time::sleep(POLL_PAUSE).await;
            written.object = self.api(former).get(former.meta().name()).await?;
        }

        if written.is_new || !self.overwrites {
            written.notes.extend(
                kinds::reattach(&self.cluster.client, former, &written.object, self.is_dry_run).await,
            );
        }
        Ok(written)
    }

    /// The object keeps its identity, owners and finalizers.
    async fn overwrite(&self, former: &Former, mut present: Value) -> Result<Value, Error> {
        let name = former.meta().name();
        let path = self.path(format!(
            "{}/{}",
            collection(&former.resource, former.meta().namespace()),
            escaped(name)
        ));

        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            let mut object = former.object.clone();
            object["metadata"] = present["metadata"].take();
            for field in ["labels", "annotations"] {
                meta::of_mut(&mut object).set(field, former.meta().field(field).cloned());
            }

            match self.cluster.client.request(Method::PUT, &path, Some(&object)).await {
                Err(error) if error.is_conflict() && attempts.next().is_some() => {
                    present = self.api(former).get(name).await?
                }
                written => return written,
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
                    tell(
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
        if self.is_dry_run {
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

    /// An operator may keep there what it cannot find again. If it has written one meanwhile, that stays.
    async fn restore_status(&self, former: &Former, present: &Value) -> Result<(), Error> {
        let mut object = present.clone();
        object["status"] = former.object["status"].clone();
        if let Some(status) = object["status"].as_object_mut() {
            // The generations begin again.
            status.shift_remove("observedGeneration");
        }

        match self.api(former).update_status(&object).await {
            Err(error) if error.is_conflict() => Ok(()),
            Err(error) if error.is_forbidden() => {
                tell(former, "without its status, which you may not write");
                Ok(())
            }
            written => written.map(drop),
        }
    }

    async fn remove(&mut self, new: &Former) {
        if kinds::holds_data(&new.resource) {
            tell(new, "was created later, and stays, because it may hold data");
            self.tally.differing += 1;
            return;
        }

        let options = DeleteOptions { uid: new.meta().uid().to_owned(), ..DeleteOptions::background() };
        let deleted = if self.is_dry_run {
            Ok(Value::Null)
        } else {
            self.api(new).delete(new.meta().name(), &options).await
        };
        match deleted {
            Err(error) if !error.is_not_found() => self.fail(new, &error.to_string()),
            _ => {
                tell(new, "deleted, because it was created later");
                self.tally.done += 1;
            }
        }
    }

    fn api(&self, former: &Former) -> Api {
        self.cluster.api(&former.resource, former.meta().namespace())
    }

    fn path(&self, path: String) -> String {
        if self.is_dry_run { path + "?dryRun=All" } else { path }
    }
}

fn was_applied(metadata: meta::Meta<'_>) -> bool {
    let mut entries = metadata.managed_fields().iter().map(ManagedFieldsEntry::of);
    entries.any(|entry| entry.operation_enum() == ManagedFieldsOperationType::Apply)
}
