//! Restricts the secrets of pods: none for mirror pods, and only those of the service account if that is enforced.
//!
//! Texts are upstream's (`plugin/pkg/admission/serviceaccount`).

use std::collections::HashSet;

use apimachinery::views::View;
use apimachinery::views::corev1::{Container, PodSpec, ServiceAccount};
use auth::pod_references::{ephemeral_containers, projections, secret_names};

pub(super) fn forbidden_in_mirror(spec: PodSpec<'_>) -> Option<&'static str> {
    if !spec.service_account_name().is_empty() {
        return Some("a mirror pod may not reference service accounts");
    }
    if secret_names(spec).next().is_some() {
        return Some("a mirror pod may not reference secrets");
    }
    let projects = projections(spec).any(|source| source.service_account_token().is_set());
    projects.then_some("a mirror pod may not use ServiceAccountToken volume projections")
}

/// Secrets in a container's environment: the variable, if it is a single one, and the secret's name.
fn of_environment(container: Container<'_>) -> impl Iterator<Item = (Option<&str>, &str)> {
    let single = container.env().iter().filter_map(|variable| {
        Some((Some(variable.name()), variable.value_from().secret_key_ref().option()?.name()))
    });
    let all =
        container.env_from().iter().filter_map(|source| Some((None, source.secret_ref().option()?.name())));
    single.chain(all)
}

/// Why the first secret that the account does not list is refused.
pub(super) fn not_of_account(
    spec: PodSpec<'_>,
    account: ServiceAccount<'_>,
    only_ephemeral: bool,
) -> Option<String> {
    let not_allowed = format!(
        "is not allowed because service account {} does not reference that",
        account.metadata().name()
    );
    let own: HashSet<&str> = account.secrets().iter().map(|secret| secret.name()).collect();
    let is_foreign = |secret: &str| !own.contains(secret);
    let in_container = |what: &str, container: Container<'_>| {
        let (variable, secret) = of_environment(container).find(|(_, secret)| is_foreign(secret))?;
        let how = variable.map_or_else(|| "envFrom".to_owned(), |variable| format!("envVar {variable}"));
        let name = container.name();
        Some(format!(
            "{what} {name} with {how} referencing secret.secretName=\"{secret}\" {not_allowed} secret"
        ))
    };
    if only_ephemeral {
        return ephemeral_containers(spec)
            .iter()
            .find_map(|container| in_container("ephemeral container", container));
    }
    let mut of_volumes =
        spec.volumes().iter().filter_map(|volume| Some(volume.secret().option()?.secret_name()));
    if let Some(secret) = of_volumes.find(|secret| is_foreign(secret)) {
        return Some(format!("volume with secret.secretName=\"{secret}\" {not_allowed} secret"));
    }
    let init_containers = spec.init_containers().iter().map(|container| ("init container", container));
    let mut containers =
        init_containers.chain(spec.containers().iter().map(|container| ("container", container)));
    containers.find_map(|(what, container)| in_container(what, container)).or_else(|| {
        let own: HashSet<&str> = account.image_pull_secrets().iter().map(|secret| secret.name()).collect();
        let mut secrets = spec.image_pull_secrets().iter().map(|secret| secret.name()).enumerate();
        let (index, secret) = secrets.find(|(_, secret)| !own.contains(secret))?;
        Some(format!("imagePullSecrets[{index}].name=\"{secret}\" {not_allowed} imagePullSecret"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_account_bounds_the_secrets_of_its_pods() {
        let account = json!({"metadata": {"name": "a"}, "secrets": [{"name": "own"}], "imagePullSecrets": [{"name": "pull"}]});
        let env = |secret: &str| json!([{"name": "V", "valueFrom": {"secretKeyRef": {"name": secret}}}]);
        for (spec, only_ephemeral, expected) in [
            (
                json!({"containers": [{"name": "c", "env": env("own")}], "imagePullSecrets": [{"name": "pull"}]}),
                false,
                None,
            ),
            (
                json!({"volumes": [{"secret": {"secretName": "x"}}]}),
                false,
                Some("volume with secret.secretName=\"x\""),
            ),
            (
                json!({"initContainers": [{"name": "c", "env": env("x")}]}),
                false,
                Some("init container c with envVar V"),
            ),
            (
                json!({"containers": [{"name": "c", "envFrom": [{"secretRef": {"name": "x"}}]}]}),
                false,
                Some("container c with envFrom"),
            ),
            (json!({"imagePullSecrets": [{"name": "own"}]}), false, Some("imagePullSecrets[0].name=\"own\"")),
            (json!({"containers": [{"name": "c", "env": env("x")}]}), true, None),
            (
                json!({"ephemeralContainers": [{"name": "e", "env": env("x")}]}),
                true,
                Some("ephemeral container e"),
            ),
        ] {
            let found = not_of_account(PodSpec::of(&spec), ServiceAccount::of(&account), only_ephemeral);
            assert!(
                found
                    .as_deref()
                    .map_or(expected.is_none(), |found| found.starts_with(expected.unwrap_or("-"))),
                "{spec}: {found:?}"
            );
        }
    }

    #[test]
    fn a_mirror_pod_uses_nothing_of_the_api() {
        for (spec, expected) in [
            (json!({"containers": [{"name": "c"}]}), None),
            (
                json!({"volumes": [{"secret": {"secretName": "x"}}]}),
                Some("a mirror pod may not reference secrets"),
            ),
            (
                json!({"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]}),
                Some("a mirror pod may not use ServiceAccountToken volume projections"),
            ),
        ] {
            assert_eq!(forbidden_in_mirror(PodSpec::of(&spec)), expected);
        }
        assert!(forbidden_in_mirror(PodSpec::of(&json!({"serviceAccountName": "a"}))).is_some());
    }
}
