//! Parsing and writing kubeconfig files.

use super::*;

fn two_members() -> KubeConfig {
    let mut config = KubeConfig::default();
    let user = Credentials::certificate(b"CHAIN", b"KEY");
    config.add_context_for("one", Cluster::embedded("https://127.0.0.1:6443", b"CA"), "admin", user.clone());
    config.add_context_for("two", Cluster::embedded("https://127.0.0.1:6444", b"CA"), "admin", user);
    config
}

#[test]
fn a_saved_kubeconfig_can_be_loaded() {
    let dir = std::env::temp_dir().join(format!("kubeconfig-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    let path = dir.join("admin.kubeconfig");
    two_members().save(&path).unwrap();
    let loaded = KubeConfig::load(&path).unwrap();
    assert_eq!(loaded.current_context, "one");
    let endpoint = loaded.endpoint(Some("two")).unwrap();
    assert_eq!(endpoint.servers, ["https://127.0.0.1:6444"]);
    assert_eq!(endpoint.ca_pem.as_deref(), Some(b"CA".as_slice()));
    assert_eq!(endpoint.client_identity_pem, Some((b"CHAIN".to_vec(), b"KEY".to_vec())));
    assert_eq!(loaded.endpoint_all().unwrap().servers, ["https://127.0.0.1:6443", "https://127.0.0.1:6444"]);
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn files_are_relative_to_the_kubeconfig() {
    let dir = std::env::temp_dir().join(format!("kubeconfig-files-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("ca.crt"), "CA").unwrap();
    fs::write(dir.join("token"), "secret\n").unwrap();
    let text = "
apiVersion: v1
kind: Config
preferences: {}
current-context: c
clusters: [{name: k, cluster: {server: 'https://h', certificate-authority: ca.crt, tls-server-name: api}}]
contexts: [{name: c, context: {cluster: k, user: u, namespace: ns}}]
users: [{name: u, user: {tokenFile: token}}]
";
    let config = KubeConfig::parse(text.as_bytes(), &dir.join("config")).unwrap();
    let endpoint = config.endpoint(None).unwrap();
    assert_eq!(endpoint.ca_pem.as_deref(), Some(b"CA".as_slice()));
    assert_eq!(
        (endpoint.token_file, endpoint.tls_server_name.as_deref()),
        (Some(dir.join("token")), Some("api"))
    );
    assert_eq!(config.context(None).unwrap().namespace.as_deref(), Some("ns"));
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn errors_explain_why_a_kubeconfig_cannot_be_used() {
    let path = Path::new("own.kubeconfig");
    let config = |cluster: &str, user: &str| {
        format!(
            "kind: Config\ncurrent-context: c\nclusters: [{{name: k, cluster: {{server: 'https://h', {cluster}}}}}]\n\
             contexts: [{{name: c, context: {{cluster: k, user: u}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n"
        )
    };
    let table = [
        (
            config("insecure-skip-tls-verify: true, certificate-authority-data: Q0E=", ""),
            "cluster \"k\" has insecure-skip-tls-verify and a certificate-authority; remove one of them",
        ),
        (
            config("", "auth-provider: {name: gcp}"),
            "user \"u\" has an auth-provider without a valid id-token. For `oidc`, any command of kubectl renews it; for others, write the kubeconfig again with the provider's current program",
        ),
        (
            config("", "token: 0123"),
            "the kubeconfig own.kubeconfig is not valid: invalid type: integer `83`, expected a string; put it in quotes",
        ),
        (config("certificate-authority-data: '!'", ""), "certificate-authority-data of \"k\" is not base64"),
        (
            config("", "client-certificate: missing.crt"),
            "cannot read missing.crt: No such file or directory (os error 2)",
        ),
        (
            "kind: Config\ncontexts: [{name: a}, {name: b}]".to_owned(),
            "kubeconfig has no current context; name one with --context: a, b",
        ),
        ("kind: Config\ncurrent-context: x".to_owned(), "kubeconfig has no context named \"x\""),
        (
            "kind: Config\ncurrent-context: x\ncontexts: [{name: a}, {name: b}]".to_owned(),
            "kubeconfig has no context named \"x\"; it has a, b",
        ),
    ];
    for (text, message) in table {
        let error =
            KubeConfig::parse(text.as_bytes(), path).and_then(|config| config.endpoint(None)).unwrap_err();
        assert_eq!(error.to_string(), message);
    }
    assert!(KubeConfig::parse(b"kind: Pod", path).is_err());
    assert!(KubeConfig::parse(b"{", path).is_err());
}

/// Windows line ends, nulls, empty strings, multi-line base64, a trailing document marker, a server without a scheme.
#[test]
fn unusual_but_valid_files_are_read() {
    let text = "---\r
apiVersion: v1\r
kind: Config\r
preferences: {}\r
clusters:\r
- name: k\r
  cluster:\r
    server: host:6443\r
    proxy-url: \"\"\r
    tls-server-name: \"\"\r
    certificate-authority-data: |\r
      Q0VSVElG\r
      SUNBVEU=\r
contexts:\r
- {name: c, context: {cluster: k, user: u, namespace: null}}\r
current-context: c\r
users:\r
- name: u\r
  user: {token: abc, username: \"\", exec: null}\r
---\r
";
    let endpoint = KubeConfig::parse(text.as_bytes(), Path::new("x")).unwrap().endpoint(None).unwrap();
    assert_eq!(endpoint.servers, ["https://host:6443"]);
    assert_eq!(endpoint.ca_pem.as_deref(), Some(b"CERTIFICATE".as_slice()));
    assert_eq!(endpoint.bearer_token.as_deref(), Some("abc"));
    assert!(endpoint.proxy_url.is_none() && endpoint.tls_server_name.is_none() && endpoint.basic.is_none());
    let empty = KubeConfig::parse(b"clusters: null\ncontexts: null\n", Path::new("x")).unwrap();
    assert!(matches!(empty.endpoint(None), Err(KubeConfigError::Empty)));
}

#[test]
fn several_files_are_merged_and_the_first_takes_precedence() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    };
    let one = write(
        "one/config",
        "clusters: [{name: k, cluster: {server: 'http://one'}}]\nusers: [{name: u, user: {tokenFile: token}}]\n",
    );
    let two = write(
        "two/config",
        "clusters: [{name: k, cluster: {server: 'http://two'}}, {name: l, cluster: {server: 'http://l'}}]\n\
         contexts: [{name: c, context: {cluster: k, user: u}}, {name: d, context: {cluster: l, user: v}}]\n\
         current-context: c\nusers: [{name: u, user: {token: t}}, {name: v, user: {exec: {command: ./login, apiVersion: x}}}]\n",
    );
    let missing = dir.path().join("missing");
    let list = std::env::join_paths([&missing, &PathBuf::new(), &one, &two]).unwrap();
    let config = KubeConfig::find_in(None, Some(list), None).unwrap();
    let endpoint = config.endpoint(None).unwrap();
    assert_eq!(endpoint.servers, ["http://one"]);
    assert_eq!(endpoint.token_file, Some(dir.path().join("one/token")), "the whole user is the first one's");
    assert_eq!(endpoint.bearer_token, None);
    let plugin = config.endpoint(Some("d")).unwrap().exec.unwrap();
    assert_eq!(plugin.command, dir.path().join("two/./login").to_string_lossy());

    write("home/.kube/config", "current-context: home\n");
    let home = KubeConfig::find_in(None, None, Some(dir.path().join("home"))).unwrap();
    assert_eq!(home.current_context, "home");
    let error = KubeConfig::find_in(None, Some(missing.clone().into()), None).unwrap_err().to_string();
    assert!(error.contains("missing does not exist; start a cluster with `binnacle up`"), "{error}");
    assert!(KubeConfig::find_in(Some(&missing), None, None).is_err(), "a file that was named must be there");
}

#[test]
fn secrets_stay_out_of_debug() {
    let mut config = KubeConfig::default();
    config.add_context(
        "c",
        Cluster::default(),
        Credentials { password: Some("hunter2".to_owned()), ..Credentials::bearer("hunter2") },
    );
    assert!(!format!("{config:?}").contains("hunter2"));
    let endpoint = config.endpoint(None).unwrap();
    assert!(!format!("{endpoint:?}").contains("hunter2"));
}

#[test]
fn an_error_does_not_quote_a_mistyped_line() {
    let tree = serde_json::json!({"users": [{"name": "a", "user": "token:secret"}]});
    let error = KubeConfig::from_tree(tree, std::path::Path::new("/")).err().unwrap().to_string();
    assert!(error.contains("invalid type: string") && !error.contains("secret"), "{error}");
}
