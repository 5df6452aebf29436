//! The API server and the store send the spans of requests to an OpenTelemetry collector.

#![expect(clippy::unwrap_used, reason = "the test's own files, ports and processes")]

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use outbound::{Endpoint, Options, Trust};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnixListenerStream;

const DEADLINE: Duration = Duration::from_secs(120);

/// Passes on each span with the text of its resource, which names the service.
struct Collector(mpsc::UnboundedSender<(String, Span)>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: tonic::Request<ExportTraceServiceRequest>,
    ) -> Result<tonic::Response<ExportTraceServiceResponse>, tonic::Status> {
        for batch in request.into_inner().resource_spans {
            for span in batch.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                self.0.send((format!("{:?}", batch.resource), span)).unwrap();
            }
        }
        Ok(tonic::Response::new(ExportTraceServiceResponse::default()))
    }
}

struct Process(Child);

impl Process {
    fn start(arguments: &str) -> Process {
        let mut command = Command::new(env!("CARGO_BIN_EXE_binnacle"));
        Process(command.args(arguments.split_whitespace()).stdin(Stdio::null()).spawn().unwrap())
    }

    /// A program sends its last spans before it ends.
    async fn stop(mut self) {
        let process = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(process, rustix::process::Signal::TERM).unwrap();
        while self.0.try_wait().unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Creates a ConfigMap in the sampled trace whose id repeats the byte `trace`. Returns the status code.
async fn create(server: &Endpoint, token: &str, trace: u8) -> Option<u16> {
    let request = http::Request::post("/api/v1/namespaces/default/configmaps?fieldManager=canary")
        .header("authorization", format!("Bearer {token}"))
        .header("traceparent", format!("00-{}-0101010101010101-01", format!("{trace:02x}").repeat(16)))
        .body(outbound::full_body(r#"{"metadata": {"generateName": "traced-"}}"#));
    Some(server.send(request.unwrap()).await.ok()?.status().as_u16())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_of_a_privileged_caller_leads_through_the_api_server_into_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().display();
    let (sender, mut received) = mpsc::unbounded_channel();
    let listener = UnixListenerStream::new(tokio::net::UnixListener::bind(format!("{dir}/otlp")).unwrap());
    let collector =
        tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(collector.serve_with_incoming(listener));

    let tracing = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\nendpoint: unix://{dir}/otlp"
    );
    std::fs::write(format!("{dir}/tracing"), tracing).unwrap();
    std::fs::write(format!("{dir}/tokens"), "canary-1,admin,1,system:masters\ncanary-2,guest,2\n").unwrap();
    let [client, peer, api] = harness::free_ports(3).unwrap()[..] else { unreachable!() };
    let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
    let store = Process::start(&format!(
        "store --data-dir={dir}/data --listen-client-urls={client} --advertise-client-urls={client} \
         --listen-peer-urls={peer} --log-level=error --enable-distributed-tracing \
         --distributed-tracing-address=unix://{dir}/otlp --distributed-tracing-instance-id=member-1"
    ));
    let apiserver = Process::start(&format!(
        "apiserver --etcd-servers={client} --cert-dir={dir} --bind-address=127.0.0.1 --secure-port={api} \
         --token-auth-file={dir}/tokens --authorization-mode=AlwaysAllow --tracing-config-file={dir}/tracing"
    ));
    let url = format!("https://127.0.0.1:{api}");
    let server = Endpoint::new(Options { url, trust: Trust::Anyone, ..Options::default() }).unwrap();
    let requests = async {
        for (token, trace) in [("canary-2", 2), ("canary-1", 1)] {
            while create(&server, token, trace).await != Some(201) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        drop(server);
        apiserver.stop().await;
        store.stop().await;
    };
    tokio::time::timeout(DEADLINE, requests).await.unwrap();

    let spans: Vec<(String, Span)> = std::iter::from_fn(|| received.try_recv().ok()).collect();
    // The rate is 0, and the guest cannot change that.
    assert!(spans.iter().all(|(_, span)| span.trace_id == [1; 16]), "{spans:#?}");
    assert!(!format!("{spans:?}").contains("canary"), "{spans:#?}");
    let last = |name: &str| {
        spans.iter().rfind(|(_, span)| span.name == name).unwrap_or_else(|| panic!("{name}: {spans:#?}"))
    };
    let (of_request, request) = last("POST /api/v1/namespaces/{:namespace}/configmaps");
    let (of_call, call) = last("etcdserverpb.KV/Txn");
    assert!(of_request.contains("apiserver") && of_call.contains("member-1"), "{spans:#?}");
    assert_eq!((&request.parent_span_id, &call.parent_span_id), (&vec![1; 8], &request.span_id));
    assert!(request.start_time_unix_nano < call.start_time_unix_nano, "{spans:#?}");
    assert!(format!("{:?}", request.attributes).contains("IntValue(201)"), "{request:#?}");
}
