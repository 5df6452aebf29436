//! Reads the objects of a running cluster. Invariant: it sends nothing but GET.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use apimachinery::kinds::Catalog;
use apimachinery::views::View;
use apimachinery::views::apiextensionsv1::CustomResourceDefinition;
use apimachinery::{Value, meta};
use kubeclient::{Api, ApiResource, Client, Error, KubeConfig, ListOptions, Transport};
use storage::crd;
use storage::resources::EVENTS;

use super::object::Object;
use super::progress::Progress;

const PAGE_OBJECTS: u32 = 500;
/// A larger file is a dump.
const KUBECONFIG_BYTES_MAX: usize = 4 << 20;

pub(super) fn is_kubeconfig(bytes: &[u8]) -> bool {
    bytes.len() <= KUBECONFIG_BYTES_MAX
        && yaml::decode(bytes).is_ok_and(|(file, _)| {
            file.get("clusters").is_some() && matches!(meta::of(&file).kind(), "Config" | "")
        })
}

/// Also returns notes about the resources that could not be listed.
pub(super) async fn read(
    config: &KubeConfig,
    context: Option<&str>,
    keeps_secrets: bool,
) -> Result<(Vec<Object>, Vec<String>)> {
    let client = Client::new(Transport::connect_like_kubectl(config.endpoint(context)?)?, "binnacle-copy")
        .without_warnings();
    let served = client.served().await?;
    let listed = served.resources.iter().filter(|resource| resource.preferred && resource.has("list"));
    let is_built_in = |resource: &&ApiResource| Catalog::newest().group(&resource.group).is_some();
    let (built_in, others): (Vec<_>, Vec<_>) = listed.partition(is_built_in);
    let progress = Progress::new("reading resources", built_in.len() + others.len());

    let mut objects: Vec<Object> = Vec::new();
    // By the name of each CRD, the stored version if a webhook converts to the others.
    let mut defined = BTreeMap::<String, Option<String>>::new();
    let mut forbidden = Vec::new();
    let mut notes = Vec::new();

    for resource in built_in.into_iter().chain(others) {
        progress.add(1);
        let name = format!("{}.{}", resource.plural, resource.group).trim_end_matches('.').to_owned();
        let version = match defined.get(&name) {
            Some(stored) => stored.as_ref().unwrap_or(&resource.version),
            None if is_built_in(&resource) && resource.plural != EVENTS.plural => &resource.version,
            // The objects of aggregated APIs are not the cluster's.
            None => continue,
        };

        let known = objects.len();
        let api = client.api(&resource.group, version, &resource.plural);
        match list(&api, keeps_secrets, &mut objects).await? {
            Ok(()) => {}
            Err(error) if error.is_forbidden() => forbidden.push(name),
            // Its definition was deleted meanwhile.
            Err(error) if error.is_not_found() => {}
            Err(error) if defined.contains_key(&name) && !matches!(error, Error::Unreachable { .. }) => {
                objects.truncate(known);
                notes.push(format!("left out, because they cannot be listed: {name}: {error}"));
            }
            Err(error) => return Err(error).context(format!("cannot list {name}")),
        }

        if (&*resource.group, &*resource.plural) == (crd::GROUP, crd::PLURAL) {
            defined.extend(
                objects[known..].iter().map(|crd| (crd.name.clone(), unconverted_version(&crd.value()))),
            );
        }
    }

    if !forbidden.is_empty() {
        notes.push(format!("left out, because the user may not list them: {}", forbidden.join(", ")));
    }
    Ok((objects, notes))
}

/// The inner error is the server's.
async fn list(api: &Api, keeps_secrets: bool, objects: &mut Vec<Object>) -> Result<Result<(), Error>> {
    let mut options = ListOptions { limit: PAGE_OBJECTS, ..ListOptions::default() };
    loop {
        let page = match api.list(&options).await {
            Ok(page) => page,
            Err(error) => return Ok(Err(error)),
        };
        for item in page.items {
            objects.extend(Object::new(item, keeps_secrets)?);
        }

        let Some(token) = page.continue_token else { return Ok(Ok(())) };
        options.continue_token = token;
    }
}

/// The version in which objects can be read without their conversion webhook, which may be dead.
fn unconverted_version(definition: &Value) -> Option<String> {
    let spec = CustomResourceDefinition::of(definition).spec();
    let stored = spec.versions().iter().find(|version| version.storage() && version.served())?;
    spec.conversion().webhook().is_set().then(|| stored.name().to_owned())
}
