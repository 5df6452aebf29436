//! Imports the image archives in the node's folder, so that pods start without a registry.
//!
//! An archive is imported once after each boot and each change: the kubelet may have deleted unused images meanwhile.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};

use crate::{folder, tools};

const IMPORTED_FILE: &str = "images.json";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

pub(crate) struct Importer {
    socket: PathBuf,
    imported: BTreeSet<String>,
    /// Archives that are not tried again before they change, with the reason.
    failed: Vec<(String, String)>,
}

impl Importer {
    pub(crate) fn new(socket: &Path) -> Importer {
        let imported = durable::read_json(Path::new(folder::RUN), IMPORTED_FILE).ok().flatten();
        Importer { socket: socket.to_owned(), imported: imported.unwrap_or_default(), failed: Vec::new() }
    }

    /// A broken archive does not stop the others.
    pub(crate) async fn import_new(&mut self) -> Result<()> {
        let mut errors = Vec::new();
        for path in folder::entries(Path::new(folder::IMAGES))? {
            let Some(version) = version_of(&path).filter(|version| !self.imported.contains(version)) else {
                continue;
            };
            if let Some((_, error)) = self.failed.iter().find(|(known, _)| *known == version) {
                errors.push(error.clone());
                continue;
            }

            crate::runtime::wait_for(&self.socket).await;
            let (socket, archive) = (self.socket.clone(), path.clone());
            match tokio::task::spawn_blocking(move || import(&socket, &archive)).await? {
                Ok(()) => {
                    self.imported.insert(version);
                    fs::write(folder::run(IMPORTED_FILE), serde_json::to_vec(&self.imported)?)?;
                }
                Err(error) => {
                    let error = format!("cannot import {}: {error:#}", path.display());
                    errors.push(error.clone());
                    self.failed.push((version, error));
                }
            }
        }

        ensure!(errors.is_empty(), "{}", errors.join("; "));
        Ok(())
    }
}

fn version_of(path: &Path) -> Option<String> {
    let file = path.metadata().ok().filter(fs::Metadata::is_file)?;
    Some(format!("{} {} {}.{}", path.display(), file.len(), file.ctime(), file.ctime_nsec()))
}

fn import(socket: &Path, archive: &Path) -> Result<()> {
    let mut file = BufReader::new(File::open(archive)?);
    let mut content: Box<dyn Read + Send> = if file.fill_buf()?.starts_with(&GZIP_MAGIC) {
        Box::new(flate2::bufread::MultiGzDecoder::new(file))
    } else {
        Box::new(file)
    };

    let mut command = tools::command("ctr");
    command.arg("--address").arg(socket).args(["--namespace", "k8s.io", "images", "import", "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().context("cannot run ctr")?;

    let mut input = child.stdin.take().context("ctr has no input")?;
    let output = std::thread::scope(|threads| {
        // ctr may end before the padding of the archive, and fails if anything else is missing.
        threads.spawn(move || drop(std::io::copy(&mut content, &mut input)));
        child.wait_with_output()
    })?;

    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}; it must be a tar archive of images, or gzip of one", said.trim());
    Ok(())
}
