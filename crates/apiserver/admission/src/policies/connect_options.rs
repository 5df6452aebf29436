//! Admission of connections through the server to a pod or node, by policies and webhooks only.
//!
//! They get the request's parameters as an options object of the subresource's kind.
//! Not here: the connection (crates/apiserver/proxy).

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apirequest::info::parameters;
use serde_json::json;

/// Kind of the options; `None` if requests for the subresource are not connections.
fn kind(plural: &str, subresource: &str) -> Option<&'static str> {
    Some(match (plural, subresource) {
        ("pods", "attach") => "PodAttachOptions",
        ("pods", "exec") => "PodExecOptions",
        ("pods", "portforward") => "PodPortForwardOptions",
        ("pods", "proxy") => "PodProxyOptions",
        ("services", "proxy") => "ServiceProxyOptions",
        ("nodes", "proxy") => "NodeProxyOptions",
        _ => return None,
    })
}

/// `path` is the request's own.
pub(crate) fn options(resource: &Resource, subresource: &str, path: &str, query: &str) -> Option<Value> {
    let kind = kind(&resource.plural, subresource)?;
    let mut options = json!({"kind": kind, "apiVersion": "v1"});
    if subresource == "proxy" {
        // /api/v1/nodes/NAME/proxy/…, or two more in a namespace
        let before = if resource.namespaced { 8 } else { 6 };
        if let Some(rest) = path.splitn(before + 1, '/').nth(before) {
            options["path"] = json!(format!("/{rest}"));
        }
        return Some(options);
    }
    for (name, value) in parameters(query, &["command", "ports"]) {
        match (name.as_str(), subresource) {
            ("stdin" | "stdout" | "stderr" | "tty", "exec" | "attach")
                if !matches!(value.to_lowercase().as_str(), "false" | "0") =>
            {
                options[name] = json!(true);
            }
            ("container", "exec" | "attach") if !value.is_empty() => options[name] = json!(value),
            ("command", "exec") => push(&mut options[name], json!(value)),
            ("ports", "portforward") => {
                value.split(',').filter_map(|port| port.parse::<i32>().ok()).for_each(|port| {
                    push(&mut options["ports"], json!(port));
                });
            }
            _ => {}
        }
    }
    Some(options)
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

/// Group, version and kind of what is shown of a connection.
pub(super) fn kind_of(resource: &Resource, subresource: &str) -> Option<[String; 3]> {
    kind(&resource.plural, subresource).map(|kind| ["", "v1", kind].map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::kinds::find;

    #[test]
    fn parameters_are_shown_as_options() {
        for (plural, target, expected) in [
            (
                "pods",
                "/api/v1/namespaces/a/pods/b/exec?command=sh&command=-c&stdin=true&tty=false&container=c&container=d",
                json!({"kind": "PodExecOptions", "apiVersion": "v1", "command": ["sh", "-c"], "stdin": true, "container": "c"}),
            ),
            (
                "pods",
                "/api/v1/namespaces/a/pods/b/portforward?ports=80&ports=81",
                json!({"kind": "PodPortForwardOptions", "apiVersion": "v1", "ports": [80, 81]}),
            ),
            (
                "services",
                "/api/v1/namespaces/a/services/b/proxy/c/d/?x=y",
                json!({"kind": "ServiceProxyOptions", "apiVersion": "v1", "path": "/c/d/"}),
            ),
            (
                "nodes",
                "/api/v1/nodes/b/proxy/metrics?x=y",
                json!({"kind": "NodeProxyOptions", "apiVersion": "v1", "path": "/metrics"}),
            ),
            ("nodes", "/api/v1/nodes/b/proxy?", json!({"kind": "NodeProxyOptions", "apiVersion": "v1"})),
            ("pods", "/api/v1/namespaces/a/pods/b/log?", Value::Null),
        ] {
            let (path, query) = target.split_once('?').unwrap();
            let subresource =
                path.split('/').find(|part| ["exec", "portforward", "proxy", "log"].contains(part));
            let resource = find("", "v1", plural).unwrap();
            let found = options(resource, subresource.unwrap(), path, query).unwrap_or_default();
            assert_eq!(found, expected, "{target}");
        }
    }
}
