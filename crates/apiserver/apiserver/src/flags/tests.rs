//! Command lines, and the configuration and warnings that they give.

use super::*;

pub(super) fn parse(line: &str) -> Result<(Config, Vec<String>), String> {
    let mut warnings = Vec::new();
    let arguments = line.split_whitespace().map(OsString::from);
    let flags = Flags::parse_from(arguments, &mut warnings).map_err(|error| error.to_string())?;
    let config = flags.into_config(&mut warnings).map_err(|error| error.to_string())?;
    Ok((config, warnings))
}

#[test]
fn envtest_starts_us_with_its_flags() {
    let (config, warnings) = parse(
        "--etcd-servers=http://127.0.0.1:2379 --cert-dir=/c --bind-address=127.0.0.1 --secure-port=4443 \
         --client-ca-file=/c/ca.crt --service-account-issuer=https://x/ --service-account-key-file=/c/sa.key \
         --service-account-signing-key-file=/c/sa.key --service-cluster-ip-range=10.0.0.0/24 \
         --authorization-mode=RBAC --allow-privileged=true --disable-admission-plugins=ServiceAccount",
    )
    .unwrap();
    assert_eq!(config.secure_port, 4443);
    assert_eq!(config.tls_cert_file, Some(PathBuf::from("/c/apiserver.crt")));
    assert_eq!(config.disable_admission_plugins, ["ServiceAccount"]);
    assert_eq!(config.authorization.modes, [AuthorizationMode::Rbac]);
    assert_eq!(config.service_account_issuers, ["https://x/"]);
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn one_dash_is_as_good_as_two() {
    let (config, _) = parse("-secure-port=1 -anonymous-auth=false -authorization-mode RBAC").unwrap();
    assert_eq!((config.secure_port, config.anonymous_auth), (1, false));
}

#[test]
fn every_flag_of_kube_apiserver_is_known() {
    let mut command = Flags::command();
    command.build();
    let names: Vec<&str> =
        include_str!("upstream.txt").lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(names.len(), 171);
    for name in names {
        assert!(goflags::normalize(&command, REFUSED, [format!("--{name}=1").into()]).is_ok(), "{name}");
    }
}

#[test]
fn kubeadm_starts_us_without_a_warning() {
    let (config, warnings) = parse(
        "--advertise-address=192.0.2.1 --allow-privileged=true --authorization-mode=Node,RBAC --client-ca-file=/ca \
         --enable-admission-plugins=NodeRestriction --enable-bootstrap-token-auth=true --etcd-cafile=/e \
         --etcd-certfile=/e --etcd-keyfile=/e --etcd-servers=https://127.0.0.1:2379 --kubelet-client-certificate=/k \
         --kubelet-client-key=/k --kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname \
         --proxy-client-cert-file=/p --proxy-client-key-file=/p --requestheader-allowed-names=front-proxy-client \
         --requestheader-client-ca-file=/f --requestheader-extra-headers-prefix=X-Remote-Extra- --runtime-config= \
         --requestheader-group-headers=X-Remote-Group --requestheader-username-headers=X-Remote-User \
         --secure-port=6443 --service-account-issuer=https://kubernetes.default.svc.cluster.local \
         --service-account-key-file=/s --service-account-signing-key-file=/s --service-cluster-ip-range=10.96.0.0/12 \
         --tls-cert-file=/t --tls-private-key-file=/t",
    )
    .unwrap();
    assert_eq!((config.service_cluster_ip_range.as_str(), warnings), ("10.96.0.0/12", Vec::new()));
}

#[test]
fn a_value_that_is_not_honoured_is_named_and_one_that_describes_us_is_not() {
    for (flag, is_named) in [
        ("--profiling=true", true),
        ("--profiling=false", false),
        ("--livez-grace-period=1m", true),
        ("--livez-grace-period=0s", false),
        ("--emulated-version=kube=1.34 --min-compatibility-version=v1.34.0", false),
        ("--emulated-version=1.37 --runtime-config=storagemigration.k8s.io/v1=true", false),
        ("--emulated-version=1.37 --min-compatibility-version=1.37", true),
        ("--debug-socket-path=/d", true),
        ("--coordinated-leadership-retry-period=2s", true),
        ("--audit-log-mode=blocking-strict", true),
        ("--tls-min-version=VersionTLS11", true),
        ("--tls-cipher-suites=TLS_RSA_WITH_RC4_128_SHA", true),
        ("--tls-curve-preferences=4588", true),
        ("--feature-gates=HPAScaleToZero=true", true),
        ("--runtime-config=api/beta=true", true),
        ("--service-cluster-ip-range=fd00::/108,10.0.0.0/16", false),
        ("--service-cluster-ip-range=10.0.0.0/16,fd00::/48", true),
    ] {
        let (_, warnings) = parse(&format!("--authorization-mode=RBAC {flag}")).unwrap();
        let last = flag.rsplit(' ').next().unwrap();
        assert_eq!(
            warnings.first().is_some_and(|line| line.starts_with(last)),
            is_named,
            "{flag}: {warnings:?}"
        );
        assert_eq!(warnings.is_empty(), !is_named, "{flag}");
    }
}

#[test]
fn the_last_value_counts_and_lists_add_up() {
    let (config, warnings) = parse(
        "--authorization-mode=Node --authorization-mode RBAC --event-ttl=1h --event-ttl 2h --profiling \
         --profiling=false --allow-privileged --allow_privileged=false --token-auth-file=/t --token-auth-file= \
         --feature-gates=WatchList=false,EnvFiles=false --feature-gates kube:WatchList=true --audit-log-path -",
    )
    .unwrap();
    assert_eq!(config.authorization.modes, [AuthorizationMode::Node, AuthorizationMode::Rbac]);
    assert_eq!((config.event_ttl_s, config.allow_privileged, config.token_auth_file), (7200, false, None));
    assert!(config.feature_gates.is_on("WatchList") && !config.feature_gates.is_on("EnvFiles"));
    assert_eq!((config.audit.log_path, warnings), (Some("-".into()), Vec::new()));
}

#[test]
fn verbosity_and_format_choose_the_log() {
    use crate::flags::logging::LogFormat::{Json, Text};
    use tracing::Level;
    for (line, format, level) in [
        ("", Json, Level::INFO),
        ("--v 2 --logging-format=text", Text, Level::INFO),
        ("-v=4", Json, Level::DEBUG),
        ("-v9", Json, Level::TRACE),
    ] {
        let flags = Flags::parse_from(line.split_whitespace().map(OsString::from), &mut Vec::new()).unwrap();
        assert_eq!(flags.log(), LogOptions { format, level }, "{line}");
    }
}

#[test]
fn a_release_before_the_oldest_is_emulated_by_the_oldest() {
    let (config, warnings) = parse("--emulated-version=1.33").unwrap();
    assert_eq!(config.feature_gates.releases().emulated.to_string(), "1.34");
    let is_said = |warning: &String| warning.starts_with("--emulated-version=1.33 is not honoured");
    assert!(warnings.iter().any(is_said), "{warnings:?}");
}

#[test]
fn nonsense_is_an_error_that_names_it() {
    for (line, expected) in [
        ("--nonsense=1", "unknown flag: --nonsense"),
        ("--secure-port=x", "secure-port"),
        ("--authorization-mode=XBAC", "authorization-mode"),
        ("--request-timeout=1parsec", "invalid duration"),
        ("--tls-cert-file=/a", "must be given together"),
        ("--tls-min-version=SSL3", "tls-min-version"),
        ("--tls-cipher-suites=TLS_BOGUS", "TLS_BOGUS"),
        ("--tls-curve-preferences=7", "tls-curve-preferences"),
        ("--tls-sni-cert-key=only.crt", "tls-sni-cert-key"),
        ("--strict-transport-security-directives=always", "allowed values"),
        ("--feature-gates=WatchList", "true or false"),
        ("--emulated-version=1.38", "must be between 1.34 and 1.37"),
        ("--emulated-version=1.34.2", "write 1.34"),
        ("--emulated-version=latest", "such as 1.36"),
        ("--emulated-version=other=1.34", "component not registered: other"),
        ("--emulated-version=1.34,1.35", "duplicate version flag"),
        ("--emulated-version=1.34 --min-compatibility-version=1.35", "must be between 1.33 and 1.34"),
        ("--runtime-config=batch=false", "invalid key batch"),
        ("--kubernetes-service-node-port=80", "doesn't contain 80"),
        ("--service-cluster-ip-range=10.0.0.0/16,10.1.0.0/16", "different IP families"),
        ("--service-account-jwks-uri=http://keys", "https"),
        ("--service-account-signing-endpoint=/s --service-account-key-file=/k", "cannot be used with"),
        ("--audit-log-path=- --audit-log-format=xml", "audit-log-format"),
        ("--allow-metric-labels=a=b", "METRIC,LABEL"),
        ("--audit-log-mode=never", "audit-log-mode"),
        ("--basic-auth-file=/p", "removed in Kubernetes 1.19"),
        ("positional", "positional"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn durations_are_read_as_go_reads_them() {
    for (text, ms) in [("0", 0), ("1m0s", 60_000), ("1h2m3s", 3_723_000), ("1.5s", 1500), ("250ms", 250)] {
        assert_eq!(go_duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for text in ["", "5", "s", "1x", "-1s", "1s2", "..s"] {
        assert!(go_duration(text).is_err(), "{text}");
    }
}
