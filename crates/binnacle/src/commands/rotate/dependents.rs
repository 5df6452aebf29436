//! Who would lose access if the old key were dropped now, and the tokens in the cluster that end with it.

use std::collections::BTreeSet;

use anyhow::Result;
use apimachinery::views::View as _;
use apimachinery::views::corev1::{Node, Pod, Secret};
use apimachinery::{meta, time};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kubeclient::{Client, DeleteOptions, ListOptions, Patch};
use machines::changes::Progress;
use machines::token;
use pki::rotation::Key;
use serde_json::{Value, json};
use terminal::{printable, say};

const ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
const BOOTSTRAP_TOKEN: &str = "bootstrap.kubernetes.io/token";
/// A kubelet replaces a token after four fifths of its time, or after this one. Source: pkg/kubelet/token.
const TOKEN_AGE_S_MAX: i64 = 24 * 3600;
/// For the kubelet's next look at the pod, and for the pod to read the file.
const MARGIN_S: i64 = 180;

/// Who they are, and what to do.
pub(super) async fn find(
    client: &Client,
    key: Key,
    id: &str,
    members: &[&Progress],
) -> Result<Vec<(String, String)>> {
    if key == Key::Ca {
        let users: BTreeSet<&String> = members.iter().flat_map(|member| &member.users_of_old_ca).collect();
        let advice = |user: &String| {
            let remedy = match user.strip_prefix("system:node:") {
                Some(node) => format!(
                    "`binnacle node` renews it within seconds. For a kubelet that you run: binnacle node-config | ssh \
                     {node} sudo sh, then restart it"
                ),
                None if user == "admin" => "restart that client with a member's admin.kubeconfig".to_owned(),
                None => {
                    "give that client a new certificate, such as by a CertificateSigningRequest".to_owned()
                }
            };
            (format!("{user} is connected with a certificate of the old CA"), remedy)
        };
        return Ok(users.into_iter().map(advice).collect());
    }
    let mut found = Vec::new();
    let since_s = members.iter().filter_map(|member| member.state.signs_since_s).max().unwrap_or(0);
    let wait_s = last_refresh_s(client, since_s).await? - jiff::Timestamp::now().as_second();
    if wait_s > 0 {
        let remedy = format!("wait {} for their kubelets to replace them", time::human_duration(wait_s));
        found.push(("pods may have tokens of the old key".to_owned(), remedy));
    }
    for secret in secrets(client, ACCOUNT_TOKEN).await?.iter().filter(|secret| has_other_key(secret, id)) {
        let remedy = "create another such Secret, give its token to the clients, and delete this one";
        found.push((format!("the Secret {} has a token of the old key", name(secret)), remedy.to_owned()));
    }
    Ok(found)
}

/// Secrets of service accounts get the new CA or a new token. Join tokens, which pin the old CA, are revoked.
pub(super) async fn replace_tokens(client: &Client, key: Key, id: &str, members: &[&Progress]) -> Result<()> {
    let ca = STANDARD.encode(members.first().map_or("", |member| &member.ca_pem));
    for secret in secrets(client, ACCOUNT_TOKEN).await? {
        let data = match key {
            Key::Ca => json!({"ca.crt": ca}),
            // The API server then fills it in again.
            Key::ServiceAccountKey if has_other_key(&secret, id) => json!({"token": null}),
            Key::ServiceAccountKey => continue,
        };
        let secrets = client.api("", "v1", "secrets").namespace(meta::of(&secret).namespace());
        match secrets.patch(meta::of(&secret).name(), &Patch::Merge(json!({"data": data}))).await {
            Err(error) if error.is_transient() => return Err(error.into()),
            // It may be immutable, which must not keep a leaked key alive.
            Err(error) if !error.is_not_found() => {
                say(&printable(&format!("    the Secret {} stays as it is: {error}", name(&secret))));
            }
            _ => {}
        }
    }
    if key == Key::Ca {
        let is_join_token = |secret: &&Value| token::pins_a_ca(Secret::of(secret));
        for secret in secrets(client, BOOTSTRAP_TOKEN).await?.iter().filter(is_join_token) {
            match token::secrets(client).delete(meta::of(secret).name(), &DeleteOptions::default()).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
    }
    Ok(())
}

/// When real kubelets will have replaced the last token that was signed before `since_s`.
async fn last_refresh_s(client: &Client, since_s: i64) -> Result<i64> {
    let nodes = client.api("", "v1", "nodes").list(&ListOptions::default()).await?.items;
    let real = nodes.iter().filter(|node| !simulator::is_simulated(Node::of(node)));
    let real: BTreeSet<&str> = real.map(|node| meta::of(node).name()).collect();
    if real.is_empty() {
        return Ok(0);
    }
    let pods =
        client.api("", "v1", "pods").list(&selecting("status.phase!=Succeeded,status.phase!=Failed")).await?;
    let on_real_nodes = pods.items.iter().filter(|pod| real.contains(Pod::of(pod).spec().node_name()));
    Ok(on_real_nodes.filter_map(|pod| refresh_s(pod, since_s)).max().unwrap_or(0))
}

/// `None` if the pod has no token from before `since_s`.
fn refresh_s(pod: &Value, since_s: i64) -> Option<i64> {
    time::parse_s(meta::of(pod).creation_timestamp()).filter(|created_s| *created_s <= since_s + MARGIN_S)?;
    let sources = Pod::of(pod).spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    let longest_s = sources.filter_map(|source| source.service_account_token().expiration_seconds()).max()?;
    Some(since_s + (longest_s / 5 * 4).min(TOKEN_AGE_S_MAX) + MARGIN_S)
}

async fn secrets(client: &Client, of_type: &str) -> Result<Vec<Value>> {
    Ok(client.api("", "v1", "secrets").list(&selecting(&format!("type={of_type}"))).await?.items)
}

fn selecting(fields: &str) -> ListOptions {
    ListOptions { field_selector: fields.to_owned(), ..ListOptions::default() }
}

fn name(secret: &Value) -> String {
    format!("{}/{}", meta::of(secret).namespace(), meta::of(secret).name())
}

fn has_other_key(secret: &Value, id: &str) -> bool {
    let header = || {
        let token = STANDARD.decode(Secret::of(secret).data().get("token")?).ok()?;
        let header = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').next()?).ok()?;
        serde_json::from_slice::<Value>(&header).ok()
    };
    header().is_some_and(|header| header["kid"] != id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_waited_for_until_its_longest_token_is_replaced() {
        let of = |created_s: i64, lifetimes_s: &[i64]| {
            let token = |seconds| json!({"serviceAccountToken": {"expirationSeconds": seconds}});
            let sources: Vec<Value> =
                lifetimes_s.iter().map(token).chain([json!({"configMap": {}})]).collect();
            let spec = json!({"volumes": [{"emptyDir": {}}, {"projected": {"sources": sources}}]});
            refresh_s(
                &json!({"metadata": {"creationTimestamp": time::format_s(created_s)}, "spec": spec}),
                1000,
            )
        };
        assert_eq!(of(900, &[600, 3600]), Some(1000 + 2880 + MARGIN_S));
        assert_eq!(of(900, &[1 << 30]), Some(1000 + 86_400 + MARGIN_S));
        assert_eq!((of(900, &[]), of(5000, &[3600])), (None, None));
    }
}
