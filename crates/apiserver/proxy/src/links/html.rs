//! Replaces the links in an HTML page. As upstream, each start tag is written anew and all other bytes stay.

use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer};

/// The attributes that hold a URL, by tag.
fn is_link(tag: &[u8], attribute: &[u8]) -> bool {
    matches!(
        (attribute, tag),
        (b"action", b"form")
            | (b"background", b"body")
            | (b"cite", b"blockquote" | b"del" | b"ins" | b"q")
            | (b"classid" | b"data", b"object")
            | (b"codebase", b"applet" | b"object")
            | (b"formaction", b"button" | b"input")
            | (b"href", b"a" | b"area" | b"base" | b"link")
            | (b"icon", b"command")
            | (b"longdesc" | b"src", b"frame" | b"iframe" | b"img")
            | (b"manifest", b"html")
            | (b"poster", b"video")
            | (b"profile", b"head")
            | (b"src", b"audio" | b"embed" | b"input" | b"script" | b"source" | b"video")
            | (b"usemap", b"img" | b"input" | b"object")
    )
}

/// A start tag whose end has not been read.
struct Tag {
    start: usize,
    name: Vec<u8>,
    attribute: Vec<u8>,
    /// Each attribute in it is closed.
    text: Vec<u8>,
}

/// `replace` gives the new text of a link, if it changes. `None` if the page or the result is larger than the limit.
pub(super) fn with_links(
    page: &[u8],
    replace: &dyn Fn(&str) -> Option<String>,
    size_bytes_max: usize,
) -> Option<Vec<u8>> {
    if page.len() > size_bytes_max {
        return None;
    }
    let (mut result, mut copied, mut open) = (Vec::with_capacity(page.len()), 0, None);
    // Yields an item as soon as the result is too large.
    let mut emitter = CallbackEmitter::new(|event: CallbackEvent<'_>, span: Span<usize>| -> Option<()> {
        match (event, &mut open) {
            (CallbackEvent::OpenStartTag { name }, open) => {
                let text = [&b"<"[..], name].concat();
                *open = Some(Tag { start: span.start, name: name.to_vec(), attribute: Vec::new(), text });
            }
            (CallbackEvent::AttributeName { name }, Some(tag)) => {
                tag.attribute = name.to_vec();
                tag.text.extend([&b" "[..], name, &b"=\"\""[..]].concat());
            }
            (CallbackEvent::AttributeValue { value }, Some(tag)) => {
                let link = str::from_utf8(value).ok().filter(|_| is_link(&tag.name, &tag.attribute));
                let link = link.and_then(replace);
                tag.text.pop();
                escape(link.as_ref().map_or(value, String::as_bytes), &mut tag.text);
                tag.text.push(b'"');
            }
            (CallbackEvent::CloseStartTag { self_closing }, open) => {
                let tag = open.take()?;
                result.extend_from_slice(page.get(copied..tag.start)?);
                result.extend(tag.text);
                result.extend_from_slice(if self_closing { &b"/>"[..] } else { b">" });
                copied = span.end;
            }
            _ => {}
        }
        (result.len() + open.as_ref().map_or(0, |tag| tag.text.len()) > size_bytes_max).then_some(())
    });
    // The content of `script`, `textarea` and the like has no tags.
    emitter.naively_switch_states(true);
    if Tokenizer::new_with_emitter(page, emitter).next().is_some() {
        return None;
    }
    result.extend_from_slice(page.get(copied..)?);
    Some(result).filter(|result| result.len() <= size_bytes_max)
}

fn escape(value: &[u8], text: &mut Vec<u8>) {
    for byte in value {
        match byte {
            b'&' => text.extend(b"&amp;"),
            b'<' => text.extend(b"&lt;"),
            b'>' => text.extend(b"&gt;"),
            b'"' | b'\'' | b'\r' => text.extend(format!("&#{byte};").bytes()),
            _ => text.push(*byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(page: &[u8], size_bytes_max: usize) -> Option<Vec<u8>> {
        with_links(page, &|link| link.starts_with('/').then(|| format!("/p{link}")), size_bytes_max)
    }

    #[test]
    fn links_in_start_tags_are_replaced() {
        for (page, expected) in [
            ("x<A HREF='/a?b&amp;c' hidden>&lt;</A>", r#"x<a href="/p/a?b&amp;c" hidden="">&lt;</A>"#),
            ("<img alt=/a src=/b />", r#"<img alt="/a" src="/p/b"/>"#),
            (
                "\r\n<p title='\"'>\r\n\r<a\r\nhref=/>ä\r\n",
                "\r\n<p title=\"&#34;\">\r\n\r<a href=\"/p/\">ä\r\n",
            ),
            (
                "<script src=/s>'<a href=/a>'</script><q cite=/>",
                r#"<script src="/p/s">'<a href=/a>'</script><q cite="/p/">"#,
            ),
            (
                "<!DOCTYPE html><!-- <a href=/a> -->&a <<b></b href=/a>",
                "<!DOCTYPE html><!-- <a href=/a> -->&a <<b></b href=/a>",
            ),
            ("<b><a href=/a", "<b><a href=/a"),
        ] {
            assert_eq!(String::from_utf8(rewritten(page.as_bytes(), 1000).unwrap()).unwrap(), expected);
        }
        assert_eq!(rewritten(b"\xe4<b id=\xe4>\0", 1000).unwrap(), b"\xe4<b id=\"\xe4\">\0");
    }

    #[test]
    fn a_page_that_grows_beyond_the_limit_is_given_up() {
        assert!(rewritten(b"<a href=/>", 14).is_some());
        assert_eq!(rewritten(b"<a href=/>", 13), None);
    }
}
