//! A control plane of a release grows to three members, loses one, lets one go, and rotates its keys.
//!
//! All of them run on loopback. Not here: real networks (tests/clients/machines.sh).

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::wait::{PATIENCE, until};
use kubeclient::{Api, Client, Endpoint, KubeConfig, Transport, WatchEvent, WatchOptions};
use serde_json::json;

struct Machine {
    dir: PathBuf,
    /// Of the API server, the store and its peers.
    ports: Vec<u16>,
    process: Option<Child>,
}

impl Machine {
    fn new(dir: PathBuf) -> Result<Machine> {
        Ok(Machine { dir, ports: harness::free_ports(3)?, process: None })
    }

    /// With the flags of a first start.
    async fn up(&mut self, flags: &str) -> Result<String> {
        let [api, store, peer] = self.ports[..] else { bail!("three ports") };
        self.start(&format!("--api={api} --store={store} --peer={peer} --status-page=off {flags}")).await
    }

    /// Returns the output until it is ready, or has ended.
    async fn start(&mut self, flags: &str) -> Result<String> {
        let log = File::create(self.dir.with_extension("log"))?;
        let mut command = Command::new(env!("CARGO_BIN_EXE_binnacle"));
        command.args(["up", "--dir"]).arg(&self.dir).args(flags.split_whitespace());
        self.process = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        until("the start", async || {
            let (has_ended, output) = (self.has_ended()?, self.output()?);
            ensure!(has_ended || output.contains("Ctrl-C stops"), "{output}");
            Ok(output)
        })
        .await
    }

    fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.with_extension("log"))?)
    }

    fn has_ended(&mut self) -> Result<bool> {
        Ok(self.process.as_mut().context("not started")?.try_wait()?.is_some())
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Errors mean that it has ended.
            drop((process.kill(), process.wait()));
        }
    }

    /// Output and errors of a command that is typed on this machine.
    fn run(&self, line: &str) -> Result<String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_binnacle"));
        command.args(line.split_whitespace()).current_dir(&self.dir);
        let output = command.env("KUBECONFIG", self.dir.join("admin.kubeconfig")).output()?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    fn endpoint(&self) -> Result<Endpoint> {
        Ok(KubeConfig::load(&self.dir.join("admin.kubeconfig"))?.endpoint(None)?)
    }

    fn secrets(&self) -> Result<Api> {
        in_shop(&self.endpoint()?, "secrets")
    }

    /// Types the command again if a busy machine has interrupted it.
    async fn rotate(&self, words: &str, expected: &str) -> Result<String> {
        until(words, async || {
            let said = self.run(&format!("rotate {words}"))?;
            // The last step can succeed although its answer is lost.
            let is_done = expected == "3/3" && said.contains("no rotation of");
            ensure!(is_done || said.contains(expected), "no {expected:?} in:\n{said}");
            Ok(said)
        })
        .await
    }
}

/// On a new connection.
fn in_shop(endpoint: &Endpoint, plural: &str) -> Result<Api> {
    Ok(Client::new(Transport::connect(endpoint.clone())?, "test").api("", "v1", plural).namespace("shop"))
}

/// Puts the folder `up` of a release there.
fn unpack(dir: &Path) -> Result<()> {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases/8a5bf2b/up.tar.gz");
    ensure!(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir).status()?.success());
    Ok(())
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

fn has(output: &str, expected: &str) -> Result<()> {
    ensure!(output.contains(expected), "no {expected:?} in:\n{output}");
    Ok(())
}

/// The flags of the join command in an output.
fn join_flags(output: &str) -> Result<String> {
    let flags = output.lines().find_map(|line| line.trim().strip_prefix("binnacle up --join"));
    Ok(format!("--join{}", flags.with_context(|| format!("no command in:\n{output}"))?))
}

/// With another letter at this distance from the end.
fn mistyped(flags: &str, from_end: usize) -> String {
    let (start, rest) = flags.split_at(flags.len() - from_end);
    format!("{start}{}{}", if rest.starts_with('a') { 'b' } else { 'a' }, &rest[1..])
}

#[tokio::test]
async fn a_cluster_grows_to_three_members_survives_a_loss_and_shrinks() -> Result<()> {
    let dir = tempfile::tempdir()?;
    unpack(dir.path())?;
    let machine = |name: &str| Machine::new(dir.path().join(name));
    let [mut first, mut second, mut third] = [machine("up")?, machine("second")?, machine("third")?];
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, nonResourceURLs: ['*']}]}";
    fs::write(dir.path().join("policy.yaml"), policy)?;
    let config = dir.path().join("up.yaml");
    fs::write(&config, "apiserver: {audit-policy-file: policy.yaml}")?;

    let flags = format!("--advertise=127.0.0.1 --encrypt-secrets --nodes=0 --config={}", config.display());
    let join = join_flags(&first.up(&flags).await?)?;
    first.secrets()?.create(&json!({"metadata": {"name": "before"}, "stringData": {"a": "b"}})).await?;
    has(&second.up(&mistyped(&join, 1)).await?, "it has another CA")?;
    has(&second.up(&mistyped(&join, 40)).await?, "the token is wrong, expired or revoked")?;
    has(&second.up(&join[..join.len() - 1]).await?, "or not all of one")?;
    has(&second.up(&join).await?, "This is m2, one of 2 members")?;
    has(&third.up(&join).await?, "This is m3, one of 3 members")?;
    ensure!(third.secrets()?.get("before").await?["data"]["a"] == "Yg==");

    tokens_end(&third, &mut machine("fourth")?, &join).await?;
    keys_stay_secret(&first, &join).await?;

    until("all members in the kubeconfig", async || {
        has(&fs::read_to_string(first.dir.join("admin.kubeconfig"))?, &format!(":{}", third.ports[0]))
    })
    .await?;
    first.kill();
    let during = json!({"metadata": {"generateName": "during-"}});
    until("a write without the first member", async || Ok(second.secrets()?.create(&during).await?)).await?;
    until("the other members' answer", async || has(&first.run("member list")?, "m1     no answer")).await?;
    until("the advice", async || has(&first.run("doctor")?, "binnacle member remove m1")).await?;
    has(
        &first.start("--advertise=127.0.0.2").await?,
        "the other members reach this one at https://127.0.0.1:",
    )?;
    has(&first.start("").await?, "This is m1, one of 3 members")?;

    // The store refuses a change of its members until they have been connected for some seconds.
    until("the third member to leave", async || {
        let (said, members) = (third.run("member leave")?, second.run("member list")?);
        ensure!(members.contains("m2 ") && !members.contains("m3 "), "{said}{members}");
        Ok(())
    })
    .await?;
    until("its end", async || third.has_ended()?.then_some(()).context("it runs")).await?;
    has(&third.output()?, "removed from the cluster")?;
    until("the advice", async || {
        has(&first.run("doctor")?, "with 2 members, the cluster stops if either is lost")
    })
    .await
}

async fn tokens_end(member: &Machine, stranger: &mut Machine, used_twice: &str) -> Result<()> {
    has(&stranger.up(used_twice).await?, "the token is spent")?;
    let revoked = join_flags(&member.run("member token")?)?;
    let token = revoked.rsplit(' ').next().context("no token")?;
    has(&member.run(&format!("member revoke {token}"))?, "is revoked")?;
    // Authentication may still know the token, but then the member does not find it.
    has(&stranger.up(&revoked).await?, "the token is wrong, expired or revoked")?;
    let expired = join_flags(&member.run("member token --ttl=0s")?)?;
    has(&stranger.up(&expired).await?, "the token is wrong, expired or revoked")?;
    ensure!(!stranger.dir.join("pki").exists());
    Ok(())
}

async fn keys_stay_secret(member: &Machine, join: &str) -> Result<()> {
    let get = |pki: &str, name: &str| {
        member.run(&format!(
            "ctl --endpoints=https://127.0.0.1:{} --cacert=pki/store/ca.crt --cert={pki}/{name}.crt --key={pki}/{name}.key \
             --command-timeout=3s get /registry/secrets/shop/before",
            member.ports[1]
        ))
    };
    until("the store's answer", async || has(&get("pki/store", "member")?, "k8s:enc:secretbox:v1:")).await?;
    let with_certificate_of_the_api = get("pki", "admin")?;
    ensure!(!with_certificate_of_the_api.contains("k8s:enc"), "{with_certificate_of_the_api}");
    let audit = fs::read_to_string(member.dir.join("audit.log"))?;
    has(&audit, r#""level":"RequestResponse""#)?;
    has(&audit, "/binnacle/v1/join")?;
    let key = join.rsplit('.').nth(1).context("no key")?;
    ensure!(!audit.contains("PRIVATE KEY") && !audit.contains(key), "the audit log has keys");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_grows_without_a_stop_and_rotates_its_ca() -> Result<()> {
    let dir = tempfile::tempdir()?;
    unpack(dir.path())?;
    let machine = |name: &str| Machine::new(dir.path().join(name));
    let [mut first, mut second, mut third] = [machine("up")?, machine("second")?, machine("third")?];
    has(&first.up("--nodes=0").await?, "is ready")?;
    let options =
        WatchOptions { field_selector: "metadata.name=grown".to_owned(), ..WatchOptions::default() };
    let mut watch = first.secrets()?.watch(&options).await?;

    until("the advice", async || has(&first.run("member token")?, "first: binnacle member advertise IP"))
        .await?;
    let taken = std::net::TcpListener::bind(("127.0.0.3", first.ports[2]))?;
    has(&first.run("member advertise 127.0.0.3")?, "the member cannot listen on 127.0.0.3:")?;
    drop(taken);
    let join = until("the command", async || join_flags(&first.run("member advertise 127.0.0.2")?)).await?;
    has(&first.run("member advertise 127.0.0.3")?, "advertises 127.0.0.2 already")?;
    has(&second.up(&join).await?, "This is m2, one of 2 members")?;
    has(&third.up(&join).await?, "This is m3, one of 3 members")?;
    until("a write", async || match third.secrets()?.create(&json!({"metadata": {"name": "grown"}})).await {
        Err(error) if !error.is_already_exists() => Err(error.into()),
        _ => Ok(()),
    })
    .await?;
    let event = tokio::time::timeout(PATIENCE, watch.next()).await?;
    ensure!(matches!(event, Some(Ok(WatchEvent::Added(_)))), "the watch from before got {event:?}");

    let old = first.endpoint()?;
    second.rotate("ca --finish", "no rotation of the CA is under way").await?;
    let unused = until("a token", async || join_flags(&second.run("member token")?)).await?;
    second.rotate("ca", "binnacle rotate ca --finish").await?;
    until("the old kubeconfig", async || Ok(in_shop(&old, "secrets")?.get("grown").await?)).await?;
    until("both CAs for pods", async || published_cas(&first, 2).await).await?;
    second.rotate("ca --finish", "admin is connected with a certificate of the old CA").await?;
    drop(watch);
    first.kill();
    has(&first.start("").await?, "This is m1, one of 3 members")?;
    until("the advice", async || has(&first.run("doctor")?, "binnacle rotate ca --finish")).await?;

    third.rotate("ca --finish", "3/3").await?;
    until("the end of the old certificate", async || is_refused(&old).await).await?;
    until("the new CA alone for pods", async || published_cas(&third, 1).await).await?;
    let with_old_ca = Endpoint { ca_pem: old.ca_pem.clone(), ..second.endpoint()? };
    until("a client of the old CA", async || Ok(in_shop(&with_old_ca, "secrets")?.get("grown").await?))
        .await?;
    has(&machine("fourth")?.up(&unused).await?, "the token is wrong, expired or revoked")?;
    // New connections between the stores.
    third.kill();
    has(&third.start("").await?, "This is m3, one of 3 members")?;
    until("all members", async || has(&third.run("doctor")?, "3 of 3 members answer")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_rotates_the_key_of_service_accounts() -> Result<()> {
    let dir = tempfile::tempdir()?;
    unpack(dir.path())?;
    let mut member = Machine::new(dir.path().join("up"))?;
    has(&member.up("--nodes=0").await?, "is ready")?;
    let secrets = member.secrets()?;
    let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}});
    secrets.create(&json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})).await?;
    let with_token = async || {
        let encoded = secrets.get("token").await?["data"]["token"].as_str().context("no token")?.to_owned();
        let bearer_token = Some(String::from_utf8(STANDARD.decode(encoded)?)?);
        anyhow::Ok(Endpoint { bearer_token, client_identity_pem: None, ..member.endpoint()? })
    };
    let old = until("a token", &with_token).await?;

    let said = member.rotate("service-account-key", "binnacle rotate service-account-key --finish").await?;
    has(&said, "the Secret shop/token has a token of the old key")?;
    member.rotate("service-account-key --finish", "is still needed").await?;
    ensure!(is_refused(&old).await.is_err(), "the old token has ended early");
    member.rotate("service-account-key --now", "3/3").await?;
    until("the end of the old token", async || is_refused(&old).await).await?;
    until("a new token", async || {
        let answer = in_shop(&with_token().await?, "secrets")?.get("token").await;
        ensure!(answer.as_ref().is_err_and(|error| error.is_forbidden()), "{answer:?}");
        Ok(())
    })
    .await?;
    until("the new key alone", async || {
        let keys = secrets.client().request(http::Method::GET, "/openid/v1/jwks", None).await?;
        ensure!(keys["keys"].as_array().map(Vec::len) == Some(1), "{keys}");
        Ok(())
    })
    .await
}

async fn is_refused(client: &Endpoint) -> Result<()> {
    let answer = in_shop(client, "secrets")?.get("any").await;
    let code = answer.as_ref().err().and_then(|error| error.status()).map(|status| status.code);
    ensure!(code == Some(401), "{answer:?}");
    Ok(())
}

async fn published_cas(member: &Machine, count: usize) -> Result<()> {
    let map = in_shop(&member.endpoint()?, "configmaps")?.get("kube-root-ca.crt").await?;
    let (published, signing) =
        (map["data"]["ca.crt"].as_str().unwrap_or_default(), member.dir.join("pki/ca.crt"));
    has(published, &fs::read_to_string(signing)?)?;
    ensure!(published.matches("BEGIN CERTIFICATE").count() == count, "{published}");
    Ok(())
}
