//! `binnacle node-config`: a shell script that writes the files with which a kubelet joins.
//!
//! A kubelet knows one server. With several members, that is `binnacle node proxy`. The script can be run again: it
//! keeps the user's `kubelet.yaml`, and the kubelet's certificate unless the CA has changed.

use anyhow::{Context as _, Result, ensure};
use kubeclient::{Credentials, KubeConfig};
use machines::token;
use serde_json::json;
use terminal::{quoted, say};

use super::member::Cluster;
use crate::cli::node::NodeConfig;

/// client-go notices a connection to a lost machine after 45 s, and a node counts as lost after 50.
const QUICK_PINGS: &str = "HTTP2_READ_IDLE_TIMEOUT_SECONDS=5 HTTP2_PING_TIMEOUT_SECONDS=5";

pub(crate) async fn run(options: NodeConfig) -> Result<()> {
    let dir = options.dir.trim_end_matches('/');
    ensure!(dir.starts_with('/'), "--dir must be an absolute path on the node");
    let cluster = Cluster::open(&options.access)?;
    let members = cluster.members().await?.members;
    let servers: Vec<&str> =
        members.iter().map(|member| member.api.as_str()).filter(|api| !api.is_empty()).collect();
    let server = match servers[..] {
        [] => cluster.endpoint.servers.first().cloned().unwrap_or_default(),
        [only] => only.to_owned(),
        _ => format!("https://{}", node::proxy::ADDRESS),
    };
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ":/.-_[]".contains(letter);
    ensure!(server.chars().all(is_plain), "{server:?} cannot be the server of a kubelet");
    let authority = cluster.endpoint.ca_pem.as_deref().context("the kubeconfig has no CA certificate")?;
    let mut kubeconfig = KubeConfig::default();
    let token = token::for_kubelets(&cluster.client, options.ttl).await?;
    kubeconfig.add_context(
        "bootstrap",
        kubeclient::Cluster::embedded(&server, authority),
        Credentials::bearer(&token),
    );
    let kubelet = format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nauthentication:\n  x509: {{clientCAFile: {}}}\n\
         containerRuntimeEndpoint: unix:///run/containerd/containerd.sock\nrotateCertificates: true\n",
        json!(format!("{dir}/ca.crt"))
    );

    let path = |name: &str| quoted(&format!("{dir}/{name}")).into_owned();
    say(&format!(
        "#!/bin/sh\n# Holds a token with which a machine becomes a node.\nset -e\numask 077\nmkdir -p {}",
        quoted(dir)
    ));
    // A kubelet asks for a new certificate only if it has neither a kubeconfig nor the file that this names.
    let authority = String::from_utf8_lossy(authority);
    say(&format!(
        "cd {}\nif [ -e kubelet.kubeconfig ] && ! printf %s {} | cmp -s - ca.crt; then\n  \
         rm -f \"$(sed -n 's/^ *client-certificate: //p' kubelet.kubeconfig)\" kubelet.kubeconfig\n  \
         echo 'The CA has changed. Restart the kubelet, which then gets a new certificate; its pods go on'\nfi",
        quoted(&format!("{dir}/")),
        quoted(&authority)
    ));
    let has_proxy = servers.len() > 1;
    say(&format!(
        "if [ -e kubelet.kubeconfig ] && ! grep -qF {} kubelet.kubeconfig; then\n  \
         sed -i {} kubelet.kubeconfig\n  \
         echo 'The server has changed. Restart the kubelet; its pods go on'\nfi",
        quoted(&format!("server: {server}")),
        quoted(&format!("s|^\\( *server: \\).*|\\1{server}|"))
    ));
    for (name, text) in [("ca.crt", authority.into_owned()), ("bootstrap.kubeconfig", kubeconfig.to_yaml())] {
        say(&format!("printf %s {} >{}", quoted(&text), path(name)));
    }
    say(&format!("[ -s kubelet.yaml ] || printf %s {} >{}", quoted(&kubelet), path("kubelet.yaml")));

    let tell = |line: &str| say(&format!("echo {}", quoted(line)));
    tell("Run on this node, each as a service:");
    if has_proxy {
        tell(&format!(
            "  binnacle node proxy --members {} --ca-file {}",
            quoted(&servers.join(",")),
            path("ca.crt")
        ));
    }
    tell(&format!(
        "  {}kubelet --config {} --bootstrap-kubeconfig {} --kubeconfig {}",
        if has_proxy { format!("env {QUICK_PINGS} ") } else { String::new() },
        path("kubelet.yaml"),
        path("bootstrap.kubeconfig"),
        path("kubelet.kubeconfig")
    ));
    Ok(())
}
