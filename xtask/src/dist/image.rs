//! Makes a container image in the layout of the Open Container Initiative, for `podman`, `skopeo` and `docker load`.
//!
//! Its only layer contains the program and the shared libraries that it needs, copied from this machine. There is no
//! shell. Source: image-spec 1.1, `image-layout.md` and `config.md`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::program::Program;
use super::tree::{Tree, digest};
use super::{NAMES, VERSION};

/// User id in the image, which owns the volume.
const USER: u64 = 65_532;
const AUTHORITIES: &str = "etc/ssl/certs/ca-certificates.crt";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Replaces the folder. Returns the size of the image in bytes.
pub(super) fn write(
    folder: &Path,
    program: &Program,
    copyright: Vec<u8>,
    time_s: u64,
    compression: u32,
) -> Result<usize> {
    if folder.join("oci-layout").exists() {
        fs::remove_dir_all(folder)?;
    }
    let blobs = Blobs { folder: folder.join("blobs/sha256") };
    fs::create_dir_all(&blobs.folder).with_context(|| format!("cannot create {}", folder.display()))?;

    let layer = files(program, copyright)?.archive(time_s, compression)?;
    let config = json!({
        "architecture": program.architecture(),
        "os": "linux",
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": ["PATH=/usr/bin"],
            "Entrypoint": ["binnacle"],
            "Cmd": ["up", "--dir", "/data", "--api", "0.0.0.0:6443", "--status-page", "0.0.0.0:8500"],
            "ExposedPorts": {"6443/tcp": {}, "8500/tcp": {}},
            "Volumes": {"/data": {}},
            "WorkingDir": "/data",
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", layer.digest)]},
    });
    let config = config.to_string();
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": blobs.add(CONFIG_TYPE, config.as_bytes())?,
        "layers": [blobs.add(LAYER_TYPE, &layer.bytes)?],
    });
    let mut manifest = blobs.add(MANIFEST_TYPE, manifest.to_string().as_bytes())?;
    manifest["platform"] = json!({"architecture": program.architecture(), "os": "linux"});
    manifest["annotations"] = json!({"org.opencontainers.image.ref.name": VERSION});
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    fs::write(folder.join("index.json"), index.to_string())?;
    fs::write(folder.join("oci-layout"), json!({"imageLayoutVersion": "1.0.0"}).to_string())?;
    Ok(layer.bytes.len() + config.len())
}

fn files(program: &Program, copyright: Vec<u8>) -> Result<Tree> {
    let mut files = Tree::default();
    files.file("usr/bin/binnacle", 0o755, program.bytes.clone());
    for name in NAMES {
        files.link(&format!("usr/bin/{name}"), "binnacle");
    }
    for library in program.libraries()? {
        let content = fs::read(program.system_root().join(library.strip_prefix("/")?))
            .with_context(|| format!("cannot read {}", library.display()))?;
        files.file(library.to_string_lossy().trim_start_matches('/'), 0o755, content);
    }
    if let Ok(authorities) = fs::read(Path::new("/").join(AUTHORITIES)) {
        files.file(AUTHORITIES, 0o644, authorities);
    }
    let account = format!("root:x:0:0::/:\nbinnacle:x:{USER}:{USER}::/data:\n");
    files.file("etc/passwd", 0o644, account.into());
    files.file("usr/share/doc/binnacle/copyright", 0o644, copyright);
    files.folder("data", 0o700, USER);
    files.folder("tmp", 0o1777, 0);
    Ok(files)
}

/// Files with their digests as names.
struct Blobs {
    folder: std::path::PathBuf,
}

impl Blobs {
    /// Returns the descriptor that refers to the file.
    fn add(&self, media_type: &str, content: &[u8]) -> Result<Value> {
        let digest = digest(content);
        fs::write(self.folder.join(&digest), content)?;
        Ok(json!({"mediaType": media_type, "digest": format!("sha256:{digest}"), "size": content.len()}))
    }
}
