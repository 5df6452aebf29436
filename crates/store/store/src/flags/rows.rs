//! The table of flags: names and defaults of etcd 3.4 to 3.7. `experimental-` names need no row.

use super::{
    Kind::{Switch, Value},
    Row,
    Support::{Honoured, Ignored, Missing, Partly},
};

macro_rules! rows {
    ($($kind:ident $support:ident $name:literal $default:literal $help:literal;)*) => {
        /// Every supported flag, in the order of `--help`.
        pub(crate) const ROWS: &[Row] = &[$(Row { name: $name, kind: $kind, default: $default, support: $support, help: $help }),*];
    };
}

rows! {
    // The member.
    Value Honoured "name" "default" "What this member is called.";
    Value Honoured "data-dir" "" "Data directory; ${name}.etcd if empty.";
    Value Honoured "wal-dir" "" "Separate directory for the log.";
    Value Honoured "snapshot-count" "100000" "Log entries kept behind the durable state for members that lag.";
    Value Honoured "snapshot-catchup-entries" "5000" "Log entries kept however large the log is, if the disk has room.";
    Value Honoured "heartbeat-interval" "100" "Milliseconds between heartbeats.";
    Value Honoured "election-timeout" "1000" "Milliseconds without a heartbeat until an election.";
    Switch Ignored "initial-election-tick-advance" "true" "Shorten the first election at boot.";
    Value Honoured "listen-peer-urls" "http://localhost:2380" "Accept peers at these URLs.";
    Value Honoured "listen-client-urls" "http://localhost:2379" "Accept clients at these URLs.";
    Value Honoured "listen-client-http-urls" "" "Accept HTTP-only clients at these URLs.";
    Value Ignored "max-snapshots" "5" "Snapshot files to keep.";
    Value Ignored "max-wals" "5" "Log files to keep.";
    Value Honoured "quota-backend-bytes" "0" "Size that raises the NOSPACE alarm; 0 means 2 GiB, negative means none.";
    Value Honoured "memory-budget-bytes" "0" "Memory for the index, leases, answers, writes and watches; 0 means half of the machine's or the cgroup's.";
    Switch Honoured "state-compression" "true" "Compress records in the state file; with false, etcdctl defrag leaves a file that 0.1.0 opens.";
    Value Honoured "max-watches" "0" "Most watches on this member; 0 means one for each 4 KiB of the memory budget.";
    Value Ignored "backend-bbolt-freelist-type" "map" "Free list of etcd's file format.";
    Value Ignored "backend-batch-interval" "" "Longest time until a commit of the state file.";
    Value Ignored "backend-batch-limit" "0" "Most operations until a commit of the state file.";
    Value Honoured "max-txn-ops" "128" "Most operations in one transaction.";
    Value Honoured "max-request-bytes" "1572864" "Largest request, in bytes.";
    Value Honoured "max-concurrent-streams" "4294967295" "Most requests at a time on one connection.";
    Value Honoured "grpc-keepalive-min-time" "5s" "Least time between a client's pings; more of them end its connection.";
    Value Honoured "grpc-keepalive-interval" "2h" "Time between pings to a silent client; 0 means none.";
    Value Honoured "grpc-keepalive-timeout" "20s" "Wait for the answer to such a ping.";
    Switch Honoured "enable-grpc-gateway" "true" "Serve the JSON gateway, /v3/.";
    Value Ignored "raft-read-timeout" "5s" "Longest silence of a member's connection; here --election-timeout applies.";
    Value Ignored "raft-write-timeout" "5s" "The same for writing.";
    Switch Honoured "socket-reuse-port" "false" "Let other processes listen on the same ports.";
    Switch Honoured "socket-reuse-address" "false" "Set SO_REUSEADDR (always on).";

    // The continuous backup, which etcd lacks.
    Value Honoured "backup-to" "" "Folder or s3://BUCKET/PREFIX to which every change is copied within seconds.";
    Value Honoured "backup-key-file" "" "File with a secret of 32 bytes or more that encrypts the backup.";
    Value Honoured "backup-retention" "168h" "How far back the backup can restore, such as 36h or 30d.";

    // The cluster.
    Value Honoured "initial-advertise-peer-urls" "http://localhost:2380" "This member's peer URLs as others see them.";
    Value Honoured "initial-cluster" "" "name=URL of each first member; this member alone if empty.";
    Value Honoured "initial-cluster-state" "new" "new or existing.";
    Value Honoured "initial-cluster-token" "etcd-cluster" "Keeps clusters with equal URLs apart.";
    Value Honoured "advertise-client-urls" "http://localhost:2379" "This member's client URLs as clients see them.";
    Switch Honoured "strict-reconfig-check" "true" "Refuse changes that could lose the quorum.";
    Switch Honoured "pre-vote" "true" "Ask before an election whether it could be won.";
    Value Honoured "auto-compaction-retention" "0" "How much history automatic compaction keeps; 0 means no compaction.";
    Value Honoured "auto-compaction-mode" "periodic" "periodic (a duration) or revision (a count).";
    Switch Honoured "force-new-cluster" "false" "Start a cluster of one from this member's data.";
    Switch Ignored "enable-v2" "false" "The v2 API.";
    Value Ignored "enable-v2v3" "" "Prefix of the emulated v2 API.";
    Switch Ignored "next-cluster-version-compatible" "false" "Lets etcd 3.4 join a cluster of 3.5.";
    Value Ignored "v2-deprecation" "not-yet" "Phase of the v2 API's end.";
    Value Honoured "max-learners" "1" "Most learners at a time.";
    Value Honoured "feature-gates" "" "Switches of experimental features: Name=true,Other=false.";

    // Discovery of the first members.
    Value Honoured "discovery-srv" "" "DNS domain with an SRV record for each member.";
    Value Honoured "discovery-srv-name" "" "Suffix of the service in those records.";
    Value Honoured "discovery-endpoints" "" "Client URLs of the cluster that is the discovery service.";
    Value Honoured "discovery-token" "" "Name of the new cluster at the discovery service.";
    Value Honoured "discovery-dial-timeout" "2s" "Wait for a connection to an endpoint of the discovery service.";
    Value Honoured "discovery-request-timeout" "5s" "Wait for its answer to a request.";
    Value Honoured "discovery-keepalive-time" "2s" "Time between pings to it; at least 10s is used.";
    Value Honoured "discovery-keepalive-timeout" "6s" "Wait for the answer to such a ping.";
    Switch Honoured "discovery-insecure-transport" "true" "No TLS to endpoints without a scheme, unless another flag asks for it.";
    Switch Honoured "discovery-insecure-skip-tls-verify" "false" "Accept any certificate of the discovery service.";
    Value Honoured "discovery-cacert" "" "Authorities of its certificate; the system's if empty.";
    Value Honoured "discovery-server-name" "" "Name that its certificate must carry; the endpoint's host if empty.";
    Value Honoured "discovery-cert" "" "Certificate shown to the discovery service.";
    Value Honoured "discovery-key" "" "Key of that certificate.";
    Value Honoured "discovery-user" "" "name or name:password at the discovery service.";
    Value Honoured "discovery-password" "" "Password of that user.";
    Value Honoured "discovery-auth-token" "" "Auth token, instead of a user.";
    Value Ignored "discovery-fallback" "exit" "What to do when discovery fails.";
    Value Missing "discovery" "" "URL for the discovery of the v2 API.";
    Value Missing "discovery-proxy" "" "Proxy for that discovery.";

    // Security.
    Value Honoured "cert-file" "" "Certificate shown to clients.";
    Value Honoured "key-file" "" "Key of that certificate.";
    Value Ignored "client-cert-file" "" "Certificate with which the gateway calls the member; here the gateway needs no connection.";
    Value Ignored "client-key-file" "" "Key of that certificate.";
    Switch Honoured "client-cert-auth" "false" "Require a client certificate.";
    Value Honoured "client-crl-file" "" "Revoked client certificates.";
    Value Honoured "client-cert-allowed-hostname" "" "Host name that a client certificate must carry.";
    Value Honoured "trusted-ca-file" "" "Authorities of client certificates.";
    Switch Honoured "auto-tls" "false" "TLS for clients with a certificate made at start.";
    Value Honoured "peer-cert-file" "" "Certificate shown to peers.";
    Value Honoured "peer-key-file" "" "Key of that certificate.";
    Value Honoured "peer-client-cert-file" "" "Certificate shown to peers that this member calls; that of --peer-cert-file if empty.";
    Value Honoured "peer-client-key-file" "" "Key of that certificate.";
    Switch Honoured "peer-client-cert-auth" "false" "Require a certificate of peers.";
    Value Honoured "peer-trusted-ca-file" "" "Authorities of peer certificates; the system's if empty.";
    Value Honoured "peer-cert-allowed-cn" "" "Common name that a peer must have.";
    Value Honoured "peer-cert-allowed-hostname" "" "Host name that a peer's certificate must carry.";
    Switch Honoured "peer-auto-tls" "false" "TLS for peers with a certificate made at start.";
    Value Honoured "peer-crl-file" "" "Revoked peer certificates.";
    Switch Ignored "peer-skip-client-san-verification" "false" "Skip the address check of peer certificates.";
    Value Honoured "self-signed-cert-validity" "1" "Years of a certificate made at start.";
    Value Honoured "cipher-suites" "" "Cipher suites.";
    Value Honoured "tls-min-version" "TLS1.2" "TLS1.2 or TLS1.3.";
    Value Honoured "tls-max-version" "" "TLS1.2 or TLS1.3.";
    Value Honoured "cors" "*" "Web origins whose pages may read answers.";
    Value Honoured "host-whitelist" "*" "Host names accepted without TLS.";

    // Authentication.
    Value Honoured "auth-token" "simple" "simple, or jwt,sign-method=NAME,pub-key=FILE,priv-key=FILE,ttl=5m.";
    Value Honoured "bcrypt-cost" "10" "Cost of password hashes, 4 to 31.";
    Value Honoured "auth-token-ttl" "300" "Seconds that an unused token lives.";

    // Observability.
    Switch Partly "enable-pprof" "false" "Serve /debug/pprof/, which has no Go profiles.";
    Value Honoured "metrics" "basic" "basic or extensive.";
    Value Honoured "listen-metrics-urls" "" "More URLs for metrics and health.";
    Value Ignored "logger" "zap" "Only zap's JSON shape.";
    Value Honoured "log-outputs" "default" "Where log lines go: default or stderr, stdout, or paths of files.";
    Value Honoured "log-format" "json" "json or console.";
    Value Honoured "log-level" "info" "debug, info, warn, error, panic or fatal.";
    Switch Ignored "debug" "false" "Former name of --log-level=debug.";
    Value Ignored "log-output" "default" "Former name of --log-outputs.";
    Value Ignored "log-package-levels" "" "Log levels of the Go packages of etcd 3.4.";
    Switch Ignored "enable-log-rotation" "false" "Rotate log files.";
    Value Ignored "log-rotation-config-json" "" "How to rotate.";
    Switch Honoured "enable-distributed-tracing" "false" "Send a span for each call to an OpenTelemetry collector.";
    Value Honoured "distributed-tracing-address" "localhost:4317" "Address of the collector (OTLP over gRPC).";
    Value Honoured "distributed-tracing-service-name" "etcd" "Name of the service in traces.";
    Value Honoured "distributed-tracing-instance-id" "" "Name of this member in traces.";
    Value Honoured "distributed-tracing-sampling-rate" "0" "Calls per million that start a trace.";
    Value Honoured "warning-apply-duration" "100ms" "Slow applies are logged.";
    Value Honoured "warning-unary-request-duration" "300ms" "Slow requests are logged.";

    // The v2 proxy of etcd 3.4 and 3.5.
    Value Missing "proxy" "off" "The v2 proxy.";
    Value Ignored "proxy-failure-wait" "5000" "";
    Value Ignored "proxy-refresh-interval" "30000" "";
    Value Ignored "proxy-dial-timeout" "1000" "";
    Value Ignored "proxy-write-timeout" "5000" "";
    Value Ignored "proxy-read-timeout" "0" "";

    // Formerly experimental.
    Switch Honoured "initial-corrupt-check" "false" "Compare with peers before serving.";
    Value Honoured "corrupt-check-time" "0s" "Time between comparisons with peers.";
    Switch Honoured "compact-hash-check-enabled" "false" "Compare hashes after compactions.";
    Value Honoured "compact-hash-check-time" "1m" "Time between those comparisons.";
    Switch Honoured "enable-lease-checkpoint" "false" "Remember remaining lease times over leader changes.";
    Switch Honoured "enable-lease-checkpoint-persist" "false" "Keep those on disk (they always are).";
    Value Honoured "compaction-batch-limit" "1000" "Revisions removed in one step of a compaction.";
    Value Honoured "compaction-sleep-interval" "10ms" "Pause between those steps.";
    Value Honoured "watch-progress-notify-interval" "10m" "Time between progress answers to idle watches.";
    Value Ignored "downgrade-check-time" "5s" "";
    Switch Ignored "memory-mlock" "false" "";
    Switch Ignored "txn-mode-write-with-shared-buffer" "true" "";
    Value Ignored "bootstrap-defrag-threshold-megabytes" "0" "";
    Switch Ignored "stop-grpc-service-on-defrag" "false" "";
    Value Honoured "config-file" "" "YAML file with these settings.";

    // Unsafe.
    Switch Honoured "unsafe-no-fsync" "false" "Answer before data is on disk: a crash loses it.";
}
