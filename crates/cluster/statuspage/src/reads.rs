//! Which requests the page may make: reads, and questions about permissions.

use http::Method;

/// Questions that the API server answers without storing anything.
const QUESTIONS: &[&str] = &[
    "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
    "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
    "/apis/authorization.k8s.io/v1/subjectaccessreviews",
];
/// Subresources whose GET reaches into a container or a node.
const CONNECTIONS: &[&str] = &["attach", "exec", "portforward", "proxy"];

/// The error says why the request is not forwarded. `is_own` is true for the page's own token.
pub(crate) fn check(method: &Method, path: &str, is_own: bool) -> Result<(), &'static str> {
    if method == Method::POST && QUESTIONS.contains(&path) {
        return Ok(());
    }
    if method != Method::GET {
        return Err("the status page only reads");
    }
    // The API server decodes these characters before it looks up the path, so the checks below would miss them.
    if path.contains('%') || path.contains("//") || path.contains("/.") {
        return Err("the status page does not forward escaped paths");
    }
    let mut segments = path.split('/').skip(1);
    let resource: Vec<&str> = match segments.next() {
        Some("api") => segments.skip(1).collect(),
        Some("apis") => segments.skip(2).collect(),
        Some("healthz" | "livez" | "metrics" | "readyz" | "version") => return Ok(()),
        _ => return Err("the status page forwards reads of the API only"),
    };
    let resource = match resource.as_slice() {
        ["proxy", ..] => return Err("the status page only reads"),
        ["watch", rest @ ..] => rest,
        all => all,
    };
    let resource = match resource {
        ["namespaces", _, plural, rest @ ..] => [&[*plural], rest].concat(),
        all => all.to_vec(),
    };
    if resource.get(2).is_some_and(|part| CONNECTIONS.contains(part)) {
        return Err("the status page only reads");
    }
    if is_own && resource.first() == Some(&"secrets") {
        return Err("the status page does not show secrets");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_are_forwarded() {
        let table = [
            ("GET", "/api/v1/pods", "", ""),
            ("GET", "/apis/apps/v1/namespaces/a/deployments/proxy", "", ""),
            ("GET", "/api/v1/namespaces/a/pods/b/log", "", ""),
            ("GET", "/version", "", ""),
            ("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", "", ""),
            ("GET", "/api/v1/secrets", "secrets", ""),
            ("GET", "/api/v1/namespaces/a/secrets/b", "secrets", ""),
            ("GET", "/api/v1/watch/namespaces/a/secrets", "secrets", ""),
            ("GET", "/api/v1/namespaces/a/%73ecrets", "escaped", "escaped"),
            ("GET", "/api/v1/namespaces/a/pods/b/exec", "only reads", "only reads"),
            ("GET", "/api/v1/nodes/n/proxy/pods", "only reads", "only reads"),
            ("GET", "/api/v1/proxy/nodes/n", "only reads", "only reads"),
            ("POST", "/api/v1/namespaces/a/pods", "only reads", "only reads"),
            ("DELETE", "/api/v1/namespaces/a/pods/b", "only reads", "only reads"),
            ("GET", "/debug/pprof", "reads of the API", "reads of the API"),
        ];
        for (method, path, own, viewer) in table {
            for (is_own, refusal) in [(true, own), (false, viewer)] {
                let outcome = check(&method.parse().unwrap(), path, is_own);
                let matches = outcome
                    .err()
                    .map_or(refusal.is_empty(), |why| !refusal.is_empty() && why.contains(refusal));
                assert!(matches, "{method} {path} {is_own}: {outcome:?}");
            }
        }
    }
}
