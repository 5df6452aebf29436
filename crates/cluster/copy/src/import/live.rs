//! Reads the objects of a running cluster. Invariant: it sends nothing but GET.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use apimachinery::kinds::Catalog;
use apimachinery::meta;
use kubeclient::{ApiResource, Client, KubeConfig, ListOptions, Transport};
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

/// Also returns notes about the resources that the user may not list.
pub(super) async fn read(
    config: &KubeConfig,
    context: Option<&str>,
    keeps_secrets: bool,
) -> Result<(Vec<Object>, Vec<String>)> {
    let client =
        Client::new(Transport::connect(config.endpoint(context)?)?, "binnacle-copy").without_warnings();
    let served = client.served().await?;
    let listed = served.resources.iter().filter(|resource| resource.preferred && resource.has("list"));
    let is_built_in = |resource: &&ApiResource| Catalog::newest().group(&resource.group).is_some();
    let (built_in, others): (Vec<_>, Vec<_>) = listed.partition(is_built_in);
    let progress = Progress::new("reading resources", built_in.len() + others.len());
    let (mut objects, mut defined, mut unread) = (Vec::new(), BTreeSet::new(), Vec::new());
    for resource in built_in.into_iter().chain(others) {
        progress.add(1);
        let name = format!("{}.{}", resource.plural, resource.group).trim_end_matches('.').to_owned();
        // The objects of aggregated APIs are not the cluster's.
        let is_stored =
            if is_built_in(&resource) { resource.plural != EVENTS.plural } else { defined.contains(&name) };
        let api = client.api(&resource.group, &resource.version, &resource.plural);
        let mut next = is_stored.then(String::new);
        while let Some(continue_token) = next {
            let page = match api
                .list(&ListOptions { limit: PAGE_OBJECTS, continue_token, ..ListOptions::default() })
                .await
            {
                Err(error) if error.is_forbidden() => {
                    unread.push(name);
                    break;
                }
                // Its definition was deleted meanwhile.
                Err(error) if error.is_not_found() => break,
                page => page.with_context(|| format!("cannot list {name}"))?,
            };
            for item in page.items {
                if (&*resource.group, &*resource.plural) == (crd::GROUP, crd::PLURAL) {
                    defined.insert(meta::of(&item).name().to_owned());
                }
                objects.extend(Object::new(item, keeps_secrets)?);
            }
            next = page.continue_token;
        }
    }
    let note = (!unread.is_empty())
        .then(|| format!("left out, because the user may not list them: {}", unread.join(", ")));
    Ok((objects, note.into_iter().collect()))
}
