//! Finds the kubeconfig files and merges them by kubectl's rules.

use std::io::ErrorKind;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use super::{KubeConfig, KubeConfigError, Named};

impl KubeConfig {
    /// Reads the given file, else the files in `KUBECONFIG`, else `~/.kube/config`. Missing files of the list are
    /// skipped. For each cluster, context and user, and for the current context, the first file that has it wins.
    pub fn find(given: Option<&Path>) -> Result<KubeConfig, KubeConfigError> {
        KubeConfig::find_in(given, std::env::var_os("KUBECONFIG"), std::env::home_dir())
    }

    pub(super) fn find_in(
        given: Option<&Path>,
        variable: Option<std::ffi::OsString>,
        home: Option<PathBuf>,
    ) -> Result<KubeConfig, KubeConfigError> {
        if let Some(path) = given {
            return KubeConfig::load(path);
        }
        let mut paths: Vec<PathBuf> = std::env::split_paths(&variable.unwrap_or_default()).collect();
        paths.retain(|path| !path.as_os_str().is_empty());
        if paths.is_empty() {
            paths.push(home.unwrap_or_default().join(".kube/config"));
        }
        let mut merged: Option<KubeConfig> = None;
        for path in &paths {
            match (KubeConfig::load(path), &mut merged) {
                (Ok(config), Some(merged)) => merged.add(config),
                (Ok(config), None) => merged = Some(config),
                (Err(KubeConfigError::Read { cause, .. }), _) if cause.kind() == ErrorKind::NotFound => {}
                (Err(error), _) => return Err(error),
            }
        }
        merged.ok_or_else(|| {
            let paths: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
            KubeConfigError::NotFound { looked_for: paths.join(" or ") }
        })
    }

    fn add(&mut self, later: KubeConfig) {
        add_new(&mut self.clusters, later.clusters);
        add_new(&mut self.contexts, later.contexts);
        add_new(&mut self.users, later.users);
        if self.current_context.is_empty() {
            self.current_context = later.current_context;
        }
    }

    /// Resolves file names against the kubeconfig's folder. A command without a path separator is looked up in
    /// `PATH`.
    pub(super) fn resolve_paths(&mut self, folder: &Path) {
        let resolve = |name: &mut String| *name = folder.join(&*name).to_string_lossy().into_owned();
        for cluster in &mut self.clusters {
            cluster.content.certificate_authority.iter_mut().for_each(resolve);
        }
        for user in &mut self.users {
            let user = &mut user.content;
            let files = [&mut user.client_certificate, &mut user.client_key, &mut user.token_file];
            files.into_iter().flatten().for_each(resolve);
            let command = user.exec.as_mut().map(|plugin| &mut plugin.command);
            command.into_iter().filter(|command| command.contains(MAIN_SEPARATOR)).for_each(resolve);
        }
    }
}

fn add_new<T>(list: &mut Vec<Named<T>>, later: Vec<Named<T>>) {
    for entry in later {
        if !list.iter().any(|known| known.name == entry.name) {
            list.push(entry);
        }
    }
}
