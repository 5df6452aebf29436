//! Tokens with which members and nodes join. Both are bootstrap tokens of Kubernetes, which expire.
//!
//! A token is `ID.KEY.PIN`. The secret of the bootstrap token is a hash of KEY, so a user who can read Secrets
//! still cannot join as a member and get the cluster's keys. PIN is a hash of the CA certificate.

use std::ffi::OsString;
use std::fmt::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use apimachinery::time;
use apimachinery::views::corev1::Secret;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubeclient::{Api, Client, Patch};
use rand::Rng as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{JOIN_PATH, nodes};

pub const VARIABLE: &str = "BINNACLE_TOKEN";
/// The key of a token's Secret that says how many machines can join with it.
pub const USES: &str = "binnacle-members";
const MEMBERS: &str = "system:bootstrappers:binnacle:members";
const NODES: &str = "system:bootstrappers:binnacle:nodes";
/// The description of a token of `binnacle node`.
const FOR_NODES: &str = "for nodes";
const RBAC: &str = "rbac.authorization.k8s.io";
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
/// The first two are fixed by Kubernetes.
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
const KEY_LENGTH: usize = 26;
const PIN_LENGTH: usize = 32;

pub struct JoinToken {
    id: String,
    pub key: String,
    pin: String,
}

impl JoinToken {
    /// `role` is `member` or `node`.
    pub fn parse(text: &str, role: &str) -> Result<JoinToken> {
        let has_length =
            |part: &str, length| part.len() == length && part.bytes().all(|byte| LETTERS.contains(&byte));
        match text.trim().split('.').collect::<Vec<_>>()[..] {
            [id, key, pin]
                if has_length(id, ID_LENGTH)
                    && has_length(key, KEY_LENGTH)
                    && has_length(pin, PIN_LENGTH) =>
            {
                Ok(JoinToken { id: id.to_owned(), key: key.to_owned(), pin: pin.to_owned() })
            }
            _ => bail!(
                "--token is no token for {role}s, or not all of one; `binnacle {role} token` prints one"
            ),
        }
    }

    pub fn bearer(&self) -> String {
        format!("{}.{}", self.id, secret_of(&self.key))
    }

    pub fn pins(&self, certificate_der: &[u8]) -> bool {
        pin_of(certificate_der) == self.pin
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.id, self.key, self.pin)
    }
}

pub fn secret_of(key: &str) -> String {
    let digest = Sha256::digest(key);
    digest[..SECRET_LENGTH]
        .iter()
        .map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]))
        .collect()
}

fn pin_of(certificate_der: &[u8]) -> String {
    Sha256::digest(certificate_der)[..PIN_LENGTH / 2].iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn random(length: usize) -> String {
    (0..length).map(|_| char::from(LETTERS[rand::rng().random_range(0..LETTERS.len())])).collect()
}

pub fn secrets(client: &Client) -> Api {
    client.api("", "v1", "secrets").namespace("kube-system")
}

/// Whether the Secret is that of a `JoinToken`, which is of no use once its CA is gone.
pub fn pins_a_ca(secret: Secret<'_>) -> bool {
    let data = secret.data();
    data.get(USES).is_some() || data.get("description") == Some(&STANDARD.encode(FOR_NODES))
}

pub fn secret_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}

pub async fn for_members(client: &Client, ca_pem: &[u8], uses: u8, ttl: Duration) -> Result<JoinToken> {
    let pin = pin_of_first(ca_pem)?;
    let role = "binnacle:member-joiner";
    let rules =
        json!({"kind": "ClusterRole", "rules": [{"nonResourceURLs": [JOIN_PATH], "verbs": ["post"]}]});
    apply(client, "clusterroles", role, rules).await?;
    bind(client, role, role, MEMBERS).await?;
    let_read_description(client, "binnacle:members-learn", MEMBERS).await?;
    let key = random(KEY_LENGTH);
    let more = json!({"auth-extra-groups": MEMBERS, "description": "for members of the control plane", USES: uses.to_string()});
    Ok(JoinToken { id: create(client, &secret_of(&key), ttl, more).await?, key, pin })
}

/// For `binnacle node`, on any number of machines.
pub async fn for_nodes(client: &Client, ca_pem: &[u8], ttl: Duration) -> Result<JoinToken> {
    let pin = pin_of_first(ca_pem)?;
    admit_nodes(client).await?;

    let key = random(KEY_LENGTH);
    let more = json!({"auth-extra-groups": NODES, "description": FOR_NODES});
    Ok(JoinToken { id: create(client, &secret_of(&key), ttl, more).await?, key, pin })
}

/// Returns `ID.SECRET`. With it a kubelet gets its first certificate, which it may then renew.
pub async fn for_kubelets(client: &Client, ttl: Duration) -> Result<String> {
    admit_kubelets(client).await?;

    let secret = random(SECRET_LENGTH);
    let more = json!({"auth-extra-groups": NODES, "description": "for kubelets"});
    Ok(format!("{}.{secret}", create(client, &secret, ttl, more).await?))
}

/// The rights of `binnacle node`. kube-proxy runs with the node's certificate; as a pod, its token would be on every
/// node as well.
pub async fn admit_nodes(client: &Client) -> Result<()> {
    admit_kubelets(client).await?;

    let_read_description(client, "binnacle:nodes-learn", NODES).await?;
    let_read_description(client, "binnacle:nodes-follow", "system:nodes").await?;
    bind(client, "binnacle:nodes-proxy", "system:node-proxier", "system:nodes").await
}

async fn let_read_description(client: &Client, binding: &str, group: &str) -> Result<()> {
    let role = "binnacle:description-reader";
    let rules =
        json!({"kind": "ClusterRole", "rules": [{"nonResourceURLs": [nodes::PATH], "verbs": ["get"]}]});
    apply(client, "clusterroles", role, rules).await?;
    bind(client, binding, role, group).await
}

async fn admit_kubelets(client: &Client) -> Result<()> {
    let approve = "system:certificates.k8s.io:certificatesigningrequests";
    bind(client, "binnacle:nodes-join", "system:node-bootstrapper", NODES).await?;
    bind(client, "binnacle:nodes-approve", &format!("{approve}:nodeclient"), NODES).await?;
    bind(client, "binnacle:nodes-renew", &format!("{approve}:selfnodeclient"), "system:nodes").await
}

fn pin_of_first(ca_pem: &[u8]) -> Result<String> {
    let authorities = certificates::certificates(ca_pem).context("the kubeconfig has no CA certificate")?;
    Ok(pin_of(authorities.first().context("the kubeconfig has no CA certificate")?))
}

/// Returns the token's id.
async fn create(client: &Client, secret: &str, ttl: Duration, mut data: Value) -> Result<String> {
    let (id, end) =
        (random(ID_LENGTH), jiff::Timestamp::now().checked_add(ttl).context("--ttl is too long")?);
    data["token-id"] = id.as_str().into();
    data["token-secret"] = secret.into();
    data["expiration"] = time::format_s(end.as_second()).into();
    data["usage-bootstrap-authentication"] = "true".into();
    let secret = json!({"metadata": {"name": secret_name(&id)}, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    secrets(client).create(&secret).await?;
    Ok(id)
}

async fn bind(client: &Client, name: &str, role: &str, group: &str) -> Result<()> {
    let binding = json!({
        "kind": "ClusterRoleBinding",
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": group}],
    });
    apply(client, "clusterrolebindings", name, binding).await
}

async fn apply(client: &Client, plural: &str, name: &str, mut object: Value) -> Result<()> {
    object["apiVersion"] = format!("{RBAC}/v1").into();
    object["metadata"] = json!({"name": name});
    let patch = Patch::Apply { object, field_manager: "binnacle".to_owned(), force: true };
    client.api(RBAC, "v1", plural).patch(name, &patch).await?;
    Ok(())
}

/// Starts this program again, in the same process, with the token in its environment: every account can read a command
/// line. Returns if the token is not among the `arguments`, or if that fails.
pub fn hide(token: &str, arguments: &[OsString]) {
    let mut own = arguments.iter().take_while(|word| *word != "--");
    let is_flag = |word: &OsString| word == "--token" || word.as_encoded_bytes().starts_with(b"--token=");
    let Some(flag) = own.position(is_flag) else { return };
    let Ok(program) = std::env::current_exe() else { return };

    let rest = flag + if arguments[flag] == "--token" { 2 } else { 1 };
    let mut command = std::process::Command::new(program);
    command.arg0(&arguments[0]).args(&arguments[1..flag]).args(&arguments[rest..]);
    let _error = command.env(VARIABLE, token).exec();
}
