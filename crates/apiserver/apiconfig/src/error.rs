//! Errors of flags and configuration files.

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{0}")]
    Usage(String),
    #[error("invalid argument {value:?} for \"--{flag}\" flag: {why}")]
    Value { flag: &'static str, value: String, why: String },
    #[error("--tls-cert-file and --tls-private-key-file must be given together")]
    HalfKeyPair,
    #[error("--etcd-certfile and --etcd-keyfile must be given together")]
    HalfEtcdKeyPair,
    #[error("--etcd-servers must be specified")]
    NoEtcd,
}

/// Combines several errors in Go's format.
pub fn aggregate(errors: &[impl ToString]) -> String {
    match errors {
        [one] => one.to_string(),
        many => format!("[{}]", many.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    }
}
