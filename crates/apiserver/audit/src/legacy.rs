//! `--audit-log-format=legacy`: an event as one line of text. Source: apiserver pkg/audit/format.go.

use apimachinery::status::quote;
use serde_json::Value;

pub(crate) fn line(event: &Value) -> String {
    let text = |value: &Value, otherwise: &str| {
        quote(value.as_str().filter(|text| !text.is_empty()).unwrap_or(otherwise))
    };
    let groups = |user: &Value, otherwise: &str| match user["groups"].as_array() {
        Some(groups) => quote(&groups.iter().map(|group| text(group, "")).collect::<Vec<_>>().join(",")),
        None => quote(otherwise),
    };
    let (user, impersonated) = (&event["user"], &event["impersonatedUser"]);
    let code = event["responseStatus"]["code"].as_u64();
    let fields = [
        ("id", text(&event["auditID"], "")),
        ("stage", text(&event["stage"], "")),
        ("ip", text(&event["sourceIPs"][0], "<unknown>")),
        ("method", text(&event["verb"], "")),
        ("user", text(&user["username"], "<none>")),
        ("groups", groups(user, "<none>")),
        ("as", text(&impersonated["username"], "<self>")),
        ("asgroups", groups(impersonated, "<lookup>")),
        ("user-agent", text(&event["userAgent"], "")),
        ("namespace", text(&event["objectRef"]["namespace"], "<none>")),
        ("uri", text(&event["requestURI"], "")),
        ("response", quote(&code.map_or("<deferred>".to_owned(), |code| code.to_string()))),
    ];
    let received = event["requestReceivedTimestamp"].as_str().unwrap_or_default();
    format!("{received} AUDIT: {}", fields.map(|(name, value)| format!("{name}={value}")).join(" "))
}
