//! The node's containerd, as its service for kubelets (CRI) shows it.
//!
//! Source of the messages: k8s.io/cri-api, `runtime/v1/api.proto`. Only the fields that are read are declared.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use serde_json::Value;

use crate::folder::{self, Containerd};
use crate::tools;

pub(crate) const MACHINE_SOCKET: &str = "/run/containerd/containerd.sock";
/// Where network plugins such as flannel put their settings and programs.
pub(crate) const STANDARD_CNI_SETTINGS: &str = "/etc/cni/net.d";
const STANDARD_CNI_PLUGINS: &str = "/opt/cni/bin";
/// Where distributions put the programs.
const PACKAGED_CNI_PLUGINS: [&str; 2] = ["/usr/lib/cni", "/usr/libexec/cni"];
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The settings of containerd on which the others depend.
#[derive(Clone, PartialEq)]
pub(crate) struct Runtime {
    pub(crate) socket: PathBuf,
    pub(crate) uses_systemd: bool,
    /// Never empty.
    pub(crate) cni_plugins: Vec<PathBuf>,
    pub(crate) cni_settings: PathBuf,
}

#[derive(prost::Message)]
struct Empty {}

#[derive(prost::Message)]
struct StatusRequest {
    #[prost(bool, tag = 1)]
    verbose: bool,
}

#[derive(prost::Message)]
struct StatusResponse {
    #[prost(map = "string, string", tag = 2)]
    info: HashMap<String, String>,
}

/// A `PodSandbox`, and the requests that name one.
#[derive(Clone, prost::Message)]
struct Sandbox {
    #[prost(string, tag = 1)]
    id: String,
}

#[derive(prost::Message)]
struct Sandboxes {
    #[prost(message, repeated, tag = 1)]
    items: Vec<Sandbox>,
}

impl Runtime {
    /// Asks the machine's containerd. `has_own_network`: no other program will set the network of pods up.
    pub(crate) async fn of(containerd: &Containerd, has_own_network: bool) -> Result<Runtime> {
        let socket = socket_of(containerd);
        if *containerd != Containerd::Own {
            return Ok(Runtime::from_config(&config(&socket).await?, socket));
        }

        let mut folders = [STANDARD_CNI_PLUGINS].iter().chain(&PACKAGED_CNI_PLUGINS).map(PathBuf::from);
        let installed = folders.find(|folder| has_own_network && tools::is_program(&folder.join("bridge")));
        Ok(Runtime {
            socket,
            uses_systemd: Path::new("/run/systemd/system").exists(),
            cni_plugins: vec![installed.unwrap_or_else(|| STANDARD_CNI_PLUGINS.into())],
            cni_settings: if has_own_network { folder::state("cni") } else { STANDARD_CNI_SETTINGS.into() },
        })
    }

    fn from_config(config: &Value, socket: PathBuf) -> Runtime {
        let default = config["containerd"]["defaultRuntimeName"].as_str().unwrap_or("runc");
        let cni = &config["cni"];
        let path = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(PathBuf::from);

        // containerd 2.1 has replaced `binDir` with `binDirs`.
        let named = cni["binDirs"].as_array().into_iter().flatten().chain([&cni["binDir"]]);
        let mut cni_plugins: Vec<PathBuf> = named.filter_map(path).collect();
        if cni_plugins.is_empty() {
            cni_plugins.push(STANDARD_CNI_PLUGINS.into());
        }

        Runtime {
            socket,
            uses_systemd: config["containerd"]["runtimes"][default]["options"]["SystemdCgroup"] == true,
            cni_plugins,
            cni_settings: path(&cni["confDir"]).unwrap_or_else(|| STANDARD_CNI_SETTINGS.into()),
        }
    }
}

/// The machine's, if it serves kubelets. That of Docker's package does not.
pub(crate) async fn usual() -> Containerd {
    if answers(Path::new(MACHINE_SOCKET)).await {
        Containerd::At(MACHINE_SOCKET.into())
    } else {
        Containerd::Own
    }
}

pub(crate) fn socket_of(containerd: &Containerd) -> PathBuf {
    match containerd {
        Containerd::Own => folder::run("containerd.sock"),
        Containerd::At(socket) => socket.clone(),
    }
}

pub(crate) fn packaged_cni_plugins() -> Option<&'static str> {
    PACKAGED_CNI_PLUGINS.into_iter().find(|folder| tools::is_program(&Path::new(folder).join("bridge")))
}

pub(crate) async fn answers(socket: &Path) -> bool {
    config(socket).await.is_ok()
}

pub(crate) async fn wait_for(socket: &Path) {
    while !answers(socket).await {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// With their containers, addresses and ports. Returns how many there were.
pub(crate) async fn remove_pods(socket: &Path) -> Result<usize> {
    let listed: Sandboxes = call(socket, "ListPodSandbox", Empty {}, STATUS_TIMEOUT).await?;
    for sandbox in &listed.items {
        for method in ["StopPodSandbox", "RemovePodSandbox"] {
            let Empty {} = call(socket, method, sandbox.clone(), REMOVAL_TIMEOUT).await?;
        }
    }
    Ok(listed.items.len())
}

async fn config(socket: &Path) -> Result<Value> {
    let status: StatusResponse =
        call(socket, "Status", StatusRequest { verbose: true }, STATUS_TIMEOUT).await?;
    let config = status.info.get("config").and_then(|text| serde_json::from_str(text).ok());
    Ok(config.unwrap_or_default())
}

async fn call<Answer: prost::Message + Default + 'static>(
    socket: &Path,
    method: &str,
    request: impl prost::Message + 'static,
    timeout: Duration,
) -> Result<Answer> {
    let calling = async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("unix://{}", socket.display()))?;
        let channel = endpoint.connect().await.map_err(|_| anyhow!("nothing listens there"))?;
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await?;

        let path = format!("/runtime.v1.RuntimeService/{method}").parse()?;
        let answer =
            client.unary(tonic::Request::new(request), path, tonic_prost::ProstCodec::default()).await;
        answer.map(tonic::Response::into_inner).map_err(|status| anyhow!("{}", status.message()))
    };

    let answer = tokio::time::timeout(timeout, calling).await.unwrap_or_else(|_| Err(anyhow!("no answer")));
    answer.with_context(|| format!("containerd at {} fails the call {method}", socket.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_folders_and_the_driver_of_cgroups_are_those_that_containerd_reports() {
        let runtimes = json!({"crun": {"options": {"SystemdCgroup": true}}, "runc": {"options": null}});
        let config = |default: &str, cni: Value| {
            let config =
                json!({"containerd": {"defaultRuntimeName": default, "runtimes": runtimes}, "cni": cni});
            Runtime::from_config(&config, PathBuf::new())
        };

        let older = config("runc", json!({"binDir": "/usr/lib/cni", "confDir": "/etc/own"}));
        assert_eq!(older.cni_plugins, [Path::new("/usr/lib/cni")]);
        assert_eq!(older.cni_settings, Path::new("/etc/own"));
        assert!(!older.uses_systemd);

        let newer = config("crun", json!({"binDir": "", "binDirs": ["/a", "/b"]}));
        assert_eq!(newer.cni_plugins, ["/a", "/b"].map(Path::new));
        assert!(newer.uses_systemd);
    }
}
