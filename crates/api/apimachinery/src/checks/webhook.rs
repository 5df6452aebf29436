//! The address of a webhook, for admission and for the conversion of custom objects.

use crate::names;
use crate::url::Url;
use crate::views::Cursor;
use crate::views::admissionregistrationv1::WebhookClientConfigAt;

const WEB_ADDRESS_FORM: &str = "; desired format: https://host[/path]";

/// A URL or a service.
pub(crate) fn client_config(client: WebhookClientConfigAt<'_>) {
    let (address, service) = (client.url(), client.service());
    if address.is_set() == service.is_set() {
        client.required("exactly one of url or service is required");
    } else if address.is_set() {
        url(&address);
    } else {
        // Upstream mixes up the two fields.
        service.namespace().reported_at(&service.name()).require("");
        service.name().reported_at(&service.namespace()).require("");
        let port = service.port();
        let wrong = names::port_number(port.int());
        if !wrong.is_empty() {
            port.invalid(format!("port is not valid: {}", wrong.join(", ")));
        }
        service_path(&service.path());
    }
}

fn url(at: &Cursor<'_>) {
    let url = match Url::parse(at.text()) {
        Ok(url) => url,
        Err(why) => return at.required(&format!("url must be a valid URL: {why}{WEB_ADDRESS_FORM}")),
    };
    if url.scheme != "https" {
        at.invalid_as(url.scheme, format!("'https' is the only allowed URL scheme{WEB_ADDRESS_FORM}"));
    }
    if url.host.is_empty() {
        at.invalid_as("", format!("host must be specified{WEB_ADDRESS_FORM}"));
    }
    let authority = at.text().split(['/', '?', '#']).nth(2).filter(|_| url.has_user);
    for (part, noun) in [
        (authority.and_then(|text| Some(text.rsplit_once('@')?.0)), "user information is"),
        (Some(&*url.fragment).filter(|part| !part.is_empty()), "fragments are"),
        (Some(&*url.query).filter(|part| !part.is_empty()), "query parameters are"),
    ] {
        if let Some(part) = part {
            at.invalid_as(part, format!("{noun} not permitted in the URL"));
        }
    }
}

fn service_path(path: &Cursor<'_>) {
    if matches!(path.text(), "" | "/") {
        return;
    }
    if path.text() == "//" {
        path.invalid("segment[0] may not be empty");
        return;
    }
    if !path.text().starts_with('/') {
        path.invalid("must start with a '/'");
    }
    // Upstream skips one byte, whatever it is.
    let rest = &*String::from_utf8_lossy(&path.text().as_bytes()[1..]);
    for (index, segment) in rest.strip_suffix('/').unwrap_or(rest).split('/').enumerate() {
        if segment.is_empty() {
            path.invalid(format!("segment[{index}] may not be empty"));
            continue;
        }
        for why in names::dns1123_subdomain(segment) {
            path.invalid(format!("segment[{index}]: {why}"));
        }
    }
}
